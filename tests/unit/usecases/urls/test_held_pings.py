"""External jobs during a hold, with whole nodes on virtual time.

An external job runs on another machine, and reports by *pings*: `start`, `log`, `success`, `fail`.
A hold can't stop that machine, so its pings still count, and become results at the release. A slot
without a ping by its *deadline* (the slot plus `grace_s`) normally fails. A hold excuses that.

The job from ``make`` is named `backup`. By default, it has a slot every ``SLOT_S`` seconds.
"""

import random
from itertools import pairwise, takewhile
from typing import NamedTuple, get_args, get_type_hints

import pytest

from everbell.domain.holds import ReleaseChoice
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Needs, Then
from everbell.domain.run import Run
from everbell.domain.times import US
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.ledger import hold_warnings
from everbell.usecases.ledger.release_warnings import release_doubts
from everbell.usecases.runs import runs
from support.effort import EFFORT
from support.virtual.engine_bench import passes
from support.virtual.external_jobs import SLOT_S, equip, make, ping
from support.virtual.small_cluster import on_small_cluster

pytestmark = pytest.mark.first_case_is_basic

CHOICES = get_args(ReleaseChoice)
OVERLAPS = get_args(get_type_hints(Definition)["overlap"])
DAILY = "30 0 8 * * *"
"""Its first slot comes 30 seconds after the test begins."""
CLEANUP_ON_FAILURE = (Then(job="cleanup", on="failure"),)

# The pings that a machine sends for one slot, and the slot's state if a hold lasts past all limits.
STATE_BY_PINGS = {
    (): "skipped",
    ("start",): "skipped",
    ("success",): "succeeded",
    ("fail",): "failed",
    ("start", "success"): "succeeded",
    ("start", "log", "fail"): "failed",
}


async def wait_until(small, at_us):
    await passes((at_us - small.clock.now_us()) / US)


async def states_of(small, job):
    return [row.state for row in await small.rows(job)]


def output_of(kind, slot_us):
    return f"{kind} {slot_us};"


async def report_many_slots(small, job, rng):
    """Send each series of pings for one slot, in random order; return the pings by slot."""
    # More than ten silent slots in a row share one row, which must not swallow a reported slot.
    series = [*STATE_BY_PINGS, *[()] * 11]
    rng.shuffle(series)
    pings_by_slot = {
        job.next_slot_us + index * SLOT_S * US: pings for index, pings in enumerate(series)
    }
    for slot_us, pings in pings_by_slot.items():
        await wait_until(small, slot_us + rng.choice([-3, 1]) * US)  # its clock may be ahead
        for kind in pings:
            await ping(small, job, kind, text=output_of(kind, slot_us).encode())
            await passes(2)
    await wait_until(small, max(pings_by_slot) + 22 * US)  # past the last deadline
    return pings_by_slot


@pytest.mark.parametrize("seed", range(EFFORT))
@pytest.mark.parametrize("overlap", OVERLAPS)
@pytest.mark.parametrize("choice", CHOICES)
@on_small_cluster()
async def test_each_held_slot_gets_its_own_result_at_the_release(small, choice, overlap, seed):
    cleanup = await small.job("cleanup")
    job = await make(small, overlap=overlap, then=CLEANUP_ON_FAILURE)
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    pings_by_slot = await report_many_slots(small, job, random.Random(f"{seed} {choice} {overlap}"))
    assert await small.rows(job) == []
    assert await small.rows(cleanup) == []

    await holds.release(small.services, LOCAL, hold.id, choice)
    await passes(7)

    # Each slot has the state and the output of its own pings.
    rows = await small.rows(job)
    state_of_each_slot = [row.state for row in rows for _ in range(row.count)]
    assert state_of_each_slot == [STATE_BY_PINGS[pings] for pings in pings_by_slot.values()]
    row_by_slot = {row.key.slot_us: row for row in rows}
    for slot_us, pings in pings_by_slot.items():
        if pings:
            sent = "\n".join(output_of(kind, slot_us) for kind in pings)
            assert await small.output(row_by_slot[slot_us]) == sent

    # Both failures start the follower.
    assert len(await small.rows(cleanup)) == 2

    # The results are in order, and their durations don't include the wait for the release.
    results = [row for row in rows if row.state != "skipped"]
    assert all(first.finished_us <= second.finished_us for first, second in pairwise(results))
    assert all(row.finished_us - row.started_us < 5 * US for row in results)

    # The job counts only the failures since its last success.
    last_failures = list(takewhile(lambda row: row.state == "failed", reversed(results)))
    assert (await small.store.get_job(job.id)).failures == len(last_failures)


