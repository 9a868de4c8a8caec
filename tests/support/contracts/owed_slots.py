"""What the store does for the slots that jobs owe: planned times whose work is still undone.

``new_run(job, name)`` is a manual run at the slot NOW, whose trigger id is that name.
``retry(job, name, slot)`` is such a run that repeats the work of the slot. ``ended`` claims a
queued run and stores its result. Times are microseconds.
"""

import asyncio

import pytest
from msgspec.structs import replace

from everbell.domain.run import BackfillPass, RunKey
from everbell.domain.runs.keys import replacement_id
from everbell.domain.work.slots import Dismissal
from everbell.ports.store import RunFilter
from everbell.ports.work import SlotEnd
from support.contracts.making import NOW, SEC, add_job, decision, new_run, unclaimed
from support.contracts.work import INPUT, ended, queued, retry


async def add_ended_run(store, job, state, *, input="", finished_us=NOW + 2):
    run = await store.enqueue(replace(new_run(job), input=input), NOW)
    await ended(store, run.key, state=state, finished_us=finished_us)


def backfill_of(job, name, slot_us=NOW):
    """Return a run of a backfill. Without a name, it has the key of the planned slot."""
    return replace(
        new_run(job, name, trigger="backfill"),
        key=RunKey(slot_us, job.id, name),
        work=RunKey(slot_us, job.id),
        backfill_pass=BackfillPass(job.id, NOW, "", repeats=False),
    )


