"""The status, the doctor and the overview name the API keys that expire soon."""

import pytest
from msgspec.structs import replace

from everbell.domain.times import DAY_US
from everbell.usecases.context import LOCAL, Actor
from everbell.usecases.health.doctor import WARN, examine
from everbell.usecases.health.status import status
from support.contracts.making import credential


async def add_key(world, lifetime_days, days_left, **fields):
    expires_us = world.services.clock.now_us() + days_left * DAY_US
    created_us = expires_us - lifetime_days * DAY_US
    key = replace(credential("deploy"), created_us=created_us, expires_us=expires_us, **fields)
    await world.services.store.add_credential(key)


@pytest.mark.parametrize(
    ("lifetime_days", "days_left", "is_revoked", "is_named"),
    [
        (31, 14, False, True),
        (30, 14, False, False),
        (365, 15, False, False),
        (365, 0, False, False),
        (365, 1, True, False),
    ],
)
async def test_all_views_agree(world, admin, lifetime_days, days_left, is_revoked, is_named):
    await world.local.post("/jobs", {"name": "a", "action": {"kind": "command", "argv": ["true"]}})
    await add_key(world, lifetime_days, days_left, archived=is_revoked)

    keys = (await world.local.get("/status")).data["expiring_keys"]
    findings = await examine(world.services, LOCAL)
    page = await admin.open()

    levels = [finding.level for finding in findings if "`deploy` expires" in finding.found]
    assert [key["name"] for key in keys] == (["deploy"] if is_named else [])
    assert levels == ([WARN] if is_named else [])
    assert ("The API key deploy expires" in page.text) == is_named


@pytest.mark.parametrize(
    "actor",
    [
        Actor(name="developer", scopes=("read", "run", "write", "exec")),
        Actor(name="admin of one project", scopes=("admin",), project_id=1),
    ],
)
async def test_a_key_is_hidden_from_those_who_may_not_list_it(world, actor):
    await add_key(world, 365, 1, project_id=None)

    assert (await status(world.services, actor)).expiring_keys == ()
