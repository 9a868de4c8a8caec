"""Calls that are merged into bulk operations have the answers and effects of single calls."""

import asyncio
import random
from itertools import product

import pytest
from msgspec.structs import replace

from everbell.core.batching import batching
from everbell.core.batching.store import RUNS_OF_JOB_MAX
from everbell.domain.alerts.alert_state import alert_state_scope
from everbell.domain.errors import NotFoundError
from everbell.domain.run import UNFINISHED, RunKey
from everbell.ports.bulk import AttemptKey
from everbell.ports.health import PendingReport, Trouble
from everbell.ports.store import RunFilter
from support.contracts.history import chunk
from support.contracts.making import (
    NOW,
    SEC,
    add_job,
    claimed,
    decision,
    end,
    hold,
    new_run,
    unclaimed,
)

KEYS = ("", "7", "é'\"")
VALUES = (b"", b"\x00\xff", b"text")


async def assert_same_answers(store, call, cases):
    """Check that ``call(store, case)`` answers the same if all cases are merged."""
    merging = batching(store)
    cases = list(cases)
    merged = await asyncio.gather(*(call(merging, case) for case in cases))
    assert merged == [await call(store, case) for case in cases]
    assert any(merged)


async def jobs_with_runs(store):
    """Return a job with runs in several states, one with many runs, and one without any."""
    mixed = await add_job(store, "mixed")
    for state in ("succeeded", "failed", "succeeded"):
        await store.finish([end(await claimed(store, mixed), state=state)], NOW)
    await claimed(store, mixed)
    await store.enqueue(replace(new_run(mixed), input="{}"), NOW)
    many = await add_job(store, "many")
    unclaimed_slots = tuple(
        unclaimed(NOW + slot * SEC, "skipped") for slot in range(RUNS_OF_JOB_MAX + 2)
    )
    await store.decide(
        "n1", [decision(many, unclaimed_slots=unclaimed_slots, next_us=NOW + 99 * SEC)], NOW
    )
    return [mixed, many, await add_job(store, "none")]


async def failed_attempts(store, job, count):
    """Return a new run of the job, whose attempts have failed so often. Its node has the retry."""
    run = await claimed(store, job)
    for _ in range(count):
        [finished] = await store.finish([end(run, state="failed", next_due_us=NOW + SEC)], NOW)
        run = finished.run
    return run


