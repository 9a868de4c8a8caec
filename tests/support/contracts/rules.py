"""SQL statements must follow the same rules as the functions of ``everbell.domain``.

Most tests store every combination of a rule's inputs, and compare the store's result with that of
the function. Each failure names its case. Rules that the product has only in SQL are compared with
``support.contracts.sql_rules``.
"""

from itertools import product
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.ledger.rewind import AHEAD_US
from everbell.domain.run import RunKey
from everbell.domain.runs.run_rules import after_end, may_plan, may_start
from everbell.domain.runs.states import TRANSITIONS
from everbell.ports.store import RunFilter, Store, Verdict
from support.contracts.making import (
    NOW,
    SEC,
    add_job,
    add_jobs,
    claimed,
    end,
    hold,
    new_job,
    new_run,
    project,
)
from support.contracts.sql_rules import never_starts, waits_for_wrong_time

PARK_AFTER = 2
NO_LIMIT = 999
PLAUSIBLE = NOW + AHEAD_US
"""The latest time that a correct clock can have stored."""
AHEAD = PLAUSIBLE + 1
SCHEDULED, MANUAL, MOVED = "", "m1", "i1"
"""Trigger ids: of a slot, of a manual run, and of a run that a person has moved to a time."""


async def claim_new_run(store, job, name, trigger="manual"):
    queued = await store.enqueue(new_run(job, name, trigger=trigger), NOW)
    [run] = await store.take_queued("n1", NOW, 1, [queued.key])
    return run


async def queue_retry(store, job, name):
    """Return a run that has failed once, and waits in the queue for its next attempt."""
    run = await claim_new_run(store, job, name)
    [result] = await store.finish([end(run, state="failed", next_due_us=NOW)], NOW)
    await store.hand_back([result.run], NOW)
    return result.run


async def queue_four_kinds_of_run(store, job):
    """Queue a manual and a chained run, and one of each that was recovered from a dead node."""
    for trigger in ("manual", "chain"):
        await store.enqueue(new_run(job, trigger, trigger=trigger), NOW)
        orphan = await claim_new_run(store, job, f"{trigger}-recovered", trigger)
        await store.recover([Verdict(run=orphan, state="queued", reason="dead")], NOW)


async def stop_as_named(store, job):
    """Put a job into the states that its name lists, such as "disabled+held"."""
    stopped = replace(
        job,
        enabled="disabled" not in job.name,
        parked="failed" if "parked" in job.name else "",
        quarantined="damaged" if "quarantined" in job.name else "",
    )
    stored = await store.change_job(stopped, job.version, NOW)
    if "held" in job.name:
        await store.add_hold(hold("job", job.id))
    return stored


def by_job(runs, jobs_by_id):
    """Return the trigger ids of runs, by the name of their job."""
    found = {}
    for run in runs:
        found.setdefault(jobs_by_id[run.key.job_id].name, set()).add(run.key.trigger_id)
    return found


class WaitingRun(NamedTuple):
    """A run that waits on a node or in the queue; with ``failed_us``, it waits for its retry."""

    trigger_id: str
    slot_us: int
    due_us: int
    failed_us: int | None = None
    is_queued: bool = False


async def add_waiting_run(store, job_name, case):
    """Store a run, with its own job, while the clock is a minute ahead; return its key."""
    clock_us = NOW + 60 * SEC
    job = await add_job(store, job_name, cursor=case.slot_us)
    if case.trigger_id == SCHEDULED:
        run = await claimed(store, job, now_us=clock_us)
    else:
        key = RunKey(case.slot_us, job.id, case.trigger_id)
        await store.enqueue(replace(new_run(job, due=case.due_us), key=key), clock_us)
        [run] = await store.take_queued("n1", clock_us, 1, [key])
    if case.failed_us is not None:
        failure = end(run, state="failed", finished_us=case.failed_us, next_due_us=case.due_us)
        await store.finish([failure], clock_us)
    if case.is_queued:
        await store.hand_back([await store.get_run(run.key)], clock_us)
    return run.key