@on_small_cluster()
async def test_a_successful_rerun_during_the_hold_resets_the_count_of_failures(small):
    job = await make(small, schedule=DAILY)
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    await passes(31)
    await ping(small, job, "fail")
    await passes(31)
    await ping(small, job, "success")
    await passes(0.5)

    await holds.release(small.services, LOCAL, hold.id, "skip")

    assert [row.state for row in await small.ended(job, 2)] == ["failed", "succeeded"]
    assert (await small.store.get_job(job.id)).failures == 0


class Ending(NamedTuple):
    """The rows after a slot's deadline, its release and its pings have all come."""

    slot: Run
    separate_runs: list[Run]
    """The runs that record pings which no slot has accepted."""
    dependent_run: Run
    """The run of a job that needs this slot."""


async def play(small, events, pings, choice, seed):
    """Hold a daily job, and let three events happen 4, 8 and 12 seconds after its slot."""
    after_s = dict(zip(events, (4, 8, 12), strict=True))
    overlap = random.Random(f"{seed} {events} {pings} {choice}").choice(OVERLAPS)
    job = await make(
        small, schedule=DAILY, grace_s=after_s["deadline"], timeout_s=10, overlap=overlap
    )
    dependent = await small.job("report", schedule=DAILY, needs=Needs(jobs=("backup",)))
    hold = await holds.add(small.services, LOCAL, "job", job.id)

    for event in events:
        await wait_until(small, job.next_slot_us + after_s[event] * US)
        if event == "release":
            await holds.release(small.services, LOCAL, hold.id, choice)
        elif event == "pings":
            for kind in pings:
                await ping(small, job, kind)
                await passes(0.1)
    await passes(13)

    slot, *separate_runs = await small.rows(job)
    [dependent_run] = await small.rows(dependent)
    return Ending(slot, separate_runs, dependent_run)


@pytest.mark.parametrize("seed", range(EFFORT))
@pytest.mark.parametrize("choice", CHOICES)
@pytest.mark.parametrize(
    ("pings", "state", "dependent_succeeds"),
    [
        (("start",), "timed_out", False),
        (("success",), "succeeded", True),
        (("fail",), "failed", False),
        (("start", "success"), "succeeded", True),
        (("start", "log", "fail"), "failed", False),
    ],
)
@pytest.mark.parametrize(
    "events",
    [
        ("pings", "deadline", "release"),
        ("pings", "release", "deadline"),
        ("deadline", "pings", "release"),
        ("release", "pings", "deadline"),
    ],
    ids="-".join,
)
@on_small_cluster()
async def test_a_slot_accepts_pings_until_both_its_deadline_and_its_hold_have_passed(
    small, events, pings, state, dependent_succeeds, choice, seed
):
    ending = await play(small, events, pings, choice, seed)

    assert ending.slot.state == state
    assert ending.separate_runs == []
    assert (ending.dependent_run.state == "succeeded") is dependent_succeeds


LATE_PINGS = [pings for pings in STATE_BY_PINGS if pings]


