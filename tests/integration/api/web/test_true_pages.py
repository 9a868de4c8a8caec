"""A page claims only what is so, and a form acts only on what its page showed."""

import pytest
from msgspec.structs import replace

from everbell.domain.times import DAY_US, MINUTE_US
from support.contracts.making import node

CONFIRMED = "Every planned run has a record"


async def test_a_release_asks_again_if_runs_have_passed_since_its_page_was_drawn(world, admin):
    await world.job(schedule="* * * * *")
    await world.local.post("/jobs/1/hold")
    await admin.open("holds/1/release")
    world.clock.us += 3 * MINUTE_US

    page = await admin.press("Release")

    assert "3 planned runs" in page.text
    assert len((await world.local.get("/holds")).data) == 1


@pytest.mark.parametrize(
    "times",
    ["from=1h&to=2h", "from=2026-03-01T00:00Z&to=2026-03-02T00:00Z", "from=90d&to=80d"],
    ids=["reversed", "in the future", "before the history"],
)
async def test_the_check_confirms_no_range_in_which_it_has_checked_nothing(world, admin, times):
    await world.job(schedule="* * * * *")

    page = await admin.open(f"account?{times}")

    assert CONFIRMED not in page.text


@pytest.mark.parametrize(
    ("drained", "heading"),
    [(["n1"], "1 node does the work, 1 is drained"), (["n1", "n2"], "No node takes runs")],
)
async def test_the_heading_of_nodes_leaves_out_the_drained_ones(world, admin, drained, heading):
    now = world.clock.us
    for name in ("n1", "n2"):
        await world.store.heartbeat(node(name, heartbeat_us=now, lease=now + MINUTE_US))
    for name in drained:
        await world.local.post(f"/nodes/{name}/drain", {})

    assert heading in (await admin.open("nodes")).text


async def test_an_expired_key_gets_no_new_secret(world, admin):
    key = (await world.local.post("/credentials", {"name": "ci", "scopes": ["read"]})).data
    stored = await world.store.get_credential(key["id"])
    await world.store.change_credential(replace(stored, expires_us=world.clock.us - DAY_US), stored)
    await admin.open(f"credentials/{key['id']}/rotate")

    page = await admin.press("Rotate")

    assert "has expired" in page.text
    assert "EVERBELL_API_SECRET" not in page.text


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("credentials", {"name": "billing", "scopes": ["read"]}),
        ("people", {"name": "billing", "role": "viewer"}),
        ("projects", {"name": "billing"}),
    ],
)
@pytest.mark.parametrize("is_removed", [False, True])
async def test_the_audit_log_is_searched_by_any_name(world, admin, path, body, is_removed):
    await world.local.post(f"/{path}", body)
    [made] = [one for one in (await world.local.get(f"/{path}")).data if one["name"] == "billing"]
    if is_removed:
        await world.local.request("DELETE", f"/{path}/{made['id']}")

    page = await admin.open("audit?target=billing")

    assert "billing" in page.text
    assert "No change matches" not in page.text


async def test_the_audit_log_is_searched_by_an_api_key(world, admin):
    key = (await world.local.post("/credentials", {"name": "ci", "scopes": ["read"]})).data

    page = await admin.open(f"audit?target={key['api_key']}")

    assert "No change matches" not in page.text
