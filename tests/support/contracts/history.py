"""Jobs that may need attention, output, lists of runs, and deleting old ones.

A *suspect* is a job that the store proposes for a health check, for example because its work is
overdue, or a slot didn't run. A new job's next slot is NOW. ``claimed`` claims the next slot and
plans another a minute later, and ``end(run)`` is a success. Times are microseconds.
"""

import pytest
from msgspec.structs import replace

from everbell.domain.errors import NotFoundError
from everbell.domain.remembered import ATTENTION, FOREVER_US, topic
from everbell.domain.rights.levels import Rights
from everbell.domain.run import RunKey
from everbell.domain.runs.keys import later_key
from everbell.ports.store import JobFilter, OutputChunk, Page, RunFilter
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

MINUTE = 60 * SEC
DAY = 86_400 * SEC


def chunk(key, offset, data, attempt=1):
    """Return a piece of output."""
    return OutputChunk(
        key=key, attempt=attempt, offset=offset, stream="err", at_us=NOW + offset, data=data
    )


async def read_output(store, key, *, attempt=1, offset=0, limit_bytes=100):
    return await store.read_output(key, attempt, offset, limit_bytes)


async def key_of_new_run(store):
    return (await claimed(store, await add_job(store))).key


async def run_keys(store, *, limit=10, previous_key=None, **where):
    """Return the keys on one page of the runs that match."""
    return [run.key for run in await store.list_runs(RunFilter(**where), limit, previous_key)]


async def job_names(store, **where):
    """Return the names of the jobs that match, and check that their count agrees."""
    found, total = await store.list_jobs(JobFilter(**where), Page())
    assert total == len(found)
    return [job.name for job in found]


async def suspects(store, *, now_us=0, overdue_up_to=0):
    """Return the suspects' ids, and check that a search among given jobs finds the same ones.

    Work that was due at ``overdue_up_to`` or earlier is overdue. By default, none is.
    """
    found = await store.suspects(now_us, overdue_up_to, limit=10)
    among_given = await store.suspects(now_us, overdue_up_to, limit=10, job_ids=tuple(range(1, 10)))
    assert among_given == found
    return found


async def overdue_jobs(store, *, limit=10, **narrowing):
    """Return the suspects' ids when the first slot of each new job is overdue."""
    return await store.suspects(NOW, before_us=NOW, limit=limit, **narrowing)


async def defer_run(store, job, at_us):
    """Queue a run that is requested for a time, and return its key."""
    key = later_key(at_us, job.id, Rights.EXEC, "ab")
    await store.enqueue(replace(new_run(job, due=at_us), key=key), NOW)
    return key


async def add_job_with_deferred_runs(store):
    """Defer runs to NOW and to 5, 6, 7 and 8 seconds later, and cancel the last one."""
    job = await add_job(store)
    due_now, *future, last = [await defer_run(store, job, NOW + s * SEC) for s in (0, 5, 6, 7, 8)]
    cancelled = await store.request_cancel(last, NOW)
    return job, due_now, future, cancelled