@pytest.mark.parametrize("seed", range(EFFORT))
@pytest.mark.parametrize("choice", CHOICES)
@pytest.mark.parametrize(
    ("events", "pings", "grace", "has_separate_run"),
    [
        (("pings", "release", "deadline"), (), "12s", False),
        (("release", "pings", "deadline"), (), "12s", False),
        (("release", "deadline", "pings"), (), "8s", False),
        *[(("release", "deadline", "pings"), pings, "8s", True) for pings in LATE_PINGS],
    ],
)
@on_small_cluster()
async def test_a_silent_slot_fails_if_its_deadline_comes_after_the_release(
    small, events, pings, grace, has_separate_run, choice, seed
):
    ending = await play(small, events, pings, choice, seed)

    assert ending.slot.state == "failed"
    assert ending.slot.error.startswith(f"no ping arrived within {grace}; if the nodes")
    assert bool(ending.separate_runs) is has_separate_run
    assert (ending.dependent_run.state == "succeeded") is ("success" in pings)


@pytest.mark.parametrize("seed", range(EFFORT))
@pytest.mark.parametrize("choice", CHOICES)
@pytest.mark.parametrize(
    ("events", "pings", "has_separate_run"),
    [
        (("pings", "deadline", "release"), (), False),
        (("deadline", "pings", "release"), (), False),
        (("deadline", "release", "pings"), (), False),
        *[(("deadline", "release", "pings"), pings, True) for pings in LATE_PINGS],
    ],
)
@on_small_cluster()
async def test_a_silent_slot_is_skipped_if_its_deadline_passes_during_the_hold(
    small, events, pings, has_separate_run, choice, seed
):
    ending = await play(small, events, pings, choice, seed)

    assert ending.slot.state == "skipped"
    assert ending.slot.reason == "held"
    assert bool(ending.separate_runs) is has_separate_run
    assert (ending.dependent_run.state == "succeeded") is ("success" in pings)


@pytest.mark.parametrize("overlap", OVERLAPS)
@pytest.mark.parametrize("choice", CHOICES)
@pytest.mark.parametrize(
    ("kind", "states"),
    [
        # The job works again, which excuses the two silent slots before the reported one.
        ("success", ["skipped", "skipped", "skipped", "succeeded"]),
        ("fail", ["skipped", "failed", "failed", "failed"]),
    ],
)
@on_small_cluster()
async def test_every_slot_with_a_deadline_after_the_hold_waits(
    small, kind, states, choice, overlap
):
    # Four slots pass during the hold, but only the deadline of the first does.
    job = await make(small, schedule="10,14,18,22 0 8 * * *", grace_s=13, overlap=overlap)
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    await wait_until(small, job.next_slot_us + 14 * US)
    assert await release_doubts(small.services, hold, choice) == []

    await holds.release(small.services, LOCAL, hold.id, choice)
    await passes(2)
    await ping(small, job, kind)
    await passes(12)

    assert await states_of(small, job) == states


@pytest.mark.parametrize("overlap", ["allow", "queue"])
@on_small_cluster()
async def test_a_job_that_works_after_a_hold_starts_no_follower_on_failure(small, overlap):
    # Two silent slots pass during the hold, and their deadlines come long after the release.
    cleanup = await small.job("cleanup")
    job = await make(small, grace_s=100, overlap=overlap, then=CLEANUP_ON_FAILURE)
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    await wait_until(small, job.next_slot_us + (SLOT_S + 2) * US)

    await holds.release(small.services, LOCAL, hold.id, "skip")
    for _ in range(4):
        await passes(SLOT_S)
        await ping(small, job, "success")
    await passes(5)

    assert await states_of(small, job) == ["skipped"] * 2 + ["succeeded"] * 4
    assert await small.rows(cleanup) == []


@pytest.mark.parametrize(("ping_s", "nearest_slot_s"), [(10, 0), (20, 30)])
@on_small_cluster()
async def test_a_ping_between_two_slots_counts_for_the_nearer_one(small, ping_s, nearest_slot_s):
    job = await make(small, grace_s=5)
    first_slot_us = job.next_slot_us
    await holds.add(small.services, LOCAL, "job", job.id)
    await wait_until(small, first_slot_us + ping_s * US)

    run_key = await ping(small, job, "success")

    assert run_key.slot_us == first_slot_us + nearest_slot_s * US


