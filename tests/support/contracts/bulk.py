"""Calls that are merged into bulk operations have the answers and effects of single calls.

``batching(store)`` merges concurrent calls. Most tests make the same calls merged and one by one,
and the single calls are the reference. ``claimed`` starts the run of a job's next slot. A store
``remember``s a value under a scope and a key, where the first write wins, and ``recall``s it.
"""

import asyncio
import random
from functools import partial
from itertools import accumulate, product
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from everbell.core.batching import batching
from everbell.core.batching.store import RUNS_OF_JOB_MAX
from everbell.domain.alerts.alert_state import alert_state_scope
from everbell.domain.errors import NotFoundError
from everbell.domain.run import RunKey
from everbell.domain.runs.states import UNFINISHED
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
UNKNOWN_ID = 99
UNKNOWN_RUN = RunKey(NOW, UNKNOWN_ID)


class Call(NamedTuple):
    """A call of a store's method."""

    method: str
    args: tuple
    kwargs: dict

    def on(self, store):
        return getattr(store, self.method)(*self.args, **self.kwargs)


def call(method, *args, **kwargs):
    return Call(method, args, kwargs)


async def assert_same_answers(store, calls):
    """Check that each call has the same answer merged as alone. A failure names the call."""
    merging = batching(store)
    merged_answers = await asyncio.gather(*(one.on(merging) for one in calls))

    for one, merged_answer in zip(calls, merged_answers, strict=True):
        assert merged_answer == await one.on(store), one
    assert any(merged_answers), "all answers are empty, so the calls prove nothing"


async def jobs_with_runs(store):
    """Return a job with runs in several states, one with many runs, and one without any."""
    mixed = await add_job(store, "mixed")
    for state in ("succeeded", "failed", "succeeded"):
        await store.finish([end(await claimed(store, mixed), state=state)], NOW)
    await claimed(store, mixed)
    await store.enqueue(replace(new_run(mixed), input="{}"), NOW)

    many = await add_job(store, "many")
    skipped = tuple(unclaimed(NOW + slot * SEC, "skipped") for slot in range(RUNS_OF_JOB_MAX + 2))
    await store.decide("n1", [decision(many, unclaimed_slots=skipped, next_us=NOW + 99 * SEC)], NOW)
    return [mixed, many, await add_job(store, "none")]


async def failed_attempts(store, job, count):
    """Return a new run of the job with ``count`` failed attempts. Its node has the retry."""
    run = await claimed(store, job)
    for _ in range(count):
        [finished] = await store.finish([end(run, state="failed", next_due_us=NOW + SEC)], NOW)
        run = finished.run
    return run


def rounds_of_random_writes(scope, seed):
    """Yield lists of calls that compete for the three ``KEYS``. The seed decides which calls."""
    pick = random.Random(seed).choice
    for now_us in (NOW, NOW + 1):
        yield [call("remember", scope, pick(KEYS), pick(VALUES), now_us) for _ in range(3)]
        yield [
            call("revise", scope, pick(KEYS), now_us, old=pick(VALUES), new=pick(VALUES))
            for _ in range(12)
        ]


