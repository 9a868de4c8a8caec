"""Late commands start in the order of their slots. The cluster starts at 08:00."""

import asyncio

import pytest
from msgspec.structs import replace

from everbell.core.health.health import Examiner
from everbell.domain.alerts.alerts import is_late
from everbell.domain.errors import StoreUnknownOutcome
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.policies import Needs
from everbell.domain.runs.waiting import Wait
from everbell.domain.times import US
from everbell.ports.store import RunFilter
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.ledger.run_state import explain_state
from everbell.usecases.runs import runs
from support.contracts.making import NOW, add_job, decision, unclaimed
from support.sim.agent_site import with_agent
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

HOUR_S = 3600


async def dump_and_copy(small, dump_s):
    """Create a dump for 09:00, and return its copy for 10:00."""
    small.script["dump", "work"] = [(dump_s, DONE)]
    copy = await small.job("copy", schedule="0 10 * * *")
    await small.job("dump", schedule="0 9 * * *")
    return copy


async def outage(small, seconds, nodes=1):
    for life in list(small.cluster.lives.values()):
        await small.cluster.stop(life, 1)
    await passes(seconds)
    for slot in range(nodes):
        small.boot(slot)


def started_after_s(small, name, earlier):
    """Return the time between the last starts of two jobs."""
    begun = dict(small.begun)
    return begun[name] - begun[earlier]


@pytest.mark.parametrize("nodes", [1, 3])
@on_small_cluster()
async def test_the_copy_waits_for_its_dump_after_an_outage(small, nodes):
    await dump_and_copy(small, dump_s=100)

    await outage(small, 3 * HOUR_S, nodes)
    await passes(120)

    assert [name for name, _ in small.begun] == ["dump", "copy"]
    assert 100 <= started_after_s(small, "copy", "dump") < 103


@on_small_cluster()
async def test_the_copy_waits_for_its_dump_after_a_hold(small):
    await dump_and_copy(small, dump_s=100)
    hold = await holds.add(small.services, LOCAL, "all", None)
    await passes(2.1 * HOUR_S)

    await holds.release(small.services, LOCAL, hold.id, "once")
    await passes(120)

    assert started_after_s(small, "copy", "dump") >= 100


@on_small_cluster()
async def test_failed_commands_are_retried_in_order(small):
    await dump_and_copy(small, dump_s=100)
    small.script["dump", "work"].insert(0, (0, FAILED))
    small.script["copy", "work"] = [(0, FAILED), (0, DONE)]
    await passes(2.1 * HOUR_S)

    await small.retry_failed()
    await passes(120)

    assert [name for name, _ in small.begun] == ["dump", "copy", "dump", "copy"]
    assert started_after_s(small, "copy", "dump") >= 100


@on_small_cluster()
async def test_a_single_retry_does_not_wait_for_an_earlier_request(small):
    copy = await dump_and_copy(small, dump_s=100)
    small.script["dump", "work"].insert(0, (0, FAILED))
    small.script["copy", "work"] = [(0, FAILED), (0, DONE)]
    await passes(2.1 * HOUR_S)
    newest, oldest = await small.services.store.list_runs(RunFilter(), 2)
    assert newest.key.job_id == copy.id
    await runs.retry(small.services, LOCAL, oldest.id)
    await passes(5)

    await runs.retry(small.services, LOCAL, newest.id)
    await passes(120)

    assert started_after_s(small, "copy", "dump") < 8


@on_small_cluster()
async def test_a_hanging_command_only_has_the_time_between_the_slots(small):
    await dump_and_copy(small, dump_s=10 * HOUR_S)

    await outage(small, 3 * HOUR_S)
    await passes(HOUR_S + 20)

    assert HOUR_S <= started_after_s(small, "copy", "dump") < HOUR_S + 10


@on_small_cluster()
async def test_a_dump_that_a_shutdown_cut_off_is_repeated_before_its_copy(small):
    await dump_and_copy(small, dump_s=100)
    await passes(HOUR_S + 10)

    await outage(small, 2 * HOUR_S)
    await passes(120)

    assert [name for name, _ in small.begun] == ["dump", "dump", "copy"]
    assert started_after_s(small, "copy", "dump") >= 100


@on_small_cluster()
async def test_the_order_survives_a_crash(small):
    await dump_and_copy(small, dump_s=100)
    await outage(small, 3 * HOUR_S)
    await passes(30)

    small.cluster.crash(small.cluster.lives[0], "power cut")
    small.boot()
    await passes(150)

    assert [name for name, _ in small.begun] == ["dump", "dump", "copy"]
    assert started_after_s(small, "copy", "dump") >= 100


