"""The pages tell an alert's hidden addresses apart, and its form changes each one alone."""

import pytest

FIRST = "https://a.example/hook/swordfish"
SECOND = "https://a.example/hook/marlin"
THIRD = "https://a.example/hook/tuna"
OTHER = "https://user:swordfish@b.example:8443/hook"
LINES = [
    "Webhook 1 at a.example (address hidden)",
    "Webhook 2 at a.example (address hidden)",
    "Webhook at b.example:8443 (address hidden)",
]


@pytest.fixture
async def alert(world):
    world.services.checks["notify"] = lambda _: None
    action = {"kind": "notify", "to": [FIRST, SECOND, OTHER]}
    return await world.job(name="ops", schedule=None, action=action)


@pytest.mark.parametrize("path", ["alerts/{id}", "alerts/{id}/edit"])
async def test_an_address_is_shown_with_its_host_only(admin, alert, path):
    page = await admin.open(path.format(**alert))

    assert all(line in page.text for line in LINES)
    assert "swordfish" not in page.html


@pytest.mark.parametrize("path", ["alerts", "alerts/{id}"])
async def test_a_viewer_sees_no_host(with_key, alert, path):
    viewer = await with_key(scopes=["read"])

    page = await viewer.open(path.format(**alert))

    assert "Webhook 2 (address hidden)" in page.text
    assert "a.example" not in page.html


def lines_of(page):
    return next(it for form in page.forms for name, it in form["fields"] if name == "to").split(
        "\n"
    )


async def stored(world):
    return (await world.local.get("/jobs/ops")).data["action"]["to"]


async def test_the_other_addresses_stay(world, admin, alert):
    _, *others = lines_of(await admin.open(f"alerts/{alert['id']}/edit"))

    await admin.press("Save", to="\r\n".join([*others, "https://c.example/"]))

    assert await stored(world) == [SECOND, OTHER, "https://c.example/"]


@pytest.fixture
async def outdated_lines(world, admin, alert):
    """Open the form with three webhooks at one host, and remove the first elsewhere."""
    await world.local.patch("/jobs/ops", {"action": {"to": [FIRST, SECOND, THIRD]}})
    lines = lines_of(await admin.open(f"alerts/{alert['id']}/edit"))
    await world.local.patch("/jobs/ops", {"action": {"to": [SECOND, THIRD]}})
    return lines


async def test_an_outdated_form_that_removes_another_address_is_a_conflict(admin, outdated_lines):
    page = await admin.press("Save", to="\n".join(outdated_lines[:2]))

    assert "changed while this form was open" in page.text


async def test_a_line_never_stands_for_another_address(world, admin, outdated_lines):
    await admin.press("Save", to=outdated_lines[1])

    await admin.press("Save")

    assert await stored(world) == [SECOND]


async def test_the_line_of_a_removed_address_is_refused(world, admin, outdated_lines):
    await admin.press("Save", to=outdated_lines[0])

    page = await admin.press("Save")

    assert "no longer has" in page.text
    assert await stored(world) == [SECOND, THIRD]