class BulkContract:
    """``BulkStore``, as ``core.batching`` uses it."""

    @pytest.mark.parametrize(
        "first_slots",
        [[None], [NOW + SEC], [NOW + SEC, NOW]],
        ids=["all slots", "one start", "two starts"],
    )
    async def test_merged_lists_of_runs_equal_single_ones(self, store, first_slots):
        jobs = await jobs_with_runs(store)
        filters = [
            RunFilter(),
            RunFilter(states=("succeeded", "failed"), future=False, now_us=NOW),
            RunFilter(states=UNFINISHED, to_us=NOW + 999 * SEC),
            RunFilter().only_with_permit(),
            RunFilter().only_waiting(NOW),
        ]
        calls = [
            call("list_runs", replace(where, job_id=job.id, from_us=from_us), limit)
            for where, job, from_us, limit in product(filters, jobs, first_slots, (1, 2, 100))
        ]

        await assert_same_answers(store, calls)

    async def test_merged_lookups_of_runs_and_jobs_equal_single_ones(self, store):
        mixed, many, no_runs = await jobs_with_runs(store)
        project_id = mixed.project_id

        # Runs and their inputs by key. Each key is requested twice.
        keys = [run.key for run in await store.list_runs(RunFilter(job_id=mixed.id), 10)] * 2
        await assert_same_answers(store, [call("get_run", key) for key in keys])
        await assert_same_answers(store, [call("read_input", key) for key in keys])

        # Jobs by id.
        id_lists = [[no_runs.id, mixed.id], [mixed.id], [UNKNOWN_ID], []]
        await assert_same_answers(store, [call("get_jobs", ids) for ids in id_lists])

        # Jobs by project and name.
        by_name = [
            call("named_jobs", [(project_id, "many")]),
            call("named_jobs", [(project_id, "none"), (project_id, "many")]),
            call("named_jobs", [(project_id + 1, "many")]),  # another project
        ]
        await assert_same_answers(store, by_name)

        # Runs by job and slot.
        by_slot = [
            call("slot_runs", [(mixed.id, NOW), (many.id, NOW)]),
            call("slot_runs", [(no_runs.id, NOW)]),
            call("slot_runs", [(mixed.id, NOW)]),
        ]
        await assert_same_answers(store, by_slot)

        # An unknown run is an error, as in a single call.
        with pytest.raises(NotFoundError):
            await batching(store).get_run(UNKNOWN_RUN)

    async def test_attempts_of_runs_are_in_order(self, store):
        job = await add_job(store)
        retried = await failed_attempts(store, job, 2)
        fresh = await claimed(store, job)

        by_run = await store.attempts_of_runs([retried.key, fresh.key, retried.key, UNKNOWN_RUN])

        assert list(by_run) == [retried.key]
        assert [attempt.attempt for attempt in by_run[retried.key]] == [1, 2]

    async def test_merged_attempts_equal_single_ones(self, store):
        job = await add_job(store)
        runs = [await failed_attempts(store, job, count) for count in (2, 0, 1)]

        await assert_same_answers(store, [call("attempts", run.key) for run in runs * 2])

    async def test_merged_last_releases_equal_single_ones(self, store):
        released = await add_job(store, "released")
        other = await add_job(store, "other")
        stored = await store.add_hold(hold("job", released.id))
        await store.release(stored.id, "skip", NOW + SEC)
        calls = [
            call("last_release_us", job.id, before_us)
            for job, before_us in product((released, other, released), (NOW, NOW + SEC))
        ]

        await assert_same_answers(store, calls)

    async def test_runs_with_a_permit_are_the_active_ones_and_queued_retries(self, store):
        job = await add_job(store)
        idle = await add_job(store, "idle")
        retry = await failed_attempts(store, job, 1)
        await store.hand_back([retry], NOW)
        active = await claimed(store, job)
        await store.finish([end(await claimed(store, job))], NOW)  # a run that has ended
        await store.enqueue(new_run(job), NOW)  # a run that has never started
        where = RunFilter().only_with_permit()

        runs = await store.runs_of_jobs({job.id: None, idle.id: None}, where, 10)

        assert [run.key for run in runs[job.id]] == [active.key, retry.key]
        assert [run.state for run in runs[job.id]] == ["claimed", "queued"]
        assert runs[idle.id] == []

    async def test_merged_recalls_equal_single_ones(self, store):
        for scope, number in product(("a", "b"), range(3)):
            await store.remember(scope, KEYS[number], VALUES[number], NOW + number)
        calls = [
            call("recall", scopes, since_us, key=key)
            for scopes in (["a"], ["b", "a"], ["c"])  # "c" is empty
            for since_us in (NOW + 2, NOW + 1)  # the last entry of a scope, or the last two
            for key in (None, *KEYS)  # None = all keys
        ]

        await assert_same_answers(store, calls)

    @pytest.mark.parametrize("seed", range(3))
    async def test_writes_of_the_same_keys_happen_in_order(self, store, seed):
        # Write to one scope with merged calls.
        merging = batching(store)
        merged_answers = []
        for calls in rounds_of_random_writes("merged", seed):
            merged_answers += await asyncio.gather(*(one.on(merging) for one in calls))

        # The same writes, one by one in another scope, get the same answers.
        single_calls = [one for calls in rounds_of_random_writes("single", seed) for one in calls]
        for one, merged_answer in zip(single_calls, merged_answers, strict=True):
            assert merged_answer == await one.on(store), one

        # Both scopes end with the same values, written at the same times.
        for since_us in (NOW, NOW + 1):
            single_entries = await store.recall(["single"], since_us)
            expected = [("merged", key, value) for _, key, value in single_entries]
            assert await store.recall(["merged"], since_us) == expected

    async def test_of_several_nodes_one_stores_each_value(self, store):
        nodes = {name: batching(store) for name in (b"a", b"b", b"c")}
        writes = list(product(nodes, map(str, range(50))))

        answers = await asyncio.gather(
            *(nodes[name].remember("race", key, name, NOW) for name, key in writes)
        )

        # The winner of a key gets None, and the other nodes get the winner's value.
        winners = {key: name for _, key, name in await store.recall(["race"])}
        expected = [None if winners[key] == name else winners[key] for name, key in writes]
        assert answers == expected

    async def test_the_last_report_about_a_job_stays(self, store):
        alert = await add_job(store, "alert")
        job = await add_job(store)
        first = PendingReport(alert.id, job.id, "failure", NOW, 1, NOW)
        last = replace(first, event="parked")

        await store.add_report(first, last, replace(first, job_id=UNKNOWN_ID))

        assert await store.pending_reports(alert.id, 10) == [last]

    async def test_jobs_with_failures_or_incidents_are_found(self, store):
        healthy, failing, reported = [await add_job(store, name) for name in "abc"]
        await store.change_job(replace(failing, failures=1), 1, NOW)
        await store.remember(alert_state_scope(reported.id), "9", b"\xff", NOW)
        ids = [healthy.id, failing.id, reported.id, UNKNOWN_ID]

        found = await store.jobs_with_failures_or_spells(ids)

        assert found == {
            failing.id: Trouble(failures=1, alert_states={}),
            reported.id: Trouble(failures=0, alert_states={"9": b"\xff"}),
        }

    async def test_versions_of_several_jobs_equal_those_of_each_job(self, store):
        plain = await add_job(store, "plain")
        edited = await add_job(store, "edited")
        await store.change_job(replace(edited, enabled=False), 1, NOW + 1)
        ids = [edited.id, plain.id, UNKNOWN_ID]

        versions = await store.versions_of_jobs(ids)

        counts = {job_id: len(versions[job_id]) for job_id in ids}
        read_one_by_one = {job_id: await store.job_versions(job_id) for job_id in ids}
        assert counts == {edited.id: 2, plain.id: 1, UNKNOWN_ID: 0}
        assert versions == read_one_by_one

    async def test_merged_ends_of_output_equal_single_ones(self, store):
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
        calls = [
            call("read_output", key, attempt, -size, size)  # the last `size` bytes
            for key, attempt, size in product((long, retried, silent), (1, 2), (1, 2, 4, 7, 9, 99))
        ]

        await assert_same_answers(store, calls)

    @pytest.mark.parametrize(
        "pieces",
        [
            [b"first\nDisk STRASSE full\n"],
            [b"first\n", b"disk strasse\n"],
            [b"disk str", b"asse\n"],
            [b"disk \x1b[31mstrasse\n"],
            ["disk Straße\n".encode()],
            [b"\x00\xff\\ disk strasse\n"],
        ],
        ids=["upper case", "later chunk", "two chunks", "color", "folded", "binary"],
    )
    async def test_a_search_in_output_keeps_each_run_that_has_the_text(self, store, pieces):
        key = (await claimed(store, await add_job(store))).key
        offsets = accumulate(map(len, pieces), initial=0)
        await store.append_output(list(map(partial(chunk, key), offsets, pieces)))

        found = await store.list_runs(RunFilter(may_have_printed="disk strasse"), 10)

        assert [run.key for run in found] == [key]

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

        assert sizes == [6, 0, 12]  # the two bytes of "é" begin at offset 10
        assert outputs == [b"second", b"", b"\x00\xff\xc3\xa9"]

    @pytest.mark.parametrize(
        ("first_run_changes", "parent_index"),
        [
            pytest.param({}, 0, id="the first result queues it"),
            pytest.param({"token": 999}, 1, id="the second queues it if the first is stale"),
        ],
    )
    async def test_results_queue_a_shared_message_once(
        self, store, first_run_changes, parent_index
    ):
        alert, *jobs = [await add_job(store, name) for name in "abcd"]
        answers = await store.decide("n1", [decision(job) for job in jobs], NOW)
        runs = [answer.runs[0] for answer in answers]
        runs[0] = replace(runs[0], **first_run_changes)
        message = new_run(alert, trigger="chain")

        await store.finish([end(run, then=(replace(message, parent=run.id),)) for run in runs], NOW)

        [queued] = await store.list_runs(RunFilter(job_id=alert.id), 10)
        assert queued.parent == runs[parent_index].id
