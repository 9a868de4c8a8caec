"""Late commands start in the order of their slots. The cluster starts at 08:00."""

import asyncio

import pytest
from msgspec.structs import replace

from everbell.core.health.health import Examiner
from everbell.domain.alerts.alerts import is_late
from everbell.domain.errors import StoreUnknownOutcome
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.policies import Misfire, Needs
from everbell.domain.runs.waiting import Wait
from everbell.domain.times import US
from everbell.ports.store import RunFilter
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.ledger.run_state import explain_state
from everbell.usecases.runs import runs
from everbell.usecases.work.backfill import BackfillRequest
from support.callers.backfills import backfill
from support.contracts.making import NOW, add_job, decision, unclaimed
from support.sim.agent_site import with_agent
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

HOUR_S = 3600
DAY_S = 24 * HOUR_S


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


async def delay_by_hold(small, job, seconds):
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    await passes(seconds)
    await holds.release(small.services, LOCAL, hold.id, "once")


async def backfill_days(small, job, days):
    now_us = small.clock.now_us()
    await backfill(small.services, LOCAL, job, BackfillRequest(now_us - days * DAY_S * US, now_us))


def started_names(small):
    return [name for name, _ in small.begun]


@on_small_cluster()
async def test_a_backfill_does_not_wait_for_another(small):
    small.script["reindex", "work"] = [(600, DONE)]
    reindex = await small.job("reindex", schedule="0 2 * * *")
    invoices = await small.job("invoices", schedule="0 6 * * *")

    await backfill_days(small, reindex, 20)
    await backfill_days(small, invoices, 1)
    await passes(10)

    assert "invoices" in started_names(small)


@on_small_cluster()
async def test_a_late_command_does_not_wait_for_a_backfill(small):
    small.script["reindex", "work"] = [(10, DONE)]
    reindex = await small.job("reindex", schedule="0 2 * * *")
    invoices = await small.job("invoices", schedule="1 8 * * *")
    await backfill_days(small, reindex, 20)

    await delay_by_hold(small, invoices, 74)
    await passes(5)

    assert "invoices" in started_names(small)


@on_small_cluster()
async def test_a_late_command_does_not_wait_for_the_runs_of_an_earlier_outage(small):
    small.script["export", "work"] = [(20, DONE)]
    await small.job("export", schedule="30 * * * *", misfire=Misfire(policy="all"))
    await outage(small, DAY_S)
    await passes(5)
    invoices = await small.job("invoices", schedule="1 8 * * *")

    await delay_by_hold(small, invoices, 100)
    await passes(5)

    assert "invoices" in started_names(small)


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("schedule", ["* * * * *", "1 * * * *"])
@on_small_cluster()
async def test_a_late_command_does_not_wait_for_a_worker_that_never_ends(small, schedule):
    small.script["worker", "work"] = [(10 * DAY_S, DONE)]
    await small.job("worker", schedule=schedule)
    await small.job("backup", schedule="10 9 * * *")
    await passes(HOUR_S + 9 * 60)

    await outage(small, 120)
    await passes(30)

    assert "backup" in started_names(small)


@on_small_cluster()
async def test_a_wait_ends_with_the_misfire_window(small):
    small.script["dump", "work"] = [(HOUR_S, DONE)]
    await small.job("dump", schedule="0 9 * * *")
    await small.job("reboot", schedule="0 10 * * *", misfire=Misfire(window_s=600))

    await outage(small, 2 * HOUR_S + 120)
    await passes(600)

    assert 470 < started_after_s(small, "reboot", "dump") < 485


@on_small_cluster()
async def test_held_slots_keep_their_order_beyond_the_misfire_window(small):
    small.script["dump", "work"] = [(100, DONE)]
    await small.job("copy", schedule="0 10 * * *", misfire=Misfire(window_s=60))
    await small.job("dump", schedule="0 9 * * *")
    hold = await holds.add(small.services, LOCAL, "all", None)
    await outage(small, 3 * HOUR_S)

    await holds.release(small.services, LOCAL, hold.id, "once")
    await passes(120)

    assert started_after_s(small, "copy", "dump") >= 100


