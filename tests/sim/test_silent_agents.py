"""An agent that is out of contact keeps its work, unless another machine can repeat it."""

import asyncio

import pytest

from everbell.domain.errors import ConflictError
from everbell.domain.job import US
from everbell.engine import recovery
from everbell.ports.agents import Boot
from everbell.usecases import agents
from everbell.usecases.context import LOCAL
from support.contracts.making import NOW, add_job, claimed, hold, new_run
from support.sim.agent_site import with_agent
from support.sim.agents import SHARED_LABEL

each_delivery = pytest.mark.parametrize("delivery", ["at_least_once", "at_most_once"])


async def run_beside_another_agent(site, **fields):
    """Start a run on ``a0`` that ``a1`` could take, and return that agent."""
    await site.run_once(SHARED_LABEL, **fields)
    other = site.start_other()
    await asyncio.sleep(90)
    return other


@each_delivery
@pytest.mark.parametrize("duration_s", [20, 500])
@with_agent
async def test_a_returning_agent_keeps_its_command_and_its_result(site, delivery, duration_s):
    site.duration_s = duration_s
    await site.run_once(delivery=delivery)
    site.agent.link.is_cut = True
    assert (await site.run_after(100)).state == "running"
    site.cluster.crash(site.node, "power cut")
    node = site.cluster.boot(0)
    assert (await site.run_after(200)).state == "running"
    assert not node.engine.is_recovering()
    site.agent.link.is_cut = False
    run = await site.run_after(210)
    assert (run.state, run.attempt, site.starts, site.kills) == ("succeeded", 1, [1], [])
    assert round((run.finished_us - run.started_us) / US) == duration_s
    assert await site.output() == b"x" * duration_s


@with_agent
async def test_another_machine_takes_over_and_the_returning_agent_stops_its_command(site):
    await site.add_alert()
    await run_beside_another_agent(site)
    site.agent.link.is_cut = True
    assert (await site.run_after(55)).attempt == 1
    run = await site.run_after(10)
    assert (run.attempt, run.reason, site.starts, site.kills) == (2, "no_contact", [1, 2], [])
    site.agent.link.is_cut = False
    assert ((await site.run_after(10)).node, site.kills) == (run.node, [1])
    assert (await site.run_after(900)).state == "succeeded"
    [message] = await site.messages()
    assert message.title == "job is repeated on another machine"
    assert "the command may still be running" in message.text()


@each_delivery
@with_agent
async def test_a_run_that_waits_for_its_agent_is_reported_once_and_so_is_its_success(
    site, delivery
):
    await site.add_alert()
    await site.run_once(delivery=delivery)
    site.agent.link.is_cut = True
    await asyncio.sleep(500)
    assert await site.messages() == []
    await asyncio.sleep(220)
    [message] = await site.messages()
    assert "may still be running" in message.text()
    assert ("Stop waiting", f"everbell run cancel {site.key.id}") in message.commands
    await asyncio.sleep(1000)
    site.agent.link.is_cut = False
    assert (await site.run_after(300)).state == "succeeded"
    assert [one.title for one in await site.messages()] == ["job is stalled", "job works again"]


@pytest.mark.parametrize("obstacle", ["at_most_once", "held", "drained", "busy", "cut off too"])
@with_agent
async def test_a_run_stays_if_the_other_machine_cannot_repeat_it_now(site, obstacle):
    fields = {"delivery": obstacle} if obstacle == "at_most_once" else {}
    other = await run_beside_another_agent(site, **fields)
    if obstacle == "held":
        await site.store.add_hold(hold())
    if obstacle == "drained":
        await site.store.drain("a1", "update", NOW)
    key = site.key
    for number in range(4 if obstacle == "busy" else 0):
        await site.run_once("host=a1", name=f"other{number}")
    site.key = key
    site.agent.link.is_cut, other.link.is_cut = True, obstacle == "cut off too"
    await asyncio.sleep(75)
    other.link.is_cut = False
    await asyncio.sleep(30)
    site.agent.link.is_cut = False
    run = await site.run_after(400)
    assert (run.state, run.attempt, site.kills) == ("succeeded", 1, [])


@each_delivery
@with_agent
async def test_cancelling_ends_the_wait_and_the_returning_agent_stops_the_command(site, delivery):
    await site.run_once(delivery=delivery)
    site.agent.link.is_cut = True
    await asyncio.sleep(70)
    await site.store.request_cancel(site.key, NOW)
    run = await site.run_after(3)
    assert (run.state, "may have continued" in run.error, site.kills) == ("cancelled", True, [])
    site.agent.link.is_cut = False
    assert (await site.run_after(10), site.starts, site.kills) == (run, [1], [1])


@pytest.mark.parametrize("end", ["removed", "restarted", "moved"])
@pytest.mark.parametrize("delivery", ["at_least_once", "at_most_once"])
@with_agent
async def test_the_wait_ends_when_the_agent_is_removed_or_returns_without_the_run(
    site, delivery, end
):
    await site.run_once(delivery=delivery)
    site.fleet.end_all()
    assert (await site.run_after(300)).state == "running"
    if end == "removed":
        await agents.remove(site.services, LOCAL, "a0")
    else:
        site.start_agent(instance=("0" if end == "restarted" else "f") * 8)
    run = await site.run_after(5)
    repeated = ("queued" if end == "removed" else "running", 2)
    assert (run.state, run.attempt) == (("lost", 1) if delivery == "at_most_once" else repeated)


@with_agent
async def test_waiting_runs_do_not_hide_those_of_dead_nodes(site, monkeypatch):
    monkeypatch.setattr(recovery, "ORPHANS_MAX", 2)
    for number in range(4):
        await site.run_once(name=f"waits{number}")
    site.agent.link.is_cut = True
    await asyncio.sleep(70)
    site.key = (await claimed(site.store, await add_job(site.store, "last"))).key
    assert (await site.run_after(10)).attempt == 2


@with_agent
async def test_a_clone_waits_while_the_original_is_in_contact(site):
    await site.run_once()
    original = site.agent
    site.start_agent(boot=Boot(id="b" * 8, ago_s=1))
    assert ((await site.run_after(510)).state, site.starts, site.kills) == ("succeeded", [1], [])
    original.crashed = True  # so this also shows a machine that boots after a crash
    await site.run_once(name="second")
    assert (await site.run_after(70)).state == "running"


@with_agent
async def test_clones_without_a_boot_swap_only_once(site):
    site.start_agent()
    await site.run_once(delivery="at_least_once")
    await asyncio.sleep(20)
    [exited] = site.cluster.history.stopped
    assert ConflictError.__name__ in exited
    site.cluster.history.stopped.clear()
    before = await site.run_after(0)
    site.start_agent()
    run = await site.run_after(510)
    assert (run.state, run.node, run.attempt) == ("succeeded", before.node, before.attempt)


@pytest.mark.parametrize("has_substitute", [True, False])
@with_agent
async def test_a_vanished_agent_does_not_cost_a_slot_that_another_machine_can_run(
    it, has_substitute
):
    fields = {"delivery": "at_most_once", "schedule": "@every 1h", "anchor_us": NOW}
    job = await add_job(site.store, cursor=NOW + 3600 * US, run_on=SHARED_LABEL, **fields)
    site.key = (await site.store.enqueue(new_run(job), NOW)).key
    await asyncio.sleep(1)
    if has_substitute:
        site.start_other()
    site.agent.link.is_cut = True
    assert (await site.run_after(3000)).state == "running", "until then, its result would count"
    run = await site.run_after(700)
    assert (run.state, site.starts) == (("lost", [1, 1]) if has_substitute else ("running", [1]))
