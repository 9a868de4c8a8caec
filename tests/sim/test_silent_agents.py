"""An agent that is out of contact keeps its work, unless another machine can repeat it.

Time is virtual. ``site`` has one node and the agent ``a0``, whose commands take 500 s.
``site.run_after(s)`` waits and returns the run ``site.key``, which ``run_once`` started last.
``site.starts`` and ``site.kills`` list the attempt number of each command that started or was
killed. An agent's lease expires after 60 s of silence, and its job is stalled after ten minutes.
"""

import asyncio

import pytest

from everbell.domain.errors import ConflictError
from everbell.domain.times import US
from everbell.engine.upkeep import recovery
from everbell.ports.agents import Boot
from everbell.usecases import agents
from everbell.usecases.context import LOCAL
from support.contracts.making import NOW, add_job, claimed, hold, new_run
from support.sim.agent_site import with_agent
from support.sim.agents import SHARED_LABEL

PAST_LEASE_S = 70
PAST_COMMAND_S = 510

each_delivery = pytest.mark.parametrize("delivery", ["at_least_once", "at_most_once"])


async def run_beside_another_agent(site, **fields):
    """Start a run on ``a0``. Return ``a1`` once it has been online long enough to take over."""
    await site.run_once(SHARED_LABEL, **fields)
    other = site.start_other()
    await asyncio.sleep(90)
    return other


@pytest.mark.deep_after_first_case
@each_delivery
@pytest.mark.parametrize("duration_s", [20, 500], ids=["ends while cut off", "ends later"])
@with_agent
async def test_a_returning_agent_keeps_its_command_and_its_result(site, delivery, duration_s):
    site.duration_s = duration_s
    await site.run_once(delivery=delivery)

    # The run outlasts the agent's lease.
    site.agent.link.is_cut = True
    run = await site.run_after(100)
    assert run.state == "running"

    # It also outlasts a crash of the node, and doesn't hold up the node's recovery.
    site.cluster.crash(site.node, "power cut")
    node = site.cluster.boot(0)
    run = await site.run_after(200)
    assert run.state == "running"
    assert not node.engine.is_recovering()

    # The agent returns, and reports the true duration and the output: one "x" per second.
    site.agent.link.is_cut = False
    run = await site.run_after(210)
    assert run.state == "succeeded"
    assert run.attempt == 1
    assert site.starts == [1]
    assert site.kills == []
    assert round((run.finished_us - run.started_us) / US) == duration_s
    assert await site.output() == b"x" * duration_s


@with_agent
async def test_another_machine_takes_over_and_the_returning_agent_stops_its_command(site):
    await site.add_alert()
    await run_beside_another_agent(site)

    # Within the lease, the run stays with `a0`.
    site.agent.link.is_cut = True
    run = await site.run_after(55)
    assert run.attempt == 1

    # After the lease, `a1` repeats the run while the first command continues.
    run = await site.run_after(10)
    assert run.attempt == 2
    assert run.reason == "no_contact"
    assert site.starts == [1, 2]
    assert site.kills == []

    # `a0` returns, and kills the command of attempt 1.
    site.agent.link.is_cut = False
    after_return = await site.run_after(10)
    assert after_return.node == run.node
    assert site.kills == [1]

    # Attempt 2 succeeds, and the alert has reported only the takeover.
    run = await site.run_after(900)
    assert run.state == "succeeded"
    [message] = await site.messages()
    assert message.title == "job is repeated on another machine"
    assert "the command may still be running" in message.text()


@pytest.mark.deep_after_first_case
@each_delivery
@with_agent
async def test_a_run_that_waits_for_its_agent_is_reported_once_and_so_is_its_success(
    site, delivery
):
    await site.add_alert()
    await site.run_once(delivery=delivery)

    # Less than ten minutes of silence aren't reported.
    site.agent.link.is_cut = True
    await asyncio.sleep(500)
    assert await site.messages() == []

    # After twelve minutes, there is one message.
    await asyncio.sleep(220)
    [message] = await site.messages()
    assert "may still be running" in message.text()
    assert ("Stop waiting", f"everbell run cancel {site.key.id}") in message.commands

    # More silence adds no message, but the agent's return with the result does.
    await asyncio.sleep(1000)
    site.agent.link.is_cut = False
    run = await site.run_after(300)
    titles = [message.title for message in await site.messages()]
    assert run.state == "succeeded"
    assert titles == ["job is stalled", "job works again"]