class RulesContract:
    async def test_stopped_jobs_get_no_slots_and_start_only_some_runs(self, store: Store) -> None:
        # Each of 16 jobs is named after a combination of states, and has four queued runs.
        states = product(("", "disabled"), ("", "parked"), ("", "quarantined"), ("", "held"))
        names = ["+".join(filter(None, words)) or "normal" for words in states]
        added = await add_jobs(store, *(new_job(name, overlap="allow") for name in names))
        for job in added:
            await queue_four_kinds_of_run(store, job)
        queued = await store.list_runs(RunFilter(states=("queued",)), NO_LIMIT)
        assert len(queued) == 16 * 4

        jobs = {job.id: await stop_as_named(store, job) for job in added}

        # Only the normal job is due.
        due = [jobs[job.id].name for job in await store.due(NOW, NO_LIMIT)]
        plannable = [job.name for job in jobs.values() if may_plan(job, held="held" in job.name)]
        assert due == ["normal"]
        assert due == plannable

        # Disabling a job has skipped the first attempt of its chained run, and nothing else.
        skipped = by_job(await store.list_runs(RunFilter(states=("skipped",)), NO_LIMIT), jobs)
        hopeless = [run for run in queued if never_starts(run, jobs[run.key.job_id])]
        assert skipped == {name: {"chain"} for name in names if "disabled" in name}
        assert skipped == by_job(hopeless, jobs)

        # Held and quarantined jobs start nothing. Other stopped jobs start no new chained run.
        holds = await store.list_holds()
        allowed = [run for run in queued if may_start(run, jobs[run.key.job_id], holds)]
        started = by_job(await store.take_queued("n1", NOW, NO_LIMIT), jobs)
        assert started == {
            "normal": {"manual", "manual-recovered", "chain-recovered", "chain"},
            "disabled": {"manual", "manual-recovered", "chain-recovered"},
            "parked": {"manual", "manual-recovered", "chain-recovered"},
            "disabled+parked": {"manual", "manual-recovered", "chain-recovered"},
        }
        assert started == by_job(allowed, jobs)

    async def test_a_queued_retry_only_waits_for_a_hold_that_pauses_retries(self, store):
        job = await add_job(store, overlap="allow")

        for scope, target_id in (("all", 0), ("project", job.project_id), ("job", job.id)):
            # Under a hold that pauses retries, a retry waits.
            retry = await queue_retry(store, job, f"{scope}-paused")
            pausing = await store.add_hold(replace(hold(scope, target_id), pause_retries=True))
            assert not may_start(retry, job, [pausing]), scope
            assert await store.take_queued("n1", NOW, NO_LIMIT) == [], scope
            await store.release(pausing.id, "skip", NOW)
            await store.take_queued("n1", NOW, NO_LIMIT)  # empties the queue

            # Under an ordinary hold, a retry starts.
            retry = await queue_retry(store, job, f"{scope}-free")
            ordinary = await store.add_hold(hold(scope, target_id))
            assert may_start(retry, job, [ordinary]), scope
            taken = [run.key for run in await store.take_queued("n1", NOW, NO_LIMIT)]
            assert taken == [retry.key], scope
            await store.release(ordinary.id, "skip", NOW)

    async def test_a_hold_covers_copies_of_its_job_and_alerts_only_by_name(self, store):
        original, _ = await add_jobs(store, new_job("original"), new_job("other"))
        elsewhere = await store.add_project(project("elsewhere"))
        copy, alert, _ = await add_jobs(
            store,
            replace(new_job("original@web1"), copy_of=original.id),
            new_job("alert", cursor=None, action=NotifyAction(to=("ops@example.com",))),
            new_job("far", elsewhere.id),
        )
        jobs = await store.get_jobs([1, 2, 3, 4, 5])
        assert len(jobs) == 5
        holds_and_free_jobs = [
            (hold("all"), {"alert"}),
            (hold("project", original.project_id), {"alert", "far"}),
            (hold("job", original.id), {"other", "alert", "far"}),
            (hold("job", copy.id), {"original", "other", "alert", "far"}),
            (hold("job", alert.id), {"original", "original@web1", "other", "far"}),
        ]

        for number, (new_hold, free) in enumerate(holds_and_free_jobs):
            held = await store.add_hold(new_hold)
            keys = [(await store.enqueue(new_run(job, f"m{number}"), NOW)).key for job in jobs]

            taken = await store.take_queued("n1", NOW, NO_LIMIT, keys)

            started = by_job(taken, {job.id: job for job in jobs})
            not_covered = {job.name for job in jobs if not held.covers(job)}
            assert started.keys() == free, new_hold
            assert not_covered == free, new_hold

            # End the hold and all runs before the next case.
            await store.release(held.id, "skip", NOW)
            taken += await store.take_queued("n1", NOW, NO_LIMIT)
            await store.finish([end(run) for run in taken], NOW)

    async def test_a_rewind_makes_runs_due_whose_time_came_from_a_wrong_clock(self, store):
        times = (PLAUSIBLE, AHEAD)
        fields = product((SCHEDULED, MANUAL, MOVED), times, times, (None, *times), (False, True))
        cases = [WaitingRun(*values) for values in fields]
        case_of = {}
        for number, case in enumerate(cases):
            case_of[await add_waiting_run(store, f"job {number}", case)] = case
        expected = {}
        for run in await store.list_runs(RunFilter(), NO_LIMIT):
            case = case_of[run.key]
            is_wrong = waits_for_wrong_time(run, case.failed_us or 0, NOW)
            expected[case] = NOW if is_wrong else run.due_us
        assert len(expected) == len(cases)
        assert set(expected.values()) == {NOW, PLAUSIBLE, AHEAD}

        await store.rewind([], NOW)

        runs = await store.list_runs(RunFilter(), NO_LIMIT)
        due = {case_of[run.key]: run.due_us for run in runs}
        assert due == expected
        # For example, a manual run that is ahead becomes due, but a moved run keeps its time.
        assert due[WaitingRun(MANUAL, slot_us=AHEAD, due_us=AHEAD)] == NOW
        assert due[WaitingRun(MOVED, slot_us=AHEAD, due_us=AHEAD)] == AHEAD

    @pytest.mark.parametrize("started_us", [NOW + 1, None], ids=["with a start", "without a start"])
    async def test_failures_are_counted_and_jobs_parked(self, store, started_us):
        # Each job gets three results, which reset, increase or keep its number of failures.
        cases = list(product(("reset", "count", "keep"), repeat=3))
        jobs = await add_jobs(store, *(new_job("+".join(case), overlap="allow") for case in cases))
        ends = []
        for job, case in zip(jobs, cases, strict=True):
            for number, effect in enumerate(case):
                run = await claim_new_run(store, job, f"m{number}")
                ends.append(end(run, failures=effect, park_after=PARK_AFTER, started_us=started_us))

        outcomes = {result.outcome for result in await store.finish(ends, NOW)}

        assert outcomes == {"stored"}
        for job, case in zip(jobs, cases, strict=True):
            failures, parked = 0, ""
            for effect in case:
                failures, parked = after_end(failures, parked, effect, PARK_AFTER)
            stored = await store.get_job(job.id)
            assert stored.failures == failures, case
            assert stored.parked == parked, case

    async def test_a_run_that_has_ended_stays_as_it_is(self, store: Store) -> None:
        job = await add_job(store, "a", overlap="allow")

        for state in ("succeeded", "failed", "timed_out", "cancelled", "skipped"):
            assert state not in TRANSITIONS
            run = await claim_new_run(store, job, state)
            await store.finish([end(run, state=state)], NOW)
            ended = await store.get_run(run.key)
            assert ended.state == state

            # A second result, a return to the queue, a recovery and a cancellation change nothing.
            [second_result] = await store.finish([end(run, state="lost")], NOW)
            assert second_result.outcome == "stale", state
            assert await store.hand_back([run], NOW) == [], state
            verdict = Verdict(run=run, state="queued", reason="dead")
            assert await store.recover([verdict], NOW) == 0, state
            assert await store.request_cancel(run.key, NOW) == ended