class OwedSlotsContract:
    async def test_a_backfill_queues_nothing_if_one_of_its_jobs_was_edited(self, store):
        first, second = [await add_job(store, name) for name in ("first", "second")]
        outdated = replace(backfill_of(second, "backfill1"), version=9)

        assert await store.queue_work([backfill_of(first, "backfill1"), outdated]) == 0

    async def test_a_backfill_queues_nothing_if_a_node_has_decided_its_planned_slot(self, store):
        job = await add_job(store)
        missed = replace(unclaimed(NOW, "missed"), until_us=NOW + 2 * SEC, count=3)
        await store.decide("n1", [decision(job, unclaimed_slots=(missed,))], NOW)
        runs = [backfill_of(job, "backfill1", NOW - SEC), backfill_of(job, "", NOW + SEC)]

        assert await store.queue_work(runs) == 0

    async def test_withdrawing_deletes_the_unstarted_runs_with_their_links(self, store):
        job = await add_job(store)
        started = backfill_of(job, "backfill1", NOW - 2 * SEC)
        unstarted = [backfill_of(job, "backfill1", NOW - SEC), backfill_of(job, "")]
        await store.queue_work([started, *unstarted])
        await store.take_queued("n1", NOW + SEC, 1, [started.key])
        keys = [new.key for new in (started, *unstarted)]

        withdrawn = await store.withdraw_backfills(keys, NOW)

        assert withdrawn == {new.key for new in unstarted}
        assert list(await store.get_runs(keys)) == [started.key]
        assert list(await store.read_passes(keys)) == [started.key]

    async def test_a_withdrawn_slot_that_the_cursor_has_passed_is_missed(self, store):
        job = await add_job(store)
        planned = backfill_of(job, "")
        await store.queue_work([planned])
        await store.decide("n1", [decision(job)], NOW)

        await store.withdraw_backfills([planned.key], NOW)

        assert (await store.get_run(planned.key)).state == "missed"

    async def test_cancelling_a_moved_run_leaves_a_plain_skipped_slot(self, store):
        job = await add_job(store)
        moved = RunKey(NOW + SEC, job.id, replacement_id(NOW))
        skipped = unclaimed(NOW, "skipped", f"by_hand: {moved.id} runs instead: moving day")
        await store.decide("n1", [decision(job, unclaimed_slots=(skipped,))], NOW)
        await store.enqueue(replace(new_run(job), key=moved), NOW)

        await store.request_cancel(moved, NOW)

        begun, last_skipped = (await store.last_runs([job.id], NOW))[job.id]
        assert begun is None
        assert last_skipped.skip_note == "moving day"

    async def test_a_mark_is_stored_once_as_a_linked_success(self, store):
        job = await add_job(store)
        await store.enqueue(new_run(job, ""), NOW)
        slot = RunKey(NOW, job.id)
        await ended(store, slot, failures="count")
        mark = replace(new_run(job, "r1"), work=slot, reason="marked_done: by ann")

        assert await store.add_mark(mark, NOW + 9, 1)
        assert not await store.add_mark(mark, NOW + 10, 1)

        [(_, stored)] = await store.stand_ins([slot])
        assert stored.state == "succeeded"
        assert stored.started_us is None
        assert stored.finished_us == NOW + 9
        assert stored.reason == "marked_done: by ann"
        assert await store.list_runs(RunFilter(states=("succeeded",)), 5) == [stored]
        assert (await store.get_job(job.id)).failures == 0

    async def test_a_mark_keeps_failures_that_its_caller_has_not_seen(self, store):
        job = await add_job(store)
        await store.enqueue(new_run(job, ""), NOW)
        slot = RunKey(NOW, job.id)
        await ended(store, slot, failures="count")

        await store.add_mark(replace(new_run(job, "r1"), work=slot), NOW + 9, 2)

        assert (await store.get_job(job.id)).failures == 1

    @pytest.mark.parametrize("unfinished", ["", "r1"], ids=["the slot", "its retry"])
    async def test_work_with_an_unfinished_run_gets_no_mark(self, store, unfinished):
        job = await add_job(store)
        slot = RunKey(NOW, job.id)
        await store.queue_work([replace(new_run(job, unfinished), work=slot)])

        assert not await store.add_mark(replace(new_run(job, "r2"), work=slot), NOW + 9, 0)

    async def test_the_unfinished_runs_of_a_pass_are_found_through_any_of_its_jobs(self, store):
        named, step, other = [await add_job(store, name) for name in ("named", "step", "other")]
        of_pass = BackfillPass(named.id, NOW, "late orders", repeats=True)
        other_pass = BackfillPass(other.id, NOW, "", repeats=False)
        stored = []
        for job, its_pass in ((step, of_pass), (other, other_pass)):
            new = replace(new_run(job, "backfill1"), work=RunKey(NOW, job.id))
            stored.append(await queued(store, replace(new, backfill_pass=its_pass)))
        of_step, of_other = stored

        assert await store.read_passes([of_step.key, RunKey(NOW, step.id)]) == {
            of_step.key: of_pass
        }
        assert await store.unfinished_pass_runs(named.id, 10) == [of_step]
        assert await store.unfinished_pass_runs(step.id, 10) == [of_step]
        cancelled = await store.request_cancel(of_other.key, NOW)
        assert await store.unfinished_pass_runs(other.id, 10) == []
        assert await store.undone_pass_runs([named.id, other.id], 10) == [cancelled]

    async def test_requeueing_moves_only_the_due_backfills_of_one_job(self, store):
        job = await add_job(store)
        other_job = await add_job(store, "other")
        news = [
            new_run(job, "backfill1"),
            replace(new_run(job, "backfill2"), due_us=NOW + 9),
            new_run(job, "r1"),
            new_run(other_job, "backfill1"),
        ]
        keys = [(await store.enqueue(new, NOW)).key for new in news]

        await store.requeue_backfills(job.id, NOW + 5)

        due_us = [(await store.get_run(key)).due_us for key in keys]
        assert due_us == [NOW + 5, NOW + 9, NOW, NOW]

    async def test_runs_that_are_not_done_are_read_oldest_first(self, store):
        job = await add_job(store)
        skipped = (
            unclaimed(NOW, "skipped", "held"),
            unclaimed(NOW + SEC, "skipped", "nothing_to_do"),  # counts as done
            unclaimed(NOW + 2 * SEC, "skipped", "overlap"),
            unclaimed(NOW + 3 * SEC, "skipped", "backlog"),  # beyond the limit of two
        )
        await store.decide("n1", [decision(job, unclaimed_slots=skipped)], NOW)
        await add_ended_run(store, job, "succeeded", input=INPUT)

        where = RunFilter(without_done=True, oldest_first=True)
        found = await store.runs_of_jobs({job.id: NOW}, where, 2)

        assert [run.reason for run in found[job.id]] == ["held", "overlap"]

    async def test_the_runs_at_a_slot_leave_out_deferred_runs_and_other_jobs(self, store):
        job = await add_job(store)
        other_job = await add_job(store, "other")
        manual_retry = await store.enqueue(new_run(job, "r1"), NOW)
        follower = await store.enqueue(new_run(job, "1-ab"), NOW)
        await store.enqueue(new_run(job, "at-0ab"), NOW)  # "at-" marks a deferred run
        await store.enqueue(new_run(other_job), NOW)

        # Both keys name the same slot.
        found = await store.runs_at_slots([RunKey(NOW, job.id), manual_retry.key])

        assert [run.key for run in found] == [follower.key, manual_retry.key]

    async def test_only_a_later_run_without_input_that_has_not_failed_counts(self, store):
        """Each job left a slot undone at `undone_us`. A run is later if it hadn't ended by then."""
        undone_us, later_us, earlier_us = NOW + 5, NOW + 9, NOW + 2
        names = ("done", "queued", "failed", "with input", "earlier")
        jobs = [await add_job(store, name) for name in names]
        done, waiting, failed, with_input, earlier = jobs
        await add_ended_run(store, done, "succeeded", finished_us=later_us)
        await store.enqueue(new_run(waiting), NOW)
        await add_ended_run(store, failed, "failed", finished_us=later_us)
        await add_ended_run(store, with_input, "succeeded", input=INPUT, finished_us=later_us)
        await add_ended_run(store, earlier, "succeeded", finished_us=earlier_us)
        undone_slots = [
            SlotEnd(job.id, slot_us=NOW + 3, ended_us=undone_us, searched_from_us=NOW)
            for job in jobs
        ]

        assert await store.jobs_with_later_run(undone_slots, NOW) == {done.id, waiting.id}

    async def test_a_retry_inherits_the_period_version_of_the_run_that_it_retries(self, store):
        job = await add_job(store)
        slot = RunKey(NOW, job.id)
        backfill = replace(retry(job, "backfill1", slot), period_version=7)
        of_backfill = replace(retry(job, "r1", slot), retried_trigger_id="backfill1")
        of_slot = retry(job, "r2", slot)

        for new in (backfill, of_backfill, of_slot):
            await queued(store, new)
            await ended(store, new.key, listing="no")

        found = await store.period_versions([backfill.key, of_backfill.key, of_slot.key, slot])
        assert found == {backfill.key: 7, of_backfill.key: 7}

    async def test_a_retry_does_not_inherit_the_request_to_run_the_check(self, store):
        job = await add_job(store)
        slot = RunKey(NOW, job.id)
        checked = replace(retry(job, "r1", slot), asks_check=True)
        plain = replace(retry(job, "r2", slot), retried_trigger_id="r1")

        await store.queue_work([checked])
        await ended(store, checked.key, listing="no")
        await store.queue_work([plain])

        assert await store.asks_check(checked.key)
        assert not await store.asks_check(plain.key)

    async def test_a_slot_gets_one_retry_at_a_time_until_it_is_done(self, store):
        """``queue_work`` returns how many retries it has queued."""
        job = await add_job(store)
        slot = RunKey(NOW, job.id)
        first, rival, second, third = [
            replace(retry(job, f"r{number}", slot), parent="7-1") for number in range(4)
        ]

        # A retry for another version of the job is refused.
        assert await store.queue_work([replace(first, version=9)]) == 0

        # Of two simultaneous retries, one is queued.
        counts = await asyncio.gather(store.queue_work([first]), store.queue_work([rival]))
        assert sorted(counts) == [0, 1]
        [(_, winner)] = await store.stand_ins([slot])
        assert winner.parent == "7-1"

        # Once it has failed, the slot gets another retry, but only under a new key.
        await ended(store, winner.key, state="failed", listing="no")
        assert await store.queue_work([replace(first, key=winner.key)]) == 0
        assert await store.queue_work([second]) == 1

        # After a success, the slot gets no more retries.
        await ended(store, second.key, state="succeeded", listing="no")
        assert await store.queue_work([third]) == 0

    async def test_dismissals_are_stored_once_and_deleted_with_their_job(self, store):
        job = await add_job(store)
        dismissal = Dismissal(job_id=job.id, first_us=1, last_us=2, at_us=NOW)
        of_unknown_job = replace(dismissal, job_id=99)

        for _ in range(2):
            await store.add_dismissals([dismissal, of_unknown_job])
        assert await store.list_dismissals([job.id, of_unknown_job.job_id]) == [dismissal]

        await store.delete_job(job.id)
        assert await store.list_dismissals([job.id]) == []
