"""The pages tell an alert's hidden addresses apart, and its form changes each one alone."""

import pytest

FIRST = "https://a.example/hook/swordfish"
SECOND = "https://a.example/hook/marlin"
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


@pytest.mark.parametrize(
    ("lines", "stored"),
    [
        pytest.param(LINES[1:], [SECOND, OTHER], id="removed"),
        pytest.param(
            [LINES[0], "https://c.example/"], [FIRST, "https://c.example/"], id="replaced"
        ),
    ],
)
async def test_the_other_addresses_stay(world, admin, alert, lines, stored):
    await admin.open(f"alerts/{alert['id']}/edit")

    await admin.press("Save", to="\r\n".join(lines))

    assert (await world.local.get("/jobs/ops")).data["action"]["to"] == stored