class HistoryContract:
    """``suspects``, ``append_output``, ``read_output``, ``list_runs``, ``last_runs``, ``purge``."""

    # --- suspects ---------------------------------------------------------------------------------

    @pytest.mark.parametrize(
        ("state", "reason", "suspect_ids"),
        [
            ("skipped", "overlap", [1]),
            ("queued", "worker", [1]),
            ("missed", "misfire", [1]),
            ("skipped", "a reason of a later version", [1]),
            ("skipped", "by_hand: no", []),
            ("skipped", "held", []),
        ],
    )
    async def test_a_slot_that_did_not_run_makes_a_suspect_unless_that_was_intended(
        self, store, state, reason, suspect_ids
    ):
        job = await add_job(store)  # its id is 1
        later = NOW + 30 * SEC
        slot = unclaimed(NOW, state, reason)
        only_that_slot = decision(job, unclaimed_slots=(slot,), next_us=later + SEC)

        await store.decide("n1", [only_that_slot], later)

        assert await suspects(store, now_us=later, overdue_up_to=later) == suspect_ids
        # Just before that slot, the job is no suspect.
        assert await suspects(store, now_us=NOW - 1, overdue_up_to=NOW - 1) == []

    async def test_three_interruptions_make_a_fresh_attempt_a_suspect(self, store):
        """A shutdown interrupts an attempt. The next one is due at once, so it isn't overdue."""
        job = await add_job(store)
        run = await claimed(store, job)
        later = NOW + 10 * MINUTE

        for _ in range(2):
            [answer] = await store.finish([end(run, state="cancelled", next_due_us=later)], later)
            run = answer.run
            assert await suspects(store, now_us=later, overdue_up_to=NOW) == []
        await store.finish([end(run, state="cancelled", next_due_us=later)], later)

        assert await suspects(store, now_us=later, overdue_up_to=NOW) == [job.id]
        # The run's slot, NOW, must be overdue too.
        assert await suspects(store, now_us=later, overdue_up_to=NOW - 1) == []

    async def test_a_later_success_clears_a_suspect(self, store):
        job = await add_job(store)
        missed = decision(job, unclaimed_slots=(unclaimed(NOW - SEC, "missed"),))
        await store.decide("n1", [missed], NOW)
        run = await claimed(store, job)
        assert await suspects(store, now_us=run.key.slot_us, overdue_up_to=NOW - 1) == [job.id]

        await store.finish([end(run)], NOW)

        assert await suspects(store, now_us=run.key.slot_us, overdue_up_to=NOW - 1) == []

    async def test_suspects_are_listed_in_pages_except_held_jobs(self, store):
        a, b, held = [await add_job(store, name) for name in ("a", "b", "held")]
        await store.add_hold(hold("job", held.id))

        assert await suspects(store, now_us=NOW, overdue_up_to=NOW) == [a.id, b.id]
        assert await overdue_jobs(store, limit=1, project_ids=(1,)) == [a.id]
        assert await overdue_jobs(store, after=a.id) == [b.id]
        assert await overdue_jobs(store, project_ids=()) == []
        # A caller can add a suspect to the list of failing jobs.
        failing = JobFilter(failing=True, also_failing=(b.id,), order="attention")
        assert await store.list_jobs(failing, Page()) == ([b], 1)

    async def test_suspects_among_given_jobs_leave_out_the_others(self, store):
        a, _, c = [await add_job(store, name) for name in ("a", "b", "c")]
        given = (c.id, a.id, c.id, 99)

        assert await overdue_jobs(store, job_ids=given) == [a.id, c.id]
        assert await overdue_jobs(store, job_ids=given, limit=1) == [a.id]
        assert await overdue_jobs(store, job_ids=given, after=a.id) == [c.id]
        assert await overdue_jobs(store, job_ids=given, project_ids=(2,)) == []
        assert await overdue_jobs(store, job_ids=()) == []

    async def test_a_failure_that_is_not_counted_leaves_a_suspect(self, store):
        job = await add_job(store)
        missed = decision(job, unclaimed_slots=(unclaimed(NOW - SEC, "missed"),))
        await store.decide("n1", [missed], NOW)

        await store.finish([end(await claimed(store, job), state="failed", failures="keep")], NOW)

        assert await suspects(store, now_us=NOW + MINUTE, overdue_up_to=NOW) == [job.id]

    async def test_a_run_that_is_active_for_long_makes_a_suspect(self, store):
        job = await add_job(store)

        await claimed(store, job)

        assert await suspects(store, now_us=NOW + SEC, overdue_up_to=NOW) == [job.id]
        assert await suspects(store, now_us=NOW + SEC, overdue_up_to=NOW - 1) == []

    async def test_a_job_for_each_machine_is_a_suspect_without_a_copy(self, store):
        await add_job(store, "plain")
        on_each = await add_job(store, "each", cursor=None, run_on="each role=db")
        assert await suspects(store) == [on_each.id]

        await store.add_jobs([replace(new_job("each@a"), copy_of=on_each.id)], NOW)

        assert await suspects(store) == []

    async def test_a_remembered_suspect_stays_until_it_is_forgotten(self, store):
        job = await add_job(store)
        key, key_of_no_job = str(job.id), str(job.id + 1)
        await store.remember(ATTENTION, key, b"a", NOW)
        await store.remember(ATTENTION, key_of_no_job, b"a", NOW)
        assert await suspects(store) == [job.id]

        # The note only changes for a caller that knows its value.
        assert not await store.revise(ATTENTION, key, NOW, old=b"other", new=None)
        assert await store.revise(ATTENTION, key, NOW + 1, old=b"a", new=b"b")
        assert await store.recall([ATTENTION], NOW + 1) == [(ATTENTION, key, b"b")]

        # The new value None forgets it.
        assert await store.revise(ATTENTION, key, NOW, old=b"b", new=None)
        assert await suspects(store) == []

    async def test_a_remembered_job_with_failures_is_only_a_suspect_once_parked(self, store):
        # The job's note is kept forever. Beside it are one of another topic, and one of no job.
        job = await add_job(store)
        await store.remember(topic("spell", job.id), "no number", b"", NOW)
        for job_id in (job.id, job.id + 1):
            await store.remember(ATTENTION, str(job_id), b"a", FOREVER_US)
        await store.purge(NOW, limit=10)
        assert await store.recall([ATTENTION], key=str(job.id)) == [(ATTENTION, str(job.id), b"a")]

        # The list of failing jobs covers a job with failures.
        job = await store.change_job(replace(job, failures=1), job.version, NOW)
        assert await suspects(store) == []

        await store.change_job(replace(job, parked="1 failed run"), job.version, NOW)
        assert await suspects(store) == [job.id]

    async def test_the_last_release_of_a_job_is_found(self, store):
        job, other = [await add_job(store, name) for name in ("a", "b")]
        global_release_us, own_release_us = NOW + 1, NOW + 2
        global_hold = await store.add_hold(hold("all"))
        await store.release(global_hold.id, "once", global_release_us)
        own_hold = await store.add_hold(hold("job", job.id))
        await store.release(own_hold.id, "once", own_release_us)

        assert await store.last_release_us(job.id, before_us=NOW) == 0  # never
        assert await store.last_release_us(job.id, before_us=NOW + 1) == global_release_us
        assert await store.last_release_us(job.id, before_us=NOW + 9) == own_release_us
        assert await store.last_release_us(other.id, before_us=NOW + 9) == global_release_us

    # --- output -----------------------------------------------------------------------------------

    async def test_output_comes_back_by_offset_of_the_attempt_given(self, store):
        key = await key_of_new_run(store)
        head, middle, tail = chunk(key, 0, b"abc"), chunk(key, 3, b"\0\xff"), chunk(key, 5, b"def")
        of_retry = chunk(key, 0, b"zz", attempt=2)

        await store.append_output([tail, head, of_retry])
        await store.append_output([middle])

        assert await read_output(store, key, attempt=1) == [head, middle, tail]
        assert await read_output(store, key, attempt=2) == [of_retry]
        assert await read_output(store, key, attempt=3) == []

    async def test_a_chunk_that_is_there_already_is_ignored(self, store):
        key = await key_of_new_run(store)
        await store.append_output([chunk(key, 0, b"abc")])

        await store.append_output([chunk(key, 0, b"xyz"), chunk(key, 3, b"d")])

        found = await read_output(store, key)
        assert [part.data for part in found] == [b"abc", b"d"]

    async def test_output_is_read_from_an_offset_on_at_least_one_chunk(self, store):
        key = await key_of_new_run(store)
        await store.append_output([chunk(key, 0, b"abcd"), chunk(key, 4, b"ef")])

        async def offsets_and_data(**window):
            return [(part.offset, part.data) for part in await read_output(store, key, **window)]

        assert await offsets_and_data(limit_bytes=1) == [(0, b"abcd")]
        assert await offsets_and_data(limit_bytes=6) == [(0, b"abcd"), (4, b"ef")]
        assert await offsets_and_data(offset=3) == [(3, b"d"), (4, b"ef")]
        assert await offsets_and_data(offset=4) == [(4, b"ef")]
        assert await offsets_and_data(offset=6) == []

    async def test_a_negative_offset_reads_the_end_of_the_output(self, store):
        key = await key_of_new_run(store)
        assert await read_output(store, key, offset=-3) == []

        await store.append_output([chunk(key, 0, b"abcd"), chunk(key, 4, b"ef")])

        for offset, expected in ((-1, b"f"), (-3, b"def"), (-6, b"abcdef"), (-99, b"abcdef")):
            found = await read_output(store, key, offset=offset)
            assert b"".join(part.data for part in found) == expected, offset

    async def test_output_of_a_deleted_job_is_ignored(self, store):
        key = await key_of_new_run(store)
        await store.append_output([chunk(key, 0, b"abc")])

        await store.delete_job(key.job_id)
        await store.append_output([chunk(key, 3, b"d")])

        assert await read_output(store, key) == []

    # --- lists ------------------------------------------------------------------------------------

    async def test_runs_are_listed_newest_slot_first_page_by_page(self, store):
        job = await add_job(store)
        for _ in range(3):
            await claimed(store, job)
        await store.enqueue(new_run(job, "m1"), NOW)
        oldest, manual = RunKey(NOW, job.id), RunKey(NOW, job.id, "m1")
        second, newest = RunKey(NOW + MINUTE, job.id), RunKey(NOW + 2 * MINUTE, job.id)

        assert await run_keys(store) == [newest, second, manual, oldest]
        assert await run_keys(store, limit=3) == [newest, second, manual]
        assert await run_keys(store, limit=3, previous_key=manual) == [oldest]
        assert await run_keys(store, limit=3, previous_key=oldest) == []

    async def test_runs_are_filtered(self, store):
        job = await add_job(store)
        other_project = await store.add_project(project("q"))
        [foreign_job] = await store.add_jobs([new_job("far", other_project.id)], NOW)
        first = await claimed(store, job)
        second = (await claimed(store, job, node="n2")).key
        foreign = (await claimed(store, foreign_job)).key
        manual = (await store.enqueue(new_run(job), NOW)).key
        await store.finish([end(first)], NOW)

        assert await run_keys(store) == [second, foreign, manual, first.key]
        assert await run_keys(store, project_ids=(other_project.id,)) == [foreign]
        assert await run_keys(store, project_ids=()) == []
        assert await run_keys(store, job_id=job.id) == [second, manual, first.key]
        assert await run_keys(store, states=("succeeded", "queued")) == [manual, first.key]
        assert await run_keys(store, triggers=("manual",)) == [manual]
        assert await run_keys(store, from_us=NOW + MINUTE) == [second]
        assert await run_keys(store, to_us=NOW) == [foreign, manual, first.key]
        assert await run_keys(store, from_us=NOW, to_us=NOW, job_id=foreign_job.id) == [foreign]
        assert await run_keys(store, nodes=("n2",)) == [second]

    async def test_failing_jobs_are_those_whose_last_run_failed(self, store):
        job = await add_job(store)
        first, second, third = [await claimed(store, job) for _ in range(3)]
        assert await job_names(store, failing=True) == []

        for run in (first, second):
            await store.finish([end(run, state="failed", failures="count")], NOW)
        [failing], total = await store.list_jobs(JobFilter(failing=True), Page())
        assert total == 1
        assert failing.failures == 2

        await store.finish([end(third, failures="reset")], NOW)
        assert await job_names(store, failing=True) == []

    async def test_jobs_are_found_by_their_tags(self, store):
        not_a_tag = {"tags": ["shop"], "text": "\0"}
        await add_job(store, "a", tags=("shop", "night"), data=not_a_tag)
        await add_job(store, "b", tags=("shopping",), data=not_a_tag)
        await add_job(store, "c", data=not_a_tag)

        assert await job_names(store, tag="shop") == ["a"]
        assert await job_names(store, tag="shopping") == ["b"]
        assert await job_names(store, tag="sho") == []
        assert await job_names(store, tag='"') == []
        assert await job_names(store, without_tag="shop") == ["b", "c"]

    async def test_last_runs_are_the_newest_begun_and_the_newest_skipped_run(self, store):
        job = await add_job(store)
        assert await store.last_runs([job.id, 99]) == {job.id: (None, None), 99: (None, None)}

        # One slot runs and one is skipped. The later ones, missed and only claimed, don't count.
        run = await claimed(store, job)
        slots = (unclaimed(NOW + 60 * SEC, "skipped"), unclaimed(NOW + 61 * SEC, "missed"))
        job = await store.get_job(job.id)
        later = decision(job, unclaimed_slots=slots, claims=(claim(NOW + 62 * SEC),))
        await store.decide("n1", [later], NOW)
        [ended] = await store.finish([end(run)], NOW)

        skipped = await store.get_run(RunKey(NOW + 60 * SEC, job.id))
        assert await store.last_runs([job.id]) == {job.id: (ended.run, skipped)}

    # --- deferred runs: requested for a time, and "future" runs until then ------------------------

    async def test_future_runs_are_listed_and_counted_apart(self, store):
        job, due_now, [first, second, third], _ = await add_job_with_deferred_runs(store)
        future = {"job_id": job.id, "future": True, "now_us": NOW}
        of_unknown_project = RunFilter(project_ids=(99,), future=True, now_us=NOW)

        assert await run_keys(store, **future) == [first, second, third]
        assert await run_keys(store, **future, limit=1, previous_key=first) == [second]
        assert await run_keys(store, job_id=job.id, future=False, now_us=NOW) == [due_now]
        assert await store.count_future_runs(RunFilter(**future)) == 3
        assert await store.count_future_runs(of_unknown_project) == 0

    async def test_a_future_run_is_neither_the_last_run_nor_counted_as_queued(self, store):
        job, _, _, cancelled = await add_job_with_deferred_runs(store)

        assert await store.last_runs([job.id], NOW) == {job.id: (None, None)}
        assert await store.last_runs([job.id], cancelled.key.slot_us) == {job.id: (cancelled, None)}
        [due_job] = await store.due(NOW, limit=9)
        assert due_job.queued == 1  # the run for NOW

    async def test_deferred_runs_wait_for_their_time_and_for_an_enabled_job(self, store):
        job, due_now, [*_, in_7_s], _ = await add_job_with_deferred_runs(store)

        # The correction of a clock doesn't bring a run forward.
        await store.rewind([], NOW)
        assert (await store.get_run(in_7_s)).due_us == NOW + 7 * SEC

        # While the job is disabled, even the due run waits.
        job = await store.change_job(replace(job, enabled=False), job.version, NOW)
        assert await store.take_queued("n1", NOW, limit=9) == []
        assert await store.next_due_us() is None

        await store.change_job(replace(job, enabled=True), job.version, NOW)
        [taken] = await store.take_queued("n1", NOW, limit=9)
        assert taken.key == due_now

    async def test_a_deferred_run_does_not_begin_if_its_job_was_just_disabled(self, store):
        job = await add_job(store)
        await defer_run(store, job, NOW)
        [run] = await store.take_queued("n1", NOW, limit=9)

        await store.change_job(replace(job, enabled=False), job.version, NOW)

        assert await store.mark_running([(run, NOW)], begins=True) == ["stale"]

    # --- deleting old runs ------------------------------------------------------------------------

    async def test_purge_removes_old_final_runs_oldest_first(self, store):
        job = await add_job(store)
        oldest, old, unfinished, recent = [await claimed(store, job) for _ in range(4)]
        [retry] = await store.finish([end(oldest, state="failed", next_due_us=NOW + 1)], NOW)
        assert retry.run is not None
        await store.finish([end(retry.run), end(old), end(recent)], NOW)
        await store.append_output([chunk(oldest.key, 0, b"x"), chunk(recent.key, 0, b"y")])

        # A batch of one takes the oldest run, with its attempts and its output.
        assert await store.purge(before_us=recent.key.slot_us, limit=1) == 1
        with pytest.raises(NotFoundError):
            await store.get_run(oldest.key)
        assert await store.attempts(oldest.key) == []
        assert await read_output(store, oldest.key) == []

        # A large batch takes only the other old run that has ended.
        assert await store.purge(before_us=recent.key.slot_us, limit=10) == 1
        assert await run_keys(store) == [recent.key, unfinished.key]
        assert len(await read_output(store, recent.key)) == 1

    async def test_purge_keeps_a_run_that_ended_long_after_its_slot(self, store):
        job = await add_job(store)
        late, punctual = [await claimed(store, job) for _ in range(2)]
        await store.append_output([chunk(late.key, 0, b"x")])
        late_end_us = NOW + 40 * DAY
        late_end = end(late, finished_us=late_end_us)
        await store.finish([late_end, end(punctual)], late_end_us)

        assert await store.purge(before_us=NOW + 10 * DAY, limit=10) == 1
        assert await run_keys(store) == [late.key]
        assert len(await read_output(store, late.key)) == 1

        # Its age counts from its end.
        assert await store.purge(before_us=late_end_us, limit=10) == 0
        assert await store.purge(before_us=late_end_us + 1, limit=10) == 1

    async def test_an_unknown_run_has_no_attempts_and_is_not_found(self, store):
        unknown = RunKey(1, 2, "x")

        assert await store.attempts(unknown) == []
        with pytest.raises(NotFoundError):
            await store.get_run(unknown)