@pytest.mark.parametrize("has_separate_run", [False, True])
@on_small_cluster()
async def test_the_retry_of_a_skipped_slot_waits_for_a_new_ping(small, has_separate_run):
    job = await make(small, schedule=DAILY, grace_s=8)
    dependent = await small.job("report", schedule=DAILY, needs=Needs(jobs=("backup",), wait_s=10))
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    await passes(42)  # past the slot's deadline, and past the wait of the dependent job
    await holds.release(small.services, LOCAL, hold.id, "once")
    [skipped] = await small.ended(job)
    if has_separate_run:
        await ping(small, job, "fail")  # too late for the slot; the retry must not take it either

    await runs.retry_downstream(small.services, LOCAL, skipped.id)
    await passes(4)
    await ping(small, job, "success")

    assert [row.state for row in await small.ended(dependent, 2)] == ["failed", "succeeded"]


@pytest.mark.parametrize("choice", CHOICES)
@pytest.mark.parametrize(
    ("hold_ends_after_slot_s", "state", "is_named"),
    [(-5, "failed", False), (5, "failed", False), (10, "skipped", True), (15, "skipped", True)],
)
@on_small_cluster()
async def test_a_new_hold_names_the_job_if_it_will_hide_a_missing_ping(
    small, hold_ends_after_slot_s, state, is_named, choice
):
    job = await make(small, schedule=DAILY, grace_s=10)
    end = holds.End(job.next_slot_us + hold_ends_after_slot_s * US, choice)
    hold = await holds.add(small.services, LOCAL, "all", end=end)

    warnings = str(await hold_warnings.of_new_holds(small.services, LOCAL, [hold]))
    await passes(50)

    assert await states_of(small, job) == [state]
    assert ("`backup` (" in warnings) is is_named
    assert "--then" not in warnings  # no choice at the release could run an external job


@on_small_cluster()
async def test_an_unplanned_start_that_times_out_during_a_hold_is_skipped(small):
    job = await make(small, schedule=None)
    hold = await holds.add(small.services, LOCAL, "all")
    await passes(1)
    await ping(small, job, "start")
    await passes(60)

    await holds.release(small.services, LOCAL, hold.id, "skip")

    [run] = await small.ended(job)
    assert run.state == "skipped"
    assert run.reason == "held"


@on_small_cluster()
async def test_a_failure_that_is_reported_while_no_node_runs_is_not_recorded_as_missed(small):
    job = await make(small)
    small.cluster.crash(small.cluster.lives[0], "test")
    await passes(SLOT_S + 1)
    await ping(small, job, "fail")  # the first slot
    await passes(2 * SLOT_S)
    await ping(small, job, "success")  # the third slot

    equip(small.boot())

    rows = await small.ended(job, 3, seconds=20)
    assert [row.state for row in rows] == ["failed", "missed", "succeeded"]


@on_small_cluster()
async def test_slots_that_still_await_their_pings_delay_no_reported_result(small):
    # Ten silent slots have their deadlines in an hour. The eleventh fails.
    job = await make(small, grace_s=3600.0)
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    await wait_until(small, job.next_slot_us + (10 * SLOT_S + 1) * US)
    await ping(small, job, "fail")

    await holds.release(small.services, LOCAL, hold.id, "skip")
    await passes(5)

    assert (await states_of(small, job)).count("failed") == 1


@on_small_cluster()
async def test_a_success_before_the_hold_does_not_excuse_a_silent_slot(small):
    job = await make(small, schedule="10,20 0 8 * * *", grace_s=8)
    await wait_until(small, job.next_slot_us + US)
    await ping(small, job, "success")
    await passes(3)
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    await wait_until(small, job.next_slot_us + 13 * US)  # the second slot's deadline is 5 s away

    await holds.release(small.services, LOCAL, hold.id, "each")
    await passes(10)

    assert await states_of(small, job) == ["succeeded", "failed"]