@on_small_cluster()
async def test_another_node_continues_the_line_of_one_that_has_left(small):
    await dump_and_copy(small, dump_s=100)
    await outage(small, 3 * HOUR_S)
    await passes(10)
    small.boot(1)
    await passes(10)

    await small.cluster.stop(small.cluster.lives[0], 200)
    await passes(120)

    assert [name for name, _ in small.begun] == ["dump", "copy"]


@on_small_cluster()
async def test_a_frequent_job_does_not_wait(small):
    await dump_and_copy(small, dump_s=100)
    await small.job("poll", schedule="*/20 * * * *")

    await outage(small, 3 * HOUR_S + 300)
    await passes(10)

    assert {name for name, _ in small.begun} == {"dump", "poll"}


@on_small_cluster()
async def test_nothing_waits_for_a_run_that_needs_a_later_one(small):
    await small.job("export", schedule="0 10 * * *")
    await small.job("report", schedule="0 9 * * *", needs=Needs(jobs=("export",)))

    await outage(small, 3 * HOUR_S)
    await passes(30)

    assert "export" in {name for name, _ in small.begun}


@on_small_cluster(workers=8)
async def test_hundreds_of_late_commands_keep_their_order(small):
    names = [f"job{minute:03}" for minute in range(1, 301)]
    for minute, name in reversed(list(enumerate(names, 1))):
        small.script[name, "work"] = [(0.1, DONE)]
        await small.job(name, schedule=f"{minute % 60} {8 + minute // 60} * * *")

    await outage(small, 6 * HOUR_S)
    await passes(120)

    assert [name for name, _ in small.begun] == names
    assert small.most_at_work == 1


@on_small_cluster()
async def test_a_long_wait_is_named_and_is_neither_late_nor_stalled(small):
    copy = await dump_and_copy(small, dump_s=HOUR_S)

    await outage(small, 27 * HOUR_S)  # so each job also has a missed slot
    await passes(900)

    run = (await small.rows(copy))[-1]
    now_us = small.clock.now_us()
    assert (await explain_state(small.services, run, copy)).wait is Wait.START_ORDER
    assert not is_late(run, copy, now_us)
    assert await Examiner(small.store, now_us).problems(await small.store.get_job(copy.id)) == []


async def late_run(site, name, hours_ago, run_on="host=a0", **fields):
    """Queue a run that catches up a slot, and return its job."""
    slot_us = NOW - hours_ago * HOUR_S * US
    action = CommandAction(argv=(name,))
    job = await add_job(
        site.store, name, cursor=slot_us, action=action, schedule="@daily", run_on=run_on, **fields
    )
    slot = replace(unclaimed(slot_us, "queued", "worker"), trigger="catch_up")
    tomorrow_us = NOW + 24 * HOUR_S * US
    await site.store.decide("n", [decision(job, next_us=tomorrow_us, unclaimed_slots=(slot,))], NOW)
    return job


@with_agent
async def test_an_agent_starts_late_commands_in_order(site):
    site.duration_s = 100
    copy = await late_run(site, "copy", hours_ago=1)
    await late_run(site, "dump", hours_ago=2)

    await asyncio.sleep(90)
    [waiting] = await site.runs_of(copy)
    cause = await explain_state(site.services, waiting, copy)
    starts_during_dump = len(site.starts)
    await asyncio.sleep(20)

    assert cause.wait is Wait.START_ORDER
    assert starts_during_dump == 1
    assert len(site.starts) == 2


@with_agent
async def test_a_command_does_not_wait_for_another_machine(site):
    site.start_other()
    await asyncio.sleep(5)

    await late_run(site, "copy", hours_ago=1, run_on="host=a1")
    await late_run(site, "dump", hours_ago=2)
    await asyncio.sleep(10)

    assert len(site.starts) == 2


@with_agent
async def test_a_postponement_whose_reply_is_lost_still_ends(site):
    set_turns = site.store.set_turns

    async def lose_first_reply(due_times):
        await set_turns(due_times)
        site.store.set_turns = set_turns
        raise StoreUnknownOutcome("the connection was lost")

    site.store.set_turns = lose_first_reply
    site.duration_s = 100
    await late_run(site, "copy", hours_ago=1, limits=("disk",))
    await late_run(site, "dump", hours_ago=2, limits=("disk",))

    await asyncio.sleep(200)

    assert len(site.starts) == 2
