"""Short addresses of push servers in the API and the dashboard: stored as URLs, and masked."""

import pytest

from everbell.domain.fields import MASK

SHORT = ["ntfys://push.example/jobs?auth=swordfish", "gotifys://push.example/swordfish"]


@pytest.fixture(autouse=True)
def _all_addresses_are_usable(world):
    world.services.checks["notify"] = lambda _: None


@pytest.fixture
async def alert(world):
    return await world.job(name="ops", schedule=None, action={"kind": "notify", "to": SHORT})


async def test_the_api_stores_urls(alert):
    ntfy, gotify = alert["action"]["to"]

    assert ntfy.startswith("https://push.example/jobs?tpl=1&")
    assert gotify == "https://push.example/message?token=swordfish"


async def test_a_reader_sees_masks(world, alert):
    reader = await world.client(scopes=["read"])

    [listed] = (await reader.get("/jobs")).data

    assert listed["action"]["to"] == [MASK, MASK]


async def test_the_audit_log_has_no_token(world, alert):
    await world.local.patch("/jobs/ops", {"action": {"to": SHORT[::-1]}})

    audit = await world.local.get("/audit")

    assert len(audit.data) >= 2
    assert "swordfish" not in audit.text


async def test_the_dashboard_takes_them_and_names_only_their_services_and_hosts(admin):
    await admin.open("alerts/new")

    page = await admin.press("Create", name="ops", to="\n".join(SHORT))

    assert "ntfy at push.example (address hidden)" in page.text
    assert "Gotify at push.example (address hidden)" in page.text
    assert "swordfish" not in page.text


async def test_an_edit_in_the_dashboard_adds_one_beside_the_hidden_ones(world, admin, alert):
    await admin.open(f"alerts/{alert['id']}/edit")

    await admin.press("Save", to=f"{MASK}\n{MASK}\ngotify://new.example/Abc")

    stored = (await world.local.get("/jobs/ops")).data["action"]["to"]
    assert stored == [*alert["action"]["to"], "http://new.example/message?token=Abc"]
