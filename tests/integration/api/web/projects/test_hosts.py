"""Who can see and change the private hosts of a project, in the API and the dashboard."""

import pytest

HOSTS = "/projects/shop/hosts"
PRIVATE_JOB = {"name": "a", "action": {"kind": "http", "url": "http://10.0.0.5:8000/"}}


@pytest.fixture
async def team(world):
    """An administrator of only the project `shop`."""
    await world.local.post("/projects", {"name": "shop"})
    return await world.client(project="shop", scopes=["admin"])


async def test_the_administrator_of_one_project_cannot_allow_a_host(team):
    refused = await team.patch(HOSTS, {"allow": ["10.0.0.5"]})

    assert refused.status == 403
    assert (await team.get(HOSTS)).data == {"hosts": []}


async def test_a_file_with_a_private_host_is_refused_whole(team):
    public_job = {"name": "b", "action": {"kind": "http", "url": "http://example.com/"}}

    refused = await team.post("/apply", {"jobs": [public_job, PRIVATE_JOB]})

    assert refused.status == 403
    assert (await team.get("/jobs")).data == []


@pytest.mark.parametrize(
    ("typed", "stored"),
    [
        (" App:8000 ", "app:8000"),
        ("https://app/hooks", "app:443"),
        ("0:0::1", "[::1]"),
        ("bücher.internal", "xn--bcher-kva.internal"),
    ],
)
async def test_a_host_has_one_spelling(world, team, typed, stored):
    changed = await world.local.patch(HOSTS, {"allow": [typed]})

    assert changed.data == {"hosts": [stored]}


@pytest.mark.parametrize("typed", ["", "10.0.0.0/8", "*.internal", "app:http", "a b", "ftp://app"])
async def test_an_invalid_host_changes_nothing(world, team, typed):
    refused = await world.local.patch(HOSTS, {"allow": ["app", typed]})

    assert refused.status == 422
    assert (await team.get(HOSTS)).data == {"hosts": []}


async def test_one_port_of_a_name_with_all_ports_cannot_be_removed(world, team):
    await world.local.patch(HOSTS, {"allow": ["app"]})

    refused = await world.local.patch(HOSTS, {"remove": ["app:8000"]})

    assert refused.status == 422
    assert "would still be allowed" in refused.text


async def test_a_host_is_allowed_in_the_dashboard(team, admin):
    await admin.open("projects/shop/hosts")
    await admin.click("Allow a host")

    await admin.press("Allow", allow="10.0.0.5:8000")

    assert (await team.post("/jobs", PRIVATE_JOB)).status == 201
    assert "allowed the private host 10.0.0.5:8000" in (await admin.open("audit")).text


async def test_a_host_is_removed_in_the_dashboard(world, team, admin):
    await world.local.patch(HOSTS, {"allow": ["10.0.0.5:8000"]})
    await admin.open("projects/shop/hosts")
    await admin.click("Remove 10.0.0.5:8000")

    await admin.press("Remove")

    assert (await team.post("/jobs", PRIVATE_JOB)).status == 403