async def cut_off_beyond_the_lease(site):
    """Cut ``a0`` off for a while, and return its run after the command has ended."""
    site.agent.link.is_cut = True
    await asyncio.sleep(105)
    site.agent.link.is_cut = False
    return await site.run_after(400)


def assert_stayed(site, run):
    assert run.state == "succeeded"
    assert run.attempt == 1
    assert site.kills == []


@with_agent
async def test_a_run_stays_if_it_must_not_be_repeated(site):
    await run_beside_another_agent(site, delivery="at_most_once")

    run = await cut_off_beyond_the_lease(site)

    assert_stayed(site, run)


async def hold_all_jobs(site):
    await site.store.add_hold(hold())


async def drain_other_agent(site):
    await site.store.drain("a1", "update", NOW)


async def occupy_other_agent(site):
    watched_key = site.key
    for number in range(4):  # an agent has four workers
        await site.run_once("host=a1", name=f"other{number}")
    site.key = watched_key


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("obstruct", [hold_all_jobs, drain_other_agent, occupy_other_agent])
@with_agent
async def test_a_run_stays_if_the_other_machine_cannot_repeat_it_now(site, obstruct):
    await run_beside_another_agent(site)
    await obstruct(site)

    run = await cut_off_beyond_the_lease(site)

    assert_stayed(site, run)


@with_agent
async def test_a_run_stays_if_the_other_machine_was_cut_off_too(site):
    other = await run_beside_another_agent(site)

    # `a1` returns only 30 s before `a0`, and needs a whole lease of contact to take over.
    site.agent.link.is_cut = True
    other.link.is_cut = True
    await asyncio.sleep(75)
    other.link.is_cut = False
    await asyncio.sleep(30)
    site.agent.link.is_cut = False
    run = await site.run_after(400)

    assert_stayed(site, run)


@each_delivery
@with_agent
async def test_cancelling_ends_the_wait_and_the_returning_agent_stops_the_command(site, delivery):
    await site.run_once(delivery=delivery)
    site.agent.link.is_cut = True
    await asyncio.sleep(PAST_LEASE_S)

    # The run ends at once, although its command continues.
    await site.store.request_cancel(site.key, NOW)
    run = await site.run_after(3)
    assert run.state == "cancelled"
    assert "may have continued" in run.error
    assert site.kills == []

    # The agent returns and kills the command. The stored run doesn't change.
    site.agent.link.is_cut = False
    after_return = await site.run_after(10)
    assert after_return == run
    assert site.starts == [1]
    assert site.kills == [1]


async def kill_agent_during_run(site, delivery):
    await site.run_once(delivery=delivery)
    site.fleet.end_all()
    run = await site.run_after(300)
    assert run.state == "running"


@pytest.mark.parametrize(
    ("delivery", "state", "attempt"), [("at_least_once", "queued", 2), ("at_most_once", "lost", 1)]
)
@with_agent
async def test_the_wait_ends_when_the_agent_is_removed(site, delivery, state, attempt):
    await kill_agent_during_run(site, delivery)

    await agents.remove(site.services, LOCAL, "a0")
    run = await site.run_after(5)

    assert run.state == state
    assert run.attempt == attempt


@pytest.mark.parametrize("instance", ["0" * 8, "f" * 8], ids=["restarted", "moved"])
@pytest.mark.parametrize(
    ("delivery", "state", "attempt"), [("at_least_once", "running", 2), ("at_most_once", "lost", 1)]
)
@with_agent
async def test_the_wait_ends_when_the_agent_returns_without_the_run(
    site, instance, delivery, state, attempt
):
    await kill_agent_during_run(site, delivery)

    site.start_agent(instance=instance)
    run = await site.run_after(5)

    assert run.state == state
    assert run.attempt == attempt


