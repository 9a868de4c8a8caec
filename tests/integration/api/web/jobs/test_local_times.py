"""A job's form shows its times in the job's zone, in which it also reads them."""

import pytest

BERLIN = {"schedule": "0 6 * * *", "timezone": "Europe/Berlin"}


def shown(page, name):
    return next(value for form in page.forms for key, value in form["fields"] if key == name)


@pytest.mark.parametrize(
    ("name", "given", "edit", "stored"),
    [
        ("start", "2027-01-10", ("-10", "-20"), "2027-01-19T23:00:00Z"),
        ("start", "2027-01-10", ("-01-", "-07-"), "2027-07-09T22:00:00Z"),
        ("end", "2027-01-10", ("-10", "-20"), "2027-01-20T22:59:59Z"),
        pytest.param(
            "start", "2027-10-31T01:30:00Z", (":30", ":45"), "2027-10-31T01:45:00Z", id="repeated"
        ),
    ],
)
async def test_editing_a_part_of_a_time_keeps_the_rest(world, admin, name, given, edit, stored):
    await world.job(**BERLIN, **{f"{name}_at": given})
    form = await admin.open("jobs/1/edit")

    await admin.press("Save", **{name: shown(form, name).replace(*edit)})

    assert (await world.local.get("/jobs/1")).data[f"{name}_at"] == stored


async def test_the_preview_keeps_an_unedited_time_in_another_zone_as_saving_does(world, admin):
    await world.job(schedule="0 * * * *", timezone="Europe/Berlin", start_at="2027-01-10T00:30")
    form = await admin.open("jobs/1/edit")
    fields = dict(next(it for it in form.forms if "Save" in it["buttons"])["fields"])

    page = await admin.post(**fields | {"timezone": "UTC", "do": "preview"})

    assert "10 Jan 2027 00:00" in page.text
