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
from support.sim.agent_story import story
from support.sim.agents import SHARED_LABEL

each_delivery = pytest.mark.parametrize("delivery", ["at_least_once", "at_most_once"])


async def run_beside_another_agent(it, **fields):
    """Start a run on ``a0`` that ``a1`` could take, and return that agent."""
    await it.run_once(SHARED_LABEL, **fields)
    other = it.start_other()
    await asyncio.sleep(90)
    return other


@each_delivery
@pytest.mark.parametrize("duration_s", [20, 500])
@story
async def test_a_returning_agent_keeps_its_command_and_its_result(it, delivery, duration_s):
    it.duration_s = duration_s
    await it.run_once(delivery=delivery)
    it.agent.link.is_cut = True
    assert (await it.after(100)).state == "running"
    it.cluster.crash(it.node, "power cut")
    node = it.cluster.boot(0)
    assert (await it.after(200)).state == "running"
    assert not node.engine.is_recovering()
    it.agent.link.is_cut = False
    run = await it.after(210)
    assert (run.state, run.attempt, it.starts, it.kills) == ("succeeded", 1, [1], [])
    assert round((run.finished_us - run.started_us) / US) == duration_s
    assert await it.output() == b"x" * duration_s


@story
async def test_another_machine_takes_over_and_the_returning_agent_stops_its_command(it):
    await it.add_alert()
    await run_beside_another_agent(it)
    it.agent.link.is_cut = True
    assert (await it.after(55)).attempt == 1
    run = await it.after(10)
    assert (run.attempt, run.reason, it.starts, it.kills) == (2, "no_contact", [1, 2], [])
    it.agent.link.is_cut = False
    assert ((await it.after(10)).node, it.kills) == (run.node, [1])
    assert (await it.after(900)).state == "succeeded"
    [message] = await it.messages()
    assert message.title == "job is repeated on another machine"
    assert "the command may still be running" in message.text()


@each_delivery
@story
async def test_a_run_that_waits_for_its_agent_is_reported_once_and_so_is_its_success(it, delivery):
    await it.add_alert()
    await it.run_once(delivery=delivery)
    it.agent.link.is_cut = True
    await asyncio.sleep(500)
    assert await it.messages() == []
    await asyncio.sleep(220)
    [message] = await it.messages()
    assert "may still be running" in message.text()
    assert ("Stop waiting", f"everbell run cancel {it.key.id}") in message.commands
    await asyncio.sleep(1000)
    it.agent.link.is_cut = False
    assert (await it.after(300)).state == "succeeded"
    assert [one.title for one in await it.messages()] == ["job is stalled", "job works again"]


@pytest.mark.parametrize("obstacle", ["at_most_once", "held", "drained", "busy", "cut off too"])
@story
async def test_a_run_stays_if_the_other_machine_cannot_repeat_it_now(it, obstacle):
    fields = {"delivery": obstacle} if obstacle == "at_most_once" else {}
    other = await run_beside_another_agent(it, **fields)
    if obstacle == "held":
        await it.store.add_hold(hold())
    if obstacle == "drained":
        await it.store.drain("a1", "update", NOW)
    key = it.key
    for number in range(4 if obstacle == "busy" else 0):
        await it.run_once("host=a1", name=f"other{number}")
    it.key = key
    it.agent.link.is_cut, other.link.is_cut = True, obstacle == "cut off too"
    await asyncio.sleep(75)
    other.link.is_cut = False
    await asyncio.sleep(30)
    it.agent.link.is_cut = False
    run = await it.after(400)
    assert (run.state, run.attempt, it.kills) == ("succeeded", 1, [])


@each_delivery
@story
async def test_cancelling_ends_the_wait_and_the_returning_agent_stops_the_command(it, delivery):
    await it.run_once(delivery=delivery)
    it.agent.link.is_cut = True
    await asyncio.sleep(70)
    await it.store.request_cancel(it.key, NOW)
    run = await it.after(3)
    assert (run.state, "may have continued" in run.error, it.kills) == ("cancelled", True, [])
    it.agent.link.is_cut = False
    assert (await it.after(10), it.starts, it.kills) == (run, [1], [1])


@pytest.mark.parametrize("end", ["removed", "restarted", "moved"])
@pytest.mark.parametrize("delivery", ["at_least_once", "at_most_once"])
@story
async def test_the_wait_ends_when_the_agent_is_removed_or_returns_without_the_run(
    it, delivery, end
):
    await it.run_once(delivery=delivery)
    it.fleet.end_all()
    assert (await it.after(300)).state == "running"
    if end == "removed":
        await agents.remove(it.services, LOCAL, "a0")
    else:
        it.start_agent(instance=("0" if end == "restarted" else "f") * 8)
    run = await it.after(5)
    repeated = ("queued" if end == "removed" else "running", 2)
    assert (run.state, run.attempt) == (("lost", 1) if delivery == "at_most_once" else repeated)


@story
async def test_waiting_runs_do_not_hide_those_of_dead_nodes(it, monkeypatch):
    monkeypatch.setattr(recovery, "ORPHANS_MAX", 2)
    for number in range(4):
        await it.run_once(name=f"waits{number}")
    it.agent.link.is_cut = True
    await asyncio.sleep(70)
    it.key = (await claimed(it.store, await add_job(it.store, "last"))).key
    assert (await it.after(10)).attempt == 2


@story
async def test_a_clone_waits_while_the_original_is_in_contact(it):
    await it.run_once()
    original = it.agent
    it.start_agent(boot=Boot(id="b" * 8, ago_s=1))
    assert ((await it.after(510)).state, it.starts, it.kills) == ("succeeded", [1], [])
    original.crashed = True  # so this also shows a machine that boots after a crash
    await it.run_once(name="second")
    assert (await it.after(70)).state == "running"


@story
async def test_clones_without_a_boot_swap_only_once(it):
    it.start_agent()
    await it.run_once(delivery="at_least_once")
    await asyncio.sleep(20)
    [exited] = it.cluster.history.stopped
    assert ConflictError.__name__ in exited
    it.cluster.history.stopped.clear()
    before = await it.after(0)
    it.start_agent()
    run = await it.after(510)
    assert (run.state, run.node, run.attempt) == ("succeeded", before.node, before.attempt)


@pytest.mark.parametrize("has_substitute", [True, False])
@story
async def test_a_vanished_agent_does_not_cost_a_slot_that_another_machine_can_run(
    it, has_substitute
):
    fields = {"delivery": "at_most_once", "schedule": "@every 1h", "anchor_us": NOW}
    job = await add_job(it.store, cursor=NOW + 3600 * US, run_on=SHARED_LABEL, **fields)
    it.key = (await it.store.enqueue(new_run(job), NOW)).key
    await asyncio.sleep(1)
    if has_substitute:
        it.start_other()
    it.agent.link.is_cut = True
    assert (await it.after(3000)).state == "running", "until then, its result would count"
    run = await it.after(700)
    assert (run.state, it.starts) == (("lost", [1, 1]) if has_substitute else ("running", [1]))
