"""A job that would start on an older day's data gets a warning, with the first such date."""

import pytest

from support.callers.diamond import job_body

BERLIN, NEW_YORK = "Europe/Berlin", "America/New_York"


def at(schedule, timezone="UTC", **more):
    return {"schedule": schedule, "timezone": timezone, **more}


@pytest.mark.parametrize(
    ("export", "report", "first"),
    [
        (at("30 1 * * *"), at("0 3 * * *", BERLIN), "2026-03-29T01:00:00Z"),
        (at("0 10 * * *", BERLIN), at("30 4 * * *", NEW_YORK), "2026-03-08T08:30:00Z"),
        (at("0 10 * * *", BERLIN), at("30 4 * * fri", NEW_YORK), "2026-03-13T08:30:00Z"),
        (at("0 10 * * *", "Australia/Sydney"), at("30 23 * * *"), "2026-04-04T23:30:00Z"),
        (at("0 4 * * fri"), at("0 3 * * *"), "2026-02-06T03:00:00Z"),
        (
            at("30 2 * * *", BERLIN, dst={"gap": "skip"}),
            at("0 6 * * *", BERLIN),
            "2026-03-29T04:00:00Z",
        ),
        (at("30 2 * * *", BERLIN), at("0 3 * * *", BERLIN), ""),
        (at("30 2 * * *", BERLIN), at("30 2 * * *", BERLIN), ""),
        (at("30 0 * * *"), at("0 3 * * *", BERLIN), ""),
        (at("0 1 * * mon"), at("0 3 * * *"), ""),
        (at("0 22 * * mon-fri"), at("0 3 * * mon-fri"), ""),
    ],
)
async def test_the_warning_looks_a_year_ahead(world, export, report, first):
    listed = [job_body("export", **export), job_body("report", "export", **report)]
    made = await world.local.post("/jobs", listed)
    assert made.status == 201
    notes = [it for it in made.json().get("notes", ()) if "will use" in it]
    assert [it.split()[2] for it in notes] == [first] * bool(first)