@with_agent
async def test_waiting_runs_do_not_hide_those_of_dead_nodes(site, monkeypatch):
    # Recovery reads two runs at a time, and four wait for the silent agent.
    monkeypatch.setattr(recovery, "ORPHANS_MAX", 2)
    for number in range(4):
        await site.run_once(name=f"waits{number}")
    site.agent.link.is_cut = True
    await asyncio.sleep(PAST_LEASE_S)

    job = await add_job(site.store, "last")
    run_of_dead_node = await claimed(site.store, job)
    site.key = run_of_dead_node.key
    run = await site.run_after(10)

    assert run.attempt == 2


# --- clones: a copied machine connects as `a0` too ------------------------------------------------

JUST_BOOTED = Boot(id="b" * 8, ago_s=1)


@with_agent
async def test_a_clone_waits_while_the_original_is_in_contact(site):
    await site.run_once()

    site.start_agent(boot=JUST_BOOTED)
    run = await site.run_after(PAST_COMMAND_S)

    assert run.state == "succeeded"
    assert site.starts == [1]
    assert site.kills == []


@with_agent
async def test_a_waiting_clone_takes_over_when_the_original_crashes(site):
    """A machine that boots after a crash looks the same to the server."""
    await site.run_once()
    original = site.agent
    site.start_agent(boot=JUST_BOOTED)
    await asyncio.sleep(PAST_COMMAND_S)

    original.crashed = True
    await site.run_once(name="second")
    run = await site.run_after(PAST_LEASE_S)

    assert run.state == "running"


@with_agent
async def test_only_the_first_clone_that_reports_no_boot_replaces_the_agent(site):
    # The first clone looks like a restart, so the server refuses the original, which exits.
    site.start_agent()
    await site.run_once(delivery="at_least_once")
    await asyncio.sleep(20)
    [exit_error] = site.cluster.history.stopped
    assert ConflictError.__name__ in exit_error
    site.cluster.history.stopped.clear()  # or the harness would fail the test for this exit
    on_first_clone = await site.run_after(0)

    # The server has learned that `a0` has clones, so a second one doesn't disturb the run.
    site.start_agent()
    run = await site.run_after(PAST_COMMAND_S)
    assert run.state == "succeeded"
    assert run.node == on_first_clone.node
    assert run.attempt == on_first_clone.attempt


# --- a run that must not be repeated blocks the next slot of its job ------------------------------


async def run_hourly_job_manually(site):
    """Start an ``at_most_once`` run on ``a0``. The job's next slot is in an hour."""
    fields = {"delivery": "at_most_once", "schedule": "@every 1h", "anchor_us": NOW}
    job = await add_job(site.store, cursor=NOW + 3600 * US, run_on=SHARED_LABEL, **fields)
    site.key = (await site.store.enqueue(new_run(job), NOW)).key
    await asyncio.sleep(1)


@pytest.mark.deep
@with_agent
async def test_a_vanished_agent_does_not_cost_a_slot_that_another_machine_can_run(site):
    await run_hourly_job_manually(site)
    site.start_other()

    site.agent.link.is_cut = True
    before_next_slot = await site.run_after(50 * 60)
    after_next_slot = await site.run_after(10 * 60 + 100)

    assert before_next_slot.state == "running", "until then, its result would count"
    assert after_next_slot.state == "lost"
    assert site.starts == [1, 1], "attempt 1 of the manual run, and attempt 1 of the next slot"


@with_agent
async def test_a_vanished_agent_keeps_its_run_if_no_other_machine_can_run_the_next_slot(site):
    await run_hourly_job_manually(site)

    site.agent.link.is_cut = True
    before_next_slot = await site.run_after(50 * 60)
    after_next_slot = await site.run_after(10 * 60 + 100)

    assert before_next_slot.state == "running"
    assert after_next_slot.state == "running"
    assert site.starts == [1], "only the manual run has started"
