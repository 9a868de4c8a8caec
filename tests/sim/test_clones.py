"""The server reports a second instance of an agent, but not a restart or a recreated container."""

import asyncio
import contextlib
from unittest.mock import Mock

import pytest

from everbell.bootstrap.own_problems import OwnAlerts
from everbell.domain.errors import ConflictError, StoreConflict
from everbell.domain.job import NotifyAction
from everbell.domain.run import Outcome
from everbell.ports.agents import Boot, Sync
from everbell.usecases.context import LOCAL
from everbell.usecases.health import doctor, server
from support.contracts.making import add_job
from support.sim.agent_site import with_agent

BOOT = Boot(id="b" * 8, ago_s=1)
OTHER_HOST = {"instance": "1" * 8, "start": 5}
SAME_HOST = {"start": 5, "boot": BOOT}


async def sync(site, address, *, number=1, **fields):
    """Send the sync of an agent of version 1.4, and ignore a refusal."""
    fields = {"protocol": 1, "instance": "0" * 8, "start": 1, "version": "1.4.0", **fields}
    with contextlib.suppress(ConflictError, StoreConflict):
        message = Sync(workers=1, **fields)
        await site.node.engine.dispatcher.sync(site.fleet.agents[number], message, address)


async def keep_syncing(site, seconds, *instances):
    """Sync every ten seconds for each instance, which is an address and the fields of its syncs."""
    for _ in range(seconds // 10):
        for address, fields in instances:
            await sync(site, address, **fields)
        await asyncio.sleep(10)


ORIGINAL = ("10.0.0.1", {})


@pytest.mark.parametrize("fields", [OTHER_HOST, SAME_HOST])
@pytest.mark.parametrize("attempts_s", [10, 1200])
@with_agent
async def test_status_doctor_and_an_alert_name_both_addresses_for_a_while(site, fields, attempts_s):
    messages = []

    async def send_now(_, message):
        messages.append(message)
        return Outcome(state="succeeded")

    await add_job(site.store, "ops", cursor=None, action=NotifyAction(to=("a@example.com",)))
    alerts = OwnAlerts(site.node.engine, site.services, Mock(send_now=send_now))
    site.watch = asyncio.create_task(alerts.watch())
    await keep_syncing(site, attempts_s, ORIGINAL, ("10.0.0.9", fields))
    await keep_syncing(site, 90, ORIGINAL)

    [problem] = await server.problems(site.services, LOCAL)
    assert problem.title == "Agent a1 has a second instance"
    findings = await doctor.check_work(site.store, site.services.clock.now_us())
    [finding] = [found for found in findings if found.what == "agents"]
    for text in (problem.detail, str(finding)):
        assert "10.0.0.1" in text
        assert "10.0.0.9" in text
    assert len(messages) == 1

    await keep_syncing(site, 900, ORIGINAL)
    assert await server.problems(site.services, LOCAL) == []
    assert [message.node.is_over for message in messages] == [False, True]


@pytest.mark.parametrize("fields", [OTHER_HOST, SAME_HOST, {"start": 5}])
@with_agent
async def test_a_successor_of_a_crashed_agent_is_no_problem(site, fields):
    await keep_syncing(site, 30, ORIGINAL)
    await sync(site, "10.0.0.1", **fields)
    await sync(site, "10.0.0.1")  # the last request of the crashed process arrives late
    for _ in range(20):
        await keep_syncing(site, 10, ("10.0.0.1", fields))
        assert await server.problems(site.services, LOCAL) == []


@with_agent
async def test_an_original_that_its_clone_has_replaced_is_reported(site):
    clone = ("10.0.0.9", {"start": 5})
    await keep_syncing(site, 10, ORIGINAL, clone, ORIGINAL)
    await keep_syncing(site, 40, clone)
    [problem] = await server.problems(site.services, LOCAL)
    assert problem.detail.startswith("the instance at 10.0.0.9 runs the jobs")