class BulkContract:
    """``BulkStore``, as ``core.batching`` uses it."""

    @pytest.mark.parametrize("first_slots", [[None], [NOW + SEC], [NOW + SEC, NOW]])
    async def test_lists_of_runs(self, store, first_slots):
        jobs = await jobs_with_runs(store)
        filters = [
            RunFilter(),
            RunFilter(states=("succeeded", "failed"), future=False, now_us=NOW),
            RunFilter(states=UNFINISHED, to_us=NOW + 999 * SEC),
            RunFilter().only_with_permit(),
            RunFilter().only_waiting(NOW),
        ]
        cases = [
            (replace(where, job_id=job.id, from_us=from_us), limit)
            for where, job, from_us, limit in product(filters, jobs, first_slots, (1, 2, 100))
        ]

        await assert_same_answers(store, lambda asked, case: asked.list_runs(*case), cases)

    async def test_runs_and_jobs_by_key(self, store):
        jobs = await jobs_with_runs(store)
        keys = [run.key for run in await store.list_runs(RunFilter(job_id=jobs[0].id), 10)] * 2
        ids = [[3, 1], [1], [99], []]
        names = [[(1, "many")], [(1, "none"), (1, "many")], [(2, "many")]]
        slots = [[(1, NOW), (2, NOW)], [(3, NOW)], [(1, NOW)]]

        await assert_same_answers(store, lambda asked, key: asked.get_run(key), keys)
        await assert_same_answers(store, lambda asked, key: asked.read_input(key), keys)
        await assert_same_answers(store, lambda asked, case: asked.get_jobs(case), ids)
        await assert_same_answers(store, lambda asked, case: asked.named_jobs(case), names)
        await assert_same_answers(store, lambda asked, case: asked.slot_runs(case), slots)
        with pytest.raises(NotFoundError):
            await batching(store).get_run(RunKey(NOW, 99))

    async def test_attempts_of_runs_are_in_order(self, store):
        job = await add_job(store)
        retried = await failed_attempts(store, job, 2)
        fresh = await claimed(store, job)
        keys = [retried.key, fresh.key, retried.key, RunKey(NOW, 99)]

        by_run = await store.attempts_of_runs(keys)

        assert list(by_run) == [retried.key]
        assert [attempt.attempt for attempt in by_run[retried.key]] == [1, 2]

    async def test_merged_attempts(self, store):
        job = await add_job(store)
        keys = [(await failed_attempts(store, job, count)).key for count in (2, 0, 1)]

        await assert_same_answers(store, lambda asked, key: asked.attempts(key), keys * 2)

    async def test_merged_last_releases(self, store):
        released = await add_job(store, "released")
        other = await add_job(store, "other")
        stored = await store.add_hold(hold("job", released.id))
        await store.release(stored.id, "skip", NOW + SEC)
        cases = product((released.id, other.id, released.id), (NOW, NOW + SEC))

        await assert_same_answers(store, lambda asked, case: asked.last_release_us(*case), cases)

    async def test_runs_with_a_permit_are_the_active_ones_and_queued_retries(self, store):
        job = await add_job(store)
        idle = await add_job(store, "idle")
        retry = await failed_attempts(store, job, 1)
        await store.hand_back([retry], NOW)
        active = await claimed(store, job)
        await store.finish([end(await claimed(store, job))], NOW)
        await store.enqueue(new_run(job), NOW)
        where = RunFilter().only_with_permit()

        runs = await store.runs_of_jobs({job.id: None, idle.id: None}, where, 10)

        assert [run.key for run in runs[job.id]] == [active.key, retry.key]
        assert [run.state for run in runs[job.id]] == ["claimed", "queued"]
        assert runs[idle.id] == []

    async def test_recalled_values(self, store):
        for scope, number in product("ab", range(3)):
            await store.remember(scope, KEYS[number], VALUES[number], NOW + number)

        def recall(asked, case):
            scopes, since_us, key = case
            return asked.recall(scopes, since_us, key=key)

        cases = product((["a"], ["b", "a"], ["c"]), (NOW + 2, NOW + 1), (None, *KEYS))
        await assert_same_answers(store, recall, cases)

    @pytest.mark.parametrize("seed", range(3))
    async def test_writes_of_the_same_keys_happen_in_order(self, store, seed):
        def rounds(asked, scope):
            pick = random.Random(seed).choice
            for now_us in (NOW, NOW + 1):
                yield [asked.remember(scope, pick(KEYS), pick(VALUES), now_us) for _ in range(3)]
                yield [
                    asked.revise(scope, pick(KEYS), now_us, old=pick(VALUES), new=pick(VALUES))
                    for _ in range(12)
                ]

        merged = [await asyncio.gather(*calls) for calls in rounds(batching(store), "merged")]
        single = [[await call for call in calls] for calls in rounds(store, "single")]

        assert merged == single
        for since_us in (NOW, NOW + 1):
            entries = await store.recall(["single"], since_us)
            expected = [("merged", key, value) for _, key, value in entries]
            assert await store.recall(["merged"], since_us) == expected

    async def test_of_several_nodes_one_stores_each_value(self, store):
        nodes = {name: batching(store) for name in (b"a", b"b", b"c")}
        writes = list(product(nodes, map(str, range(50))))

        answers = await asyncio.gather(
            *(nodes[name].remember("race", key, name, NOW) for name, key in writes)
        )

        winners = {key: name for _, key, name in await store.recall(["race"])}
        assert answers == [None if winners[key] == name else winners[key] for name, key in writes]

    async def test_the_last_report_about_a_job_stays(self, store):
        alert = await add_job(store, "alert")
        job = await add_job(store)
        first = PendingReport(alert.id, job.id, "failure", NOW, 1, NOW)
        last = replace(first, event="parked")

        await store.add_report(first, last, replace(first, job_id=99))

        assert await store.pending_reports(alert.id, 10) == [last]

    async def test_jobs_with_failures_or_incidents_are_found(self, store):
        healthy, failing, reported = [await add_job(store, name) for name in "abc"]
        await store.change_job(replace(failing, failures=1), 1, NOW)
        await store.remember(alert_state_scope(reported.id), "9", b"\xff", NOW)

        found = await store.jobs_with_failures_or_spells([healthy.id, failing.id, reported.id, 99])

        assert found == {failing.id: Trouble(1, {}), reported.id: Trouble(0, {"9": b"\xff"})}

    async def test_versions_of_several_jobs(self, store):
        plain = await add_job(store, "plain")
        edited = await add_job(store, "edited")
        await store.change_job(replace(edited, enabled=False), 1, NOW + 1)
        ids = [edited.id, plain.id, 999]

        versions = await store.versions_of_jobs(ids)

        assert [len(versions[job_id]) for job_id in ids] == [2, 1, 0]
        assert versions == {job_id: await store.job_versions(job_id) for job_id in ids}

    async def test_merged_ends_of_output(self, store):
        job = await add_job(store)
        long, retried, silent = [(await claimed(store, job)).key for _ in range(3)]
        await store.append_output(
            [
                chunk(long, 0, b"abcd"),
                chunk(long, 4, b"\x00\xff"),
                chunk(long, 10, "é".encode()),  # after bytes that were dropped
                chunk(retried, 0, b"first"),
                chunk(retried, 0, b"second", attempt=2),
            ]
        )

        def read_end(store, case):
            key, attempt, size = case
            return store.read_output(key, attempt, -size, size)

        cases = product((long, retried, silent), (1, 2), (1, 2, 4, 7, 9, 99))
        await assert_same_answers(store, read_end, cases)

    async def test_outputs_are_read_up_to_their_measured_sizes(self, store):
        job = await add_job(store)
        retried, silent = [(await claimed(store, job)).key for _ in range(2)]
        await store.append_output(
            [
                chunk(retried, 10, "é".encode()),  # after bytes that were dropped
                chunk(retried, 0, b"\x00\xff"),
                chunk(retried, 0, b"second", attempt=2),
            ]
        )
        attempts = [AttemptKey(retried, 2), AttemptKey(silent, 1), AttemptKey(retried, 1)]

        sizes = await store.output_sizes(attempts)
        await store.append_output([chunk(retried, 6, b"later", attempt=2)])
        outputs = await store.read_outputs(dict(zip(attempts, sizes, strict=True)))

        assert sizes == [6, 0, 12]
        assert outputs == [b"second", b"", b"\x00\xff\xc3\xa9"]

    @pytest.mark.parametrize("is_first_stale", [False, True])
    async def test_results_queue_a_shared_message_once(self, store, is_first_stale):
        alert, *jobs = [await add_job(store, name) for name in "abcd"]
        runs = [one.runs[0] for one in await store.decide("n1", list(map(decision, jobs)), NOW)]
        if is_first_stale:
            runs[0] = replace(runs[0], token=999)
        message = new_run(alert, trigger="chain")

        await store.finish([end(run, then=(replace(message, parent=run.id),)) for run in runs], NOW)

        [queued] = await store.list_runs(RunFilter(job_id=alert.id), 10)
        assert queued.parent == runs[1 if is_first_stale else 0].id