@on_small_cluster()
async def test_a_dump_that_was_cut_off_keeps_its_place_through_a_long_outage(small):
    small.script["dump", "work"] = [(100, DONE)]
    await small.job("copy", schedule="15 * * * *")
    await small.job("dump", schedule="5 * * * *")
    await passes(310)

    await outage(small, 2 * HOUR_S)
    await passes(90)

    assert started_names(small) == ["dump", "dump"]


@on_small_cluster()
async def test_a_manual_retry_does_not_wait_for_a_run_that_catches_up(small):
    small.script["old", "work"] = [(HOUR_S, DONE)]
    small.script["a", "work"] = [(0, FAILED), (0, DONE)]
    small.script["b", "work"] = [(0, FAILED), (0, DONE)]
    old = await small.job("old", schedule="1 8 * * *")
    await small.job("a", schedule="20 8 * * *")
    await small.job("b", schedule="21 8 * * *")
    await delay_by_hold(small, old, 22 * 60)
    await passes(5)

    await small.retry_failed()
    await passes(10)

    assert started_names(small) == ["a", "b", "old", "a", "b"]


async def hourly_jobs(small, count, **fields):
    """Create jobs for different minutes, which catch up all their slots."""
    for minute in range(1, count + 1):
        name = f"job{minute}"
        small.script[name, "work"] = [(0.1, DONE)]
        every_slot = Misfire(policy="all")
        await small.job(name, schedule=f"{minute} * * * *", misfire=every_slot, **fields)


def started_slots_us(small):
    return [work.run.key.slot_us for work in small.given]


@pytest.mark.parametrize("overlap", ["skip", "allow"])
@on_small_cluster()
async def test_the_many_late_runs_of_several_jobs_start_oldest_first(small, overlap):
    await hourly_jobs(small, 3, overlap=overlap)

    await outage(small, 10 * HOUR_S)
    await passes(50)

    assert len(small.given) == 30
    assert started_slots_us(small) == sorted(started_slots_us(small))


@pytest.mark.deep
@pytest.mark.slow
@on_small_cluster()
async def test_thousands_of_late_runs_start_oldest_first(small):
    await hourly_jobs(small, 25)

    await outage(small, 4 * DAY_S + 26 * 60)
    await passes(900)

    assert len(small.given) == 25 * 97
    assert started_slots_us(small) == sorted(started_slots_us(small))


@on_small_cluster()
async def test_a_job_that_allows_overlap_catches_up_side_by_side_after_its_wait(small):
    small.script["dump", "work"] = [(100, DONE)]
    small.script["export", "work"] = [(100, DONE)]
    await small.job("dump", schedule="10 8 * * *")
    await small.job("export", schedule="30 * * * *", overlap="allow", misfire=Misfire(policy="all"))

    await outage(small, 20 * HOUR_S)
    await passes(105)

    assert small.at_work == 20


async def runs_read_per_start(small, count):
    """Let this many jobs catch up one slot each, and return how many rows a start has read."""
    for second in range(count):
        schedule = f"{second % 60} {second // 60} 9 * * *"
        await small.job(f"job{second}", schedule=schedule)
    read_runs = []
    command_line = small.store.command_line

    async def counted(*arguments):
        line = await command_line(*arguments)
        read_runs.extend(line)
        return line

    small.store.command_line = counted
    await outage(small, 2 * HOUR_S)
    await passes(60)
    assert len(small.begun) == count
    return len(read_runs) / count


@on_small_cluster()
async def test_a_start_does_not_read_the_whole_line(small):
    assert await runs_read_per_start(small, 300) < 20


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


@on_small_cluster()
async def test_a_run_gets_its_turn_after_the_slow_previous_run_of_its_job(small):
    small.script["dump", "work"] = [(10, DONE)]
    small.script["export", "work"] = [(10, DONE)]
    await small.job("dump", schedule="10 8 * * *")
    await small.job("export", schedule="30 * * * *", misfire=Misfire(policy="all"))

    await outage(small, 5 * HOUR_S)
    await passes(70)

    assert started_names(small) == ["dump", *["export"] * 5]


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
