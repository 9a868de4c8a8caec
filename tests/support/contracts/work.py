"""Links between runs, failed work, and pending reports.

*Work* is what one slot or request asks for; its key is that of its first run, to which retries are
*linked*. Failed work is *listed* until it is done or dismissed. A result's ``listing`` says whether
to list it: "yes", "no", or only "with_input". ``settled_work`` says for each work whether it is
*closed*, so that ``forget_work`` may delete it.

A run's name is its trigger id, which is "" for a slot. Unless a test says otherwise, runs have an
input and end at NOW + 2.
"""

import asyncio

import pytest
from msgspec.structs import replace

from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.ledger.decision import ReplacementRun, UndecidedSlots
from everbell.domain.run import RunKey
from everbell.domain.work.results import PASSED_OVER
from everbell.domain.work.undone import FailedCount
from everbell.ports.health import PendingReport
from everbell.ports.store import JobFilter, Page, Verdict
from everbell.ports.work import WorkFilter, WorkPosition
from support.contracts.making import NOW, SEC, add_job, decision, end, hold, new_run, unclaimed
from support.contracts.open_work import keep_failed_work

ALL = WorkFilter()
ONCE = "@at 2027-01-15T08:00:00Z"
INPUT = '{"data":"é"}'
NO_INPUT = ""
UNKNOWN_ID = 99


async def ended(store, key, state="failed", listing="yes", **values):
    """Claim a queued run and store its result; return that result."""
    [run] = await store.take_queued("n1", NOW + SEC, 1, [key])
    finish = end(run, state=state, listing=listing, **values)
    [result] = await store.finish([finish], NOW)
    assert result.outcome == "stored"
    return finish


async def queued(store, new):
    """Queue a run and return it. With a ``work``, it is linked, even if that work is done."""
    if new.work is None:
        return await store.enqueue(new, NOW)
    assert await store.queue_work([replace(new, replaces_until_us=2 * NOW)]) == 1
    return await store.get_run(new.key)


async def run_to_end(store, job, name, given, work=None, **values):
    """Queue a manual run with the input ``given``, linked to ``work``; end it; return its key."""
    run = await queued(store, replace(new_run(job, name), input=given, work=work))
    await ended(store, run.key, **values)
    return run.key


async def failed(store, job, name, given=INPUT, work=None, **values):
    return await run_to_end(store, job, name, given, work, **values)


async def succeeded(store, job, name, given=INPUT, **values):
    return await run_to_end(store, job, name, given, state="succeeded", **values)


def retry(job, name, work):
    return replace(new_run(job, name, trigger="retry"), work=work)


def retry_id(number):
    """Return a trigger id of the form that marks the retry of a manual run."""
    return f"r{number}m"


async def listed(store, where=ALL, limit=10, after=None):
    """Return the names of the listed work."""
    return [work.key.trigger_id for work in await store.list_failed(where, limit, after)]


async def decide_last_slot(store, job, slot, **values):
    last = replace(decision(job, unclaimed_slots=(slot,), **values), next_slot_us=None)
    await store.decide("n1", [last], NOW)


async def job_that_never_ran(store, reason, is_failed_work=True):
    """Return a one-time job whose slot was missed, or skipped for this reason."""
    job = await add_job(store, schedule=ONCE, overlap="allow")
    slot = unclaimed(NOW, "missed" if reason == "misfire" else "skipped", reason)
    await decide_last_slot(store, job, slot, is_failed_work=is_failed_work)
    return job


async def job_that_failed(store):
    """Return a one-time job whose slot has failed."""
    job = await add_job(store, schedule=ONCE)
    await decide_last_slot(store, job, unclaimed(NOW, "queued"))
    await ended(store, slot_of(job), failures="count")
    return job


