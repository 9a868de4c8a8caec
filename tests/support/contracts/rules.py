"""SQL statements must follow the same rules as the functions of ``everbell.domain``."""

from __future__ import annotations

from itertools import product

import pytest
from msgspec.structs import replace

from everbell.domain.job import NotifyAction
from everbell.domain.ledger.rewind import AHEAD_US
from everbell.domain.run import TRANSITIONS, RunKey, Trigger
from everbell.domain.runs.run_rules import Failures, after_end, may_plan, may_start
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
from support.memory_store.rules import never_starts, waits_for_wrong_time

PARK_AFTER = 2


class RulesContract:
    """Tests every combination of the inputs of a rule through the store's methods."""

    async def test_due_jobs_and_runs_that_start(self, store: Store) -> None:
        cases = list(product((True, False), ("", "failed"), ("", "damaged"), (False, True)))
        names = [f"job {number}" for number in range(len(cases))]
        jobs = await add_jobs(store, *(new_job(name, overlap="allow") for name in names))
        for job in jobs:
            triggers: tuple[Trigger, ...] = ("manual", "chain")
            for trigger, attempt in product(triggers, (1, 2)):
                new = new_run(job, f"{trigger}{attempt}", trigger=trigger)
                run = await store.enqueue(new, NOW)
                if attempt == 2:
                    [run] = await store.take_queued("n1", NOW, 1, [run.key])
                    await store.recover([Verdict(run=run, state="queued", reason="dead")], NOW)
        waiting = await store.list_runs(RunFilter(states=("queued",)), 999)
        assert len(waiting) == 4 * len(jobs)
        held, changed = set[int](), {}
        for job, (enabled, parked, quarantined, is_held) in zip(jobs, cases, strict=True):
            wanted = replace(job, enabled=enabled, parked=parked, quarantined=quarantined)
            changed[job.id] = await store.change_job(wanted, job.version, NOW)
            if is_held:
                await store.add_hold(hold("job", job.id))
                held.add(job.id)
        plannable = [it.id for it in changed.values() if may_plan(it, held=it.id in held)]
        assert [due.id for due in await store.due(NOW, 99)] == plannable
        starting, skipped = set[RunKey](), set[RunKey]()
        for run in waiting:
            job = changed[run.key.job_id]
            if never_starts(run, job):
                skipped.add(run.key)
            elif may_start(run, job, await store.list_holds()):
                starting.add(run.key)
        assert {run.key for run in await store.list_runs(RunFilter(states=("skipped",)), 999)} == (
            skipped
        )
        assert {run.key for run in await store.take_queued("n1", NOW, 999)} == starting

    async def test_a_queued_retry_only_waits_for_a_hold_that_pauses_retries(self, store):
        job = await add_job(store, overlap="allow")
        targets = {"all": 0, "project": job.project_id, "job": job.id}
        for scope, pauses in product(targets, (True, False)):
            run = await store.enqueue(new_run(job, f"{scope}{pauses:d}"), NOW)
            [run] = await store.take_queued("n1", NOW, 1, [run.key])
            again = end(run, state="failed", next_due_us=NOW)
            [answer] = await store.finish([again], NOW)
            await store.hand_back([answer.run], NOW)
            held = await store.add_hold(replace(hold(scope, targets[scope]), pause_retries=pauses))
            assert may_start(answer.run, job, [held]) != pauses
            taken = await store.take_queued("n1", NOW, 9)
            assert [it.key for it in taken] == ([] if pauses else [run.key])
            await store.release(held.id, "skip", NOW)
            await store.take_queued("n1", NOW, 9)

    async def test_which_jobs_a_hold_covers(self, store: Store) -> None:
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
        holds = [
            hold(),
            hold("project", 1),
            *(hold("job", it.id) for it in (original, copy, alert)),
        ]
        for number, wanted in enumerate(holds):
            held = await store.add_hold(wanted)
            keys = [(await store.enqueue(new_run(job, f"m{number}"), NOW)).key for job in jobs]
            taken = await store.take_queued("n1", NOW, 99, keys)
            free = {job.id for job in jobs if not held.covers(job)}
            assert {run.key.job_id for run in taken} == free, wanted
            await store.release(held.id, "skip", NOW)
            taken += await store.take_queued("n1", NOW, 99)
            await store.finish([end(run) for run in taken], NOW)

    async def test_runs_that_wait_for_a_wrong_time(self, store: Store) -> None:
        times = (NOW + AHEAD_US, NOW + AHEAD_US + 1)
        later_us = NOW + 60 * SEC
        cases = list(product(("", "m1", "i1"), times, times, (None, *times), (False, True)))
        ends: dict[RunKey, int] = {}
        for number, (name, slot_us, due_us, ended_us, is_queued) in enumerate(cases):
            job = await add_job(store, f"job {number}", cursor=slot_us)
            if name:
                key = RunKey(slot_us, job.id, name)
                await store.enqueue(replace(new_run(job, due=due_us), key=key), later_us)
                [run] = await store.take_queued("n1", later_us, 1, [key])
            else:
                run = await claimed(store, job, now_us=later_us)
            if ended_us is not None:
                failure = end(run, state="failed", finished_us=ended_us, next_due_us=due_us)
                await store.finish([failure], later_us)
            if is_queued:
                await store.hand_back([await store.get_run(run.key)], later_us)
            ends[run.key] = ended_us or 0
        expected = {
            run.key: NOW if waits_for_wrong_time(run, ends[run.key], NOW) else run.due_us
            for run in await store.list_runs(RunFilter(), 999)
        }
        assert len(expected) == len(cases)
        assert set(expected.values()) == {NOW, *times}
        await store.rewind([], NOW)
        assert {run.key: run.due_us for run in await store.list_runs(RunFilter(), 999)} == expected

    @pytest.mark.parametrize("started", [True, False])
    async def test_failures_are_counted_and_jobs_parked(self, store: Store, started: bool) -> None:
        how: tuple[Failures, ...] = ("reset", "count", "keep")
        cases = list(product(how, repeat=3))
        names = [f"job {number}" for number in range(len(cases))]
        jobs = await add_jobs(store, *(new_job(name, overlap="allow") for name in names))
        ends = []
        for job, case in zip(jobs, cases, strict=True):
            for number, failures in enumerate(case):
                run = await store.enqueue(new_run(job, f"m{number}"), NOW)
                [run] = await store.take_queued("n1", NOW, 1, [run.key])
                began = {} if started else {"started_us": None}
                ends.append(end(run, failures=failures, park_after=PARK_AFTER, **began))
        assert {it.outcome for it in await store.finish(ends, NOW)} == {"stored"}
        for job, case in zip(jobs, cases, strict=True):
            expected = (0, "")
            for one in case:
                expected = after_end(*expected, one, PARK_AFTER)
            found = await store.get_job(job.id)
            failures, parked = expected
            assert found.failures == failures, case
            assert found.parked == parked, case

    async def test_a_run_that_has_ended_stays_as_it_is(self, store: Store) -> None:
        """The table of transitions has none from a final state."""
        [job] = await add_jobs(store, new_job("a", overlap="allow"))
        for state in ("succeeded", "failed", "timed_out", "cancelled", "skipped"):
            assert state not in TRANSITIONS
            run = await store.enqueue(new_run(job, state), NOW)
            [run] = await store.take_queued("n1", NOW, 1, [run.key])
            await store.finish([end(run, state=state)], NOW)
            ended = await store.get_run(run.key)
            assert ended.state == state
            again = await store.finish([end(run, state="lost")], NOW)
            assert [it.outcome for it in again] == ["stale"]
            assert await store.hand_back([run], NOW) == []
            verdict = Verdict(run=run, state="queued", reason="dead")
            assert await store.recover([verdict], NOW) == 0
            assert await store.request_cancel(run.key, NOW) == ended
