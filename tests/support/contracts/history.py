"""Output, lists of runs, and deleting old ones."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from everbell.domain.errors import NotFoundError
from everbell.domain.job import Rights
from everbell.domain.remembered import ATTENTION, FOREVER_US, topic
from everbell.domain.run import RunKey
from everbell.domain.runs.keys import later_key
from everbell.ports.store import JobFilter, OutputChunk, Page, RunFilter, Store
from support.contracts.making import (
    NOW,
    SEC,
    add_job,
    claim,
    claimed,
    decision,
    end,
    hold,
    new_job,
    new_run,
    project,
    unclaimed,
)


def chunk(key: RunKey, offset: int, data: bytes, attempt: int = 1) -> OutputChunk:
    """Return a piece of output."""
    return OutputChunk(
        key=key, attempt=attempt, offset=offset, stream="err", at_us=NOW + offset, data=data
    )


async def suspects(store: Store, now_us: int, before_us: int) -> list[int]:
    """Return all suspects, and check that a search among given jobs finds the same ones."""
    found = await store.suspects(now_us, before_us, 10)
    assert await store.suspects(now_us, before_us, 10, job_ids=tuple(range(1, 10))) == found
    return found


class HistoryContract:
    """``append_output``, ``read_output``, ``list_runs``, ``last_runs``, ``purge``."""

    @pytest.mark.parametrize(
        ("row", "is_suspect"),
        [
            (("skipped", "overlap"), True),
            (("queued", "worker"), True),
            (("missed", "misfire"), True),
            (("skipped", "a reason of a later version"), True),
            (("skipped", "by_hand: no"), False),
            (("skipped", "held"), False),
        ],
    )
    async def test_a_slot_that_did_not_run_makes_its_job_a_suspect(
        self, store: Store, row: Any, *, is_suspect: bool
    ) -> None:
        job, later = await add_job(store), NOW + 30 * SEC
        made = decision(job, next_us=later + SEC, unclaimed_slots=(unclaimed(NOW, *row),))
        await store.decide("n1", [made], later)
        assert await suspects(store, later, later) == [job.id] * is_suspect
        assert await suspects(store, NOW - 1, NOW - 1) == []

    async def test_three_interruptions_make_a_fresh_attempt_a_suspect(self, store: Store) -> None:
        job = await add_job(store)
        run = await claimed(store, job)
        later = NOW + 600 * SEC

        for _ in range(2):
            [answer] = await store.finish([end(run, state="cancelled", next_due_us=later)], later)
            run = answer.run
            assert await suspects(store, later, NOW) == []
        await store.finish([end(run, state="cancelled", next_due_us=later)], later)

        assert await suspects(store, later, NOW) == [job.id]
        assert await suspects(store, later, NOW - 1) == []

    async def test_a_later_success_clears_a_suspect(self, store: Store) -> None:
        job = await add_job(store)
        await store.decide(
            "n1", [decision(job, unclaimed_slots=(unclaimed(NOW - SEC, "missed"),))], NOW
        )
        run = await claimed(store, await store.get_job(job.id))
        assert await suspects(store, run.key.slot_us, NOW - 1) == [job.id]
        await store.finish([end(run)], NOW)
        assert await suspects(store, run.key.slot_us, NOW - 1) == []

    async def test_suspects_are_listed_in_pages_except_held_jobs(self, store: Store) -> None:
        a, b, held = [await add_job(store, name) for name in ("a", "b", "held")]
        await store.add_hold(hold("job", held.id))
        assert await suspects(store, NOW, NOW) == [a.id, b.id]
        assert await store.suspects(NOW, NOW, 1, project_ids=(1,)) == [a.id]
        assert await store.suspects(NOW, NOW, 10, after=a.id) == [b.id]
        assert await store.suspects(NOW, NOW, 10, project_ids=()) == []
        failing = JobFilter(failing=True, also_failing=(b.id,), order="attention")
        assert await store.list_jobs(failing, Page()) == ([b], 1)

    async def test_suspects_among_given_jobs_leave_out_the_others(self, store: Store) -> None:
        a, _, c = [await add_job(store, name) for name in ("a", "b", "c")]
        given = (c.id, a.id, c.id, 99)

        assert await store.suspects(NOW, NOW, 10, job_ids=given) == [a.id, c.id]
        assert await store.suspects(NOW, NOW, 1, job_ids=given) == [a.id]
        assert await store.suspects(NOW, NOW, 10, job_ids=given, after=a.id) == [c.id]
        assert await store.suspects(NOW, NOW, 10, job_ids=given, project_ids=(2,)) == []
        assert await store.suspects(NOW, NOW, 10, job_ids=()) == []

    async def test_a_failure_that_is_not_counted_leaves_a_suspect(self, store: Store) -> None:
        job = await add_job(store)
        missed = decision(job, unclaimed_slots=(unclaimed(NOW - SEC, "missed"),))
        await store.decide("n1", [missed], NOW)

        await store.finish([end(await claimed(store, job), state="failed")], NOW)

        assert await suspects(store, NOW + 60 * SEC, NOW) == [job.id]

    async def test_a_run_that_is_active_for_long_makes_a_suspect(self, store: Store) -> None:
        job = await add_job(store)

        await claimed(store, job)

        assert await suspects(store, NOW + SEC, NOW) == [job.id]
        assert await suspects(store, NOW + SEC, NOW - 1) == []

    async def test_a_job_for_each_machine_is_a_suspect_without_a_copy(self, store: Store) -> None:
        plain = await add_job(store)
        each = replace(new_job("each"), next_slot_us=None, project_id=plain.project_id)
        each = replace(each, definition=replace(each.definition, run_on="each role=db"))
        [stored] = await store.add_jobs([each], NOW)
        assert await suspects(store, 0, 0) == [stored.id]
        copy = replace(new_job("each@a"), project_id=plain.project_id, copy_of=stored.id)
        await store.add_jobs([copy], NOW)
        assert await suspects(store, 0, 0) == []

    async def test_a_remembered_suspect_stays_until_it_is_forgotten(self, store: Store) -> None:
        job = await add_job(store)
        for job_id in (job.id, job.id + 1):
            await store.remember(ATTENTION, str(job_id), b"a", NOW)
        assert await suspects(store, 0, 0) == [job.id]
        assert not await store.revise(ATTENTION, str(job.id), NOW, old=b"other", new=None)
        assert await store.revise(ATTENTION, str(job.id), NOW + 1, old=b"a", new=b"b")
        assert await store.recall([ATTENTION], NOW + 1) == [(ATTENTION, str(job.id), b"b")]
        assert await store.revise(ATTENTION, str(job.id), NOW, old=b"b", new=None)
        assert await suspects(store, 0, 0) == []

    async def test_a_remembered_job_that_counts_failures_is_no_suspect(self, store: Store) -> None:
        job = await add_job(store)
        await store.remember(topic("spell", job.id), "no number", b"", NOW)
        for key in (job.id, job.id + 1):
            await store.remember(ATTENTION, str(key), b"a", FOREVER_US)
        await store.purge(NOW, 10)
        assert await store.recall([ATTENTION], key=str(job.id)) == [(ATTENTION, str(job.id), b"a")]
        job = await store.change_job(replace(job, failures=1), job.version, NOW)
        assert await suspects(store, 0, 0) == []
        await store.change_job(replace(job, parked="1 failed run"), job.version, NOW)
        assert await suspects(store, 0, 0) == [job.id]

    async def test_the_last_release_of_a_job_is_found(self, store: Store) -> None:
        a, b = [await add_job(store, name) for name in ("a", "b")]
        for at_us, one in ((NOW + 1, hold("all", 0)), (NOW + 2, hold("job", a.id))):
            await store.release((await store.add_hold(one)).id, "once", at_us)
        wanted = {(a.id, NOW): 0, (a.id, NOW + 1): NOW + 1, (a.id, NOW + 9): NOW + 2}
        for given, at_us in (wanted | {(b.id, NOW + 9): NOW + 1}).items():
            assert await store.last_release_us(*given) == at_us

    async def test_output_comes_back_by_offset_of_the_attempt_given(self, store: Store) -> None:
        key = (await claimed(store, await add_job(store))).key
        parts = [chunk(key, 0, b"abc"), chunk(key, 3, b"\x00\xff"), chunk(key, 5, b"def")]
        await store.append_output([parts[2], parts[0], chunk(key, 0, b"zz", attempt=2)])
        await store.append_output([parts[1]])
        assert await store.read_output(key, 1, 0, 100) == parts
        assert await store.read_output(key, 2, 0, 100) == [chunk(key, 0, b"zz", attempt=2)]
        assert await store.read_output(key, 3, 0, 100) == []

    async def test_a_chunk_that_is_there_already_is_ignored(self, store: Store) -> None:
        key = (await claimed(store, await add_job(store))).key
        await store.append_output([chunk(key, 0, b"abc")])
        await store.append_output([chunk(key, 0, b"xyz"), chunk(key, 3, b"d")])
        found = await store.read_output(key, 1, 0, 100)
        assert [it.data for it in found] == [b"abc", b"d"]

    async def test_output_is_read_from_an_offset_on_at_least_one_chunk(self, store: Store) -> None:
        key = (await claimed(store, await add_job(store))).key
        await store.append_output([chunk(key, 0, b"abcd"), chunk(key, 4, b"ef")])

        async def read(offset: int, limit: int) -> list[tuple[int, bytes]]:
            return [(it.offset, it.data) for it in await store.read_output(key, 1, offset, limit)]

        assert await read(0, 1) == [(0, b"abcd")]
        assert await read(0, 6) == [(0, b"abcd"), (4, b"ef")]
        assert await read(4, 100) == [(4, b"ef")]
        assert await read(6, 100) == []
        middle = await store.read_output(key, 1, 3, 100)
        assert [(it.offset, it.data) for it in middle] == [(3, b"d"), (4, b"ef")]

    async def test_a_negative_offset_reads_the_end_of_the_output(self, store: Store) -> None:
        key = (await claimed(store, await add_job(store))).key
        assert await store.read_output(key, 1, -3, 100) == []
        await store.append_output([chunk(key, 0, b"abcd"), chunk(key, 4, b"ef")])
        for offset, expected in ((-1, b"f"), (-3, b"def"), (-6, b"abcdef"), (-99, b"abcdef")):
            found = await store.read_output(key, 1, offset, 100)
            assert b"".join(it.data for it in found) == expected

    async def test_output_of_a_deleted_job_is_ignored(self, store: Store) -> None:
        job = await add_job(store)
        key = (await claimed(store, job)).key
        await store.append_output([chunk(key, 0, b"abc")])
        await store.delete_job(job.id)
        await store.append_output([chunk(key, 3, b"d")])
        assert await store.read_output(key, 1, 0, 100) == []

    async def test_runs_are_listed_newest_slot_first_page_by_page(self, store: Store) -> None:
        job = await add_job(store)
        for _ in range(3):
            await claimed(store, job)
        await store.enqueue(new_run(job), NOW)
        keys = [run.key for run in await store.list_runs(RunFilter(), 10)]
        assert keys == [
            RunKey(NOW + 120 * SEC, job.id),
            RunKey(NOW + 60 * SEC, job.id),
            RunKey(NOW, job.id, "m1"),
            RunKey(NOW, job.id),
        ]
        seen: list[RunKey] = []
        before: RunKey | None = None
        while page := await store.list_runs(RunFilter(), 3, before):
            seen.extend(run.key for run in page)
            before = seen[-1]
        assert seen == keys

    async def test_runs_are_filtered(self, store: Store) -> None:
        job = await add_job(store)
        other = await store.add_project(project("q"))
        [far] = await store.add_jobs([new_job("far", other.id)], NOW)
        first = await claimed(store, job)
        await claimed(store, job, "n2")
        await claimed(store, far)
        await store.enqueue(new_run(job), NOW)
        await store.finish([end(first)], NOW)

        async def count(**values: Any) -> int:
            return len(await store.list_runs(RunFilter(**values), 10))

        assert await count() == 4
        assert await count(project_ids=(other.id,)) == 1
        assert await count(project_ids=()) == 0
        assert await count(job_id=job.id) == 3
        assert await count(states=("succeeded", "queued")) == 2
        assert await count(triggers=("manual",)) == 1
        assert await count(from_us=NOW + 60 * SEC) == 1
        assert await count(to_us=NOW) == 3
        assert await count(from_us=NOW, to_us=NOW, job_id=far.id) == 1
        assert await count(nodes=("n2",)) == 1

    async def test_failing_jobs_are_those_whose_last_run_failed(self, store: Store) -> None:
        job = await add_job(store)
        runs = [await claimed(store, job) for _ in range(3)]

        async def failing() -> list[int]:
            found, total = await store.list_jobs(JobFilter(failing=True), Page())
            assert total == len(found)
            return [one.failures for one in found]

        assert await failing() == []
        for run in runs[:2]:
            await store.finish([end(run, state="failed", failures="count")], NOW)
        assert await failing() == [2]
        await store.finish([end(runs[2], failures="reset")], NOW)
        assert await failing() == []

    async def test_jobs_are_found_by_their_tags(self, store: Store) -> None:
        nested = {"tags": ["shop"], "text": "\0"}
        await add_job(store, "a", tags=("shop", "night"), data=nested)
        await add_job(store, "b", tags=("shopping",), data=nested)
        await add_job(store, "c", data=nested)
        for tag, names in (("shop", ["a"]), ("shopping", ["b"]), ("sho", []), ('"', [])):
            found, total = await store.list_jobs(JobFilter(tag=tag), Page())
            assert [one.name for one in found] == names
            assert total == len(names)
        found, total = await store.list_jobs(JobFilter(without_tag="shop"), Page())
        assert [one.name for one in found] == ["b", "c"]
        assert total == 2

    async def test_the_newest_begun_and_the_newest_skipped_run_of_each_job(
        self, store: Store
    ) -> None:
        job = await add_job(store)
        assert await store.last_runs([job.id, 99]) == {job.id: (None, None), 99: (None, None)}
        run = await claimed(store, job)
        unclaimed_slots = (
            unclaimed(NOW + 60 * SEC, "skipped"),
            unclaimed(NOW + 61 * SEC, "missed"),
        )
        job = await store.get_job(job.id)
        await store.decide(
            "n1",
            [decision(job, unclaimed_slots=unclaimed_slots, claims=(claim(NOW + 62 * SEC),))],
            NOW,
        )
        [ended] = await store.finish([end(run)], NOW)
        skipped = await store.get_run(RunKey(NOW + 60 * SEC, job.id))
        assert await store.last_runs([job.id]) == {job.id: (ended.run, skipped)}

    async def test_runs_for_a_later_time_are_apart_until_then(self, store: Store) -> None:
        job = await add_job(store)
        keys = [later_key(NOW + n * SEC, job.id, Rights.EXEC, "ab") for n in (0, 5, 6, 7, 8)]
        for key in keys:
            await store.enqueue(replace(new_run(job, due=key.slot_us), key=key), NOW)
        dropped = await store.request_cancel(keys[4], NOW)
        future = RunFilter(job_id=job.id, future=True, now_us=NOW)
        assert [it.key for it in await store.list_runs(future, 9)] == keys[1:4]
        assert [it.key for it in await store.list_runs(future, 1, keys[1])] == [keys[2]]
        assert [it.key for it in await store.list_runs(replace(future, future=False), 9)] == keys[
            :1
        ]
        assert await store.count_future_runs(future) == 3
        assert await store.count_future_runs(replace(future, job_id=None, project_ids=(99,))) == 0
        assert await store.last_runs([job.id], NOW) == {job.id: (None, None)}
        assert await store.last_runs([job.id], NOW + 8 * SEC) == {job.id: (dropped, None)}
        assert [it.queued for it in await store.due(NOW, 9)] == [1]
        await store.rewind([], NOW)
        assert (await store.get_run(keys[3])).due_us == keys[3].slot_us
        job = await store.change_job(replace(job, enabled=False), job.version, NOW)
        assert await store.take_queued("n1", NOW, 9) == []
        assert await store.next_due_us() is None
        await store.change_job(replace(job, enabled=True), job.version, NOW)
        assert [it.key for it in await store.take_queued("n1", NOW, 9)] == keys[:1]

    async def test_a_run_for_a_time_does_not_begin_if_its_job_was_just_disabled(
        self, store: Store
    ) -> None:
        job = await add_job(store)
        key = later_key(NOW, job.id, Rights.EXEC, "ab")
        await store.enqueue(replace(new_run(job), key=key), NOW)
        [run] = await store.take_queued("n1", NOW, 9)
        await store.change_job(replace(job, enabled=False), job.version, NOW)
        assert await store.mark_running([(run, NOW)], NOW, begins=True) == ["stale"]

    async def test_purge_removes_old_final_runs_oldest_first(self, store: Store) -> None:
        job = await add_job(store)
        runs = [await claimed(store, job) for _ in range(4)]
        retried = end(runs[0], state="failed", next_due_us=NOW + 1)
        [again] = await store.finish([retried], NOW)
        assert again.run is not None
        await store.finish([end(again.run), end(runs[1]), end(runs[3])], NOW)
        await store.append_output([chunk(runs[0].key, 0, b"x"), chunk(runs[3].key, 0, b"y")])
        assert await store.purge(NOW + 180 * SEC, 1) == 1
        with pytest.raises(NotFoundError):
            await store.get_run(runs[0].key)
        assert await store.attempts(runs[0].key) == []
        assert await store.read_output(runs[0].key, 1, 0, 9) == []
        assert await store.purge(NOW + 180 * SEC, 10) == 1
        left = [run.key for run in await store.list_runs(RunFilter(), 10)]
        assert left == [runs[3].key, runs[2].key]
        assert len(await store.read_output(runs[3].key, 1, 0, 9)) == 1

    async def test_purge_keeps_a_run_that_ended_long_after_its_slot(self, store: Store) -> None:
        job, day_us = await add_job(store), 86_400 * SEC
        late, usual = [await claimed(store, job) for _ in range(2)]
        await store.append_output([chunk(late.key, 0, b"x")])
        ended = replace(end(late, state="failed"), finished_us=NOW + 40 * day_us)
        await store.finish([ended, end(usual)], NOW + 40 * day_us)
        assert await store.purge(NOW + 10 * day_us, 10) == 1
        assert [run.key for run in await store.list_runs(RunFilter(), 10)] == [late.key]
        assert len(await store.read_output(late.key, 1, 0, 9)) == 1
        assert await store.purge(NOW + 40 * day_us, 10) == 0
        assert await store.purge(NOW + 40 * day_us + 1, 10) == 1

    async def test_attempts_of_no_run_are_none(self, store: Store) -> None:
        assert await store.attempts(RunKey(1, 2, "x")) == []
        with pytest.raises(NotFoundError):
            await store.get_run(RunKey(1, 2, "x"))