async def job_with_moved_slot(store):
    """Return a job whose slot is replaced by a run one second earlier, as by `job run-instead`."""
    job = await add_job(store)
    instead = ReplacementRun(at_us=NOW - SEC, trigger_id=f"i{NOW}", reason="")
    skipped = (unclaimed(NOW, "skipped"),)
    moved = UndecidedSlots(cursor_us=NOW, unclaimed_slots=skipped, instead=instead)
    return await store.change_job(job, job.version, NOW, moved)


def slot_of(job):
    return RunKey(NOW, job.id)


async def is_finished(store, job):
    finished, _ = await store.list_jobs(JobFilter(finished=True), Page(limit=9))
    return job.id in {one.id for one in finished}


async def purge_and_forget(store, work):
    """Delete all history, and forget the work twice, as two nodes may."""
    await store.purge(NOW + SEC, 100)
    await store.forget_work([work])
    await store.forget_work([work])


async def assert_closed_for_good(store, work):
    """Check that nothing counts as failed, and that the work can't return once it is forgotten."""
    assert await store.count_failed(ALL) == FailedCount()
    is_closed = await store.settled_work(9)
    assert is_closed[work]
    await store.forget_work([work])
    assert await store.add_failures([(work, "yes")]) == 0


class WorkContract:
    async def test_every_way_to_fail_lists_the_work_and_filters_find_it(self, store):
        # Of five runs, only the first two qualify.
        job, other = await add_job(store), await add_job(store, "other")
        first = await failed(store, job, "first", listing="with_input")
        timeout = {"state": "timed_out", "started_us": None, "finished_us": NOW + 5}
        await run_to_end(store, job, "timed-out", NO_INPUT, **timeout)
        await failed(store, job, "without-input", NO_INPUT, listing="with_input")
        await failed(store, job, "unwanted", listing="no")
        await succeeded(store, job, "good")

        # A result for the wrong attempt lists nothing, but the loss of that run does.
        await store.enqueue(new_run(other, "lost"), NOW)
        [run] = await store.take_queued("n1", NOW, 1)
        await store.finish([end(replace(run, attempt=7), state="failed", listing="yes")], NOW)
        assert await listed(store) == ["first", "timed-out"]
        await store.recover([Verdict(run=run, state="lost", reason="", listing="yes")], NOW + 9)
        assert await listed(store) == ["first", "timed-out", "lost"]

        # The list has pages and filters.
        assert await listed(store, limit=1, after=WorkPosition(NOW + 2, first)) == ["timed-out"]
        for where, names in (
            (WorkFilter(job_ids=(other.id,), project_ids=(job.project_id,)), ["lost"]),
            (WorkFilter(project_ids=()), []),
            (WorkFilter(from_us=NOW + 5, to_us=NOW + 5), ["timed-out"]),
            (WorkFilter(keys=(first, first), to_us=NOW + 9), ["first"]),
        ):
            assert await listed(store, where) == names, where
            assert await store.count_failed(where) == FailedCount(failed=len(names)), where

        # Deleting a job deletes its failed work.
        await store.delete_job(job.id)
        assert await store.count_failed(ALL) == FailedCount(failed=1)

    async def test_of_simultaneous_retries_of_work_only_one_is_queued(self, store):
        job = await add_job(store)
        work = await failed(store, job, "a")
        for_another_version = replace(retry(job, retry_id(0), work), version=9)
        assert await store.retry_failed([for_another_version]) == 0

        calls = [store.retry_failed([retry(job, retry_id(number), work)]) for number in range(4)]
        queued_counts = await asyncio.gather(*calls)

        assert sum(queued_counts) == 1
        [(_, run)] = await store.stand_ins([work])
        assert await store.read_links([run.key, work]) == [(run.key, work)]
        assert await store.read_input(run.key) == INPUT
        assert await store.count_failed(ALL) == FailedCount(retrying=1)

    async def test_work_can_be_retried_until_a_retry_succeeds(self, store):
        job = await add_job(store)
        work = await failed(store, job, "a")
        failing, cancelled, good, needless = (retry(job, retry_id(n), work) for n in range(4))

        # After a failed retry, the work keeps its first key and time, and shows the retry.
        await store.retry_failed([failing])
        await ended(store, failing.key, "failed", finished_us=NOW + 50)
        [entry] = await store.list_failed(ALL, 10)
        assert entry.key == work
        assert entry.run.key == failing.key
        assert entry.failed_us == NOW + 2
        assert entry.is_retrying is False
        assert entry.input_bytes == len(INPUT.encode())

        # A failed or cancelled retry allows another one. A successful retry closes the work.
        assert await store.retry_failed([cancelled]) == 1
        await store.request_cancel(cancelled.key, NOW)
        assert await store.retry_failed([good]) == 1
        await ended(store, good.key, "succeeded", listing="no")
        assert await store.retry_failed([needless]) == 0
        assert await store.settled_work(10) == {work: True}

        # A later failure lists neither this work, nor work that succeeded at once.
        await store.forget_work([work])
        await failed(store, job, retry_id(8), work=work)
        done_at_once = await succeeded(store, job, "b")
        await failed(store, job, retry_id(9), work=done_at_once)
        assert await store.count_failed(ALL) == FailedCount()
        assert await store.settled_work(10) == {}

    async def test_dismissed_work_only_returns_when_it_is_requested_again(self, store):
        job = await add_job(store)
        work = (await store.enqueue(new_run(job, "dismissed"), NOW)).key
        failure = await ended(store, work, "failed")
        assert await store.dismiss_failed([work], NOW) == 1
        assert await store.dismiss_failed([work], NOW) == 0

        # A repeated result, a bulk retry and `add_failures` don't bring it back.
        await store.finish([failure], NOW)
        assert await store.retry_failed([retry(job, retry_id(1), work)]) == 0
        other = await failed(store, job, "other", listing="no")
        assert await store.add_failures([(work, "yes"), (other, "with_input")]) == 1
        assert await listed(store) == ["other"]

        # A newly requested run of it does, even without an input.
        await failed(store, job, retry_id(2), NO_INPUT, work=work, listing="with_input")
        assert await listed(store) == ["dismissed", "other"]

    async def test_a_dismissal_outlasts_the_failure_of_an_earlier_retry(self, store):
        job = await add_job(store)
        work = await failed(store, job, "a")
        earlier_retry = retry(job, retry_id(1), work)
        await store.retry_failed([earlier_retry])

        await store.dismiss_failed([work], NOW)
        await store.queue_work([earlier_retry])  # a request that is repeated
        await ended(store, earlier_retry.key, "failed")

        assert await store.count_failed(ALL) == FailedCount()

    @pytest.mark.parametrize(
        ("is_failed_work", "listed_at_once", "added_later"),
        [pytest.param(True, [""], 0, id="listed at once"), pytest.param(False, [], 1, id="later")],
    )
    @pytest.mark.parametrize("reason", ["misfire", *PASSED_OVER])
    async def test_a_slot_that_never_ran_is_listed_and_not_finished(
        self, store, reason, is_failed_work, listed_at_once, added_later
    ):
        job = await job_that_never_ran(store, reason, is_failed_work)

        assert await listed(store) == listed_at_once
        assert not await is_finished(store, job)
        assert await store.add_failures([(slot_of(job), "yes")]) == added_later

        await store.dismiss_failed([slot_of(job)], NOW)
        assert await is_finished(store, job)

    @pytest.mark.parametrize("is_failed_work", [True, False])
    async def test_a_slot_with_nothing_to_do_is_never_listed(self, store, is_failed_work):
        job = await job_that_never_ran(store, "nothing_to_do", is_failed_work)

        assert await listed(store) == []
        assert await is_finished(store, job)
        assert await store.add_failures([(slot_of(job), "yes")]) == 0

        await store.dismiss_failed([slot_of(job)], NOW)
        assert await is_finished(store, job)

    async def test_a_release_lists_the_queued_slots_of_one_time_jobs(self, store):
        once, often = await add_job(store, "once", schedule=ONCE), await add_job(store, "often")
        for job in (once, often):
            await decide_last_slot(store, job, unclaimed(NOW, "queued"))
        held = await store.add_hold(replace(hold(), created_us=NOW - SEC))

        await store.release(held.id, "skip", NOW + SEC)

        [work] = await store.list_failed(ALL, 9)
        assert work.key.job_id == once.id

    async def test_only_a_plain_manual_run_after_a_slot_makes_it_good(self, store):
        job = await job_that_never_ran(store, "held")
        deferred_id, retry_of_deferred_id = "at-0a", "r1t"

        # None of these runs does the slot's work.
        await succeeded(store, job, "before-the-slot", NO_INPUT, finished_us=NOW - 1)
        await succeeded(store, job, "with-input", INPUT)
        await succeeded(store, job, deferred_id, NO_INPUT)
        await succeeded(store, job, retry_of_deferred_id, NO_INPUT)
        await failed(store, job, "fails", NO_INPUT, listing="with_input")
        assert await store.count_failed(ALL) == FailedCount(failed=1)

        # A manual run without input counts as a retry of the slot, and its success closes the work.
        manual = await store.enqueue(new_run(job, "plain"), NOW)
        assert await store.count_failed(ALL) == FailedCount(retrying=1)
        await ended(store, manual.key, "succeeded", listing="no")
        await assert_closed_for_good(store, slot_of(job))
        assert await is_finished(store, job)

    async def test_a_later_slot_makes_a_slot_good_but_no_other_work(self, store):
        job = await job_that_never_ran(store, "misfire")
        manual = await failed(store, job, "manual")

        rescheduled = replace(await store.get_job(job.id), next_slot_us=NOW + SEC)
        job = await store.change_job(rescheduled, job.version, NOW)
        assert await listed(store) == ["manual"]

        # That still holds when the later slot is queued, and the job has no next one.
        await decide_last_slot(store, job, unclaimed(NOW + SEC, "queued"))
        assert await store.dismiss_failed([manual], NOW) == 1
        await assert_closed_for_good(store, slot_of(job))

    async def test_a_dismissed_job_is_finished_beyond_its_history(self, store):
        job = await job_that_failed(store)
        await store.dismiss_failed([slot_of(job)], NOW)

        await purge_and_forget(store, slot_of(job))

        assert await store.settled_work(9) == {slot_of(job): False}  # its row stays
        assert await is_finished(store, job)
        assert await store.dismiss_expired(ALL) == 0
        assert await is_finished(store, job)

    async def test_a_job_whose_failure_has_expired_is_finished_once_that_is_dismissed(
        self, store, monkeypatch
    ):
        keep_failed_work(monkeypatch, 0)
        job = await job_that_failed(store)

        await purge_and_forget(store, slot_of(job))

        assert await store.settled_work(9) == {slot_of(job): False}  # its row stays
        assert not await is_finished(store, job)
        assert await store.dismiss_expired(ALL) == 1
        assert await is_finished(store, job)

    async def test_work_that_leaves_the_history_is_counted_until_it_is_dismissed(
        self, store, monkeypatch
    ):
        keep_failed_work(monkeypatch, 0)
        job = await add_job(store)
        all_work = [await failed(store, job, name) for name in "abcd"]
        failed_twice, failed_once, dismissed, retrying = all_work
        second_failure = await failed(store, job, retry_id(1), work=failed_twice)
        await store.dismiss_failed([dismissed], NOW)
        await store.retry_failed([retry(job, retry_id(2), retrying)])

        # A purge deletes the ended runs and their links. It closes all work but that being retried.
        await store.purge(NOW + SEC, 100)
        assert await store.read_links([second_failure]) == []
        assert await store.settled_work(limit=2) == {failed_twice: True, failed_once: True}
        assert await store.settled_work(9, after=failed_once) == {dismissed: True, retrying: False}

        # The two failures count as expired, once each, even if two nodes forget one at once.
        await asyncio.gather(store.forget_work([failed_twice]), store.forget_work(all_work))
        assert await store.count_failed(ALL) == FailedCount(retrying=1, expired=2)
        assert await store.list_expired(WorkFilter(job_ids=(job.id,)), 10) == [(job.id, 2)]

        # Expired work matches neither another project nor a time, and is dismissed only once.
        assert await store.dismiss_expired(WorkFilter(project_ids=(UNKNOWN_ID,))) == 0
        assert await store.dismiss_expired(WorkFilter(from_us=0)) == 0
        assert await store.dismiss_expired(ALL) == 2
        assert await store.dismiss_expired(ALL) == 0

    async def test_a_replacement_is_linked_to_its_slot(self, store):
        job = await job_with_moved_slot(store)

        [(_, replacement)] = await store.stand_ins([slot_of(job)])

        assert replacement.key.slot_us == NOW - SEC

    async def test_a_retry_that_an_old_release_left_unlinked_can_be_linked(self, store):
        job = await job_with_moved_slot(store)
        [(_, at_another_time)] = await store.stand_ins([slot_of(job)])
        work = await failed(store, job, "a")
        unlinked = await succeeded(store, job, retry_id(1))

        # It is found beside all failed work (None), or beside a run with the same job and time.
        for beside, keys in ((None, [unlinked]), ([work], [unlinked]), ([at_another_time.key], [])):
            found = [run.key for run in await store.unlinked_runs(beside, 10)]
            assert found == keys, beside

        # Once linked, its success takes the work off the list. An unknown run does no harm.
        unknown_run = RunKey(NOW, UNKNOWN_ID, retry_id(2))
        await store.add_links({unlinked: work, unknown_run: work})
        assert await store.unlinked_runs(None, 10) == []
        assert await listed(store) == []

    async def test_a_report_only_moves_or_ends_if_it_is_unchanged(self, store):
        """A pending report notes that an alert's message about a job may not have arrived."""
        alert, job = await add_job(store, "alert"), await add_job(store)
        old = PendingReport(
            alert.id, job.id, "missed", message_slot_us=NOW, alert_version=1, queued_us=NOW
        )
        new = replace(old, event="failure")

        # The new report replaces the old one, so ending the old one does nothing.
        for report in (old, new, replace(old, job_id=UNKNOWN_ID)):
            await store.add_report(report)
        await store.end_reports([old])
        assert await store.pending_reports(alert.id, 10) == [new]
        assert await store.pending_reports(alert.id, 10, after=job.id) == []

        # Of two nodes that move it to another message, only one succeeds.
        moved = replace(new, message_slot_us=NOW + 1, alert_version=2, queued_us=NOW + 3)
        target = (moved.message_slot_us, moved.alert_version, moved.queued_us)
        results = await asyncio.gather(*(store.move_reports([new], *target) for _ in range(2)))
        assert sorted(results) == [[], [job.id]]

        await store.end_reports([moved])
        assert await store.pending_reports(alert.id, 10) == []

    async def test_a_test_message_passes_the_messages_that_wait(self, store):
        """The test of an alert is a manual run without input."""
        alert = await add_job(store, "alert", action=NotifyAction(to=("ops@example.com",)))
        for message_id in ("1-first", "1-rest"):
            await store.enqueue(new_run(alert, message_id, trigger="chain"), NOW)
        await store.enqueue(replace(new_run(alert, "text"), input=INPUT), NOW)
        assert len(await store.take_queued("n1", NOW, 10)) == 1  # the other two wait for it

        test = await store.enqueue(new_run(alert, "test", due=NOW - 1), NOW)

        [taken] = await store.take_queued("n1", NOW, 10)
        assert taken.key == test.key
