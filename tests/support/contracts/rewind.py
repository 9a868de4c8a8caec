"""What is undone after a clock that was ahead is correct again.

The true time is NOW, at a full minute. The wrong clock shows AHEAD, an hour later. ``undo`` is a
node's whole correction: it finds the jobs that are ahead, and moves their *cursor* (the first
undecided slot) back. ``correct_times`` only corrects the times of runs, releases and leases.
A *range* is one row for many missed slots. Times are microseconds.
"""

import pytest
from msgspec.structs import replace

from everbell.domain.ledger.decision import UnclaimedSlot
from everbell.domain.ledger.rewind import AHEAD_US, AheadJob, rewind
from everbell.domain.ledger.rewind import AHEAD_US as TOLERANCE_US
from everbell.domain.rights.levels import Rights
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.keys import later_key
from everbell.domain.runs.states import NOT_RUN
from everbell.ports.store import RunFilter, Verdict
from support.contracts.making import (
    NOW,
    SEC,
    add_job,
    add_jobs,
    claim,
    claimed,
    decision,
    end,
    hold,
    new_job,
    new_run,
    node,
    unclaimed,
)

MINUTE = 60 * SEC
HOUR = 3600 * SEC
AHEAD = NOW + HOUR
EVERY_MINUTE = "* * * * *"


def decided_too_early(run: Run, now_us: int) -> bool:
    """Return whether the row of a slot, or range of slots, was written too early and never ran.

    A correct clock never creates a range that extends into the future.
    """
    last_us = run.key.slot_us if run.until_us is None else run.until_us + AHEAD_US
    if not run.key.is_planned or last_us <= now_us + AHEAD_US or run.started_us is not None:
        return False
    if run.state == "queued":
        return run.attempt == 1
    return run.state in NOT_RUN and run.skip_note is None


async def undo(store, now_us=NOW):
    """Move all jobs back, as a node does, and return how many."""
    found = await store.ahead_jobs(now_us, 100)
    jobs = {job.id: job for job in await store.get_jobs([it.job_id for it in found])}
    rewinds = [
        rewind(jobs[it.job_id], it.first_us, now_us, await store.job_versions(it.job_id))
        for it in found
    ]
    return await store.rewind(rewinds, now_us)


async def correct_times(store, now_us=NOW, *, silent_heartbeats=()):
    await store.rewind([], now_us, silent_heartbeats)


async def ahead_jobs(store, now_us=NOW):
    return await store.ahead_jobs(now_us, limit=10)


async def all_runs(store):
    return await store.list_runs(RunFilter(), limit=10)


async def due_time(store, key):
    return (await store.get_run(key)).due_us


async def decide_ahead(store, job, *slots, next_us=AHEAD):
    """Store slots that didn't run, and the job's next slot, by the wrong clock."""
    await store.decide("n", [decision(job, unclaimed_slots=slots, next_us=next_us)], AHEAD)


async def job_that_missed_the_next_hour(store):
    """Add a job with a slot every second, and one missed range from NOW + 1 s to AHEAD."""
    job = await add_job(store, schedule="* * * * * *")
    missed = replace(unclaimed(NOW + SEC, "missed", "misfire"), until_us=AHEAD, count=3600)
    await decide_ahead(store, job, missed, next_us=AHEAD + SEC)
    return await store.get_job(job.id)


async def node_dies(store, run, at_us):
    """Return a claimed run to the queue for its next attempt."""
    await store.recover([Verdict(run=run, state="queued", reason="node_died")], at_us)


async def start_queued_run(store, job, trigger_id):
    await store.enqueue(new_run(job, trigger_id), NOW)
    [run] = await store.take_queued("n1", NOW, limit=1)
    return run


async def start_chained_run(store, job):
    """Start a run that itself follows another run, as its trigger id says."""
    return await start_queued_run(store, job, "1-ab")


class RewindContract:
    """Decisions made while a clock was ahead."""

    async def test_nothing_is_ahead_while_the_clock_is_right(self, store):
        job = await add_job(store, schedule=EVERY_MINUTE)
        past = (unclaimed(NOW - SEC, "missed"), unclaimed(NOW, "skipped"))
        await store.decide("n", [decision(job, unclaimed_slots=past, next_us=NOW + MINUTE)], NOW)

        assert await ahead_jobs(store) == []
        assert await undo(store) == 0
        assert len(await all_runs(store)) == 2

    async def test_slots_that_never_ran_are_forgotten_and_the_cursor_comes_back(self, store):
        job, other = await add_jobs(
            store, new_job("a", schedule=EVERY_MINUTE), new_job("b", schedule=EVERY_MINUTE)
        )
        missed = unclaimed(NOW + MINUTE, "missed")
        skipped = unclaimed(NOW + 2 * MINUTE, "skipped", "overlap")
        queued = unclaimed(NOW + 3 * MINUTE, "queued", "worker")
        await decide_ahead(store, job, missed, skipped, queued)
        assert await ahead_jobs(store) == [AheadJob(job_id=job.id, first_us=missed.slot_us)]

        assert await undo(store) == 1

        assert await all_runs(store) == []
        assert (await store.get_job(job.id)).next_slot_us == missed.slot_us
        assert (await store.get_job(other.id)).next_slot_us == other.next_slot_us
        assert await ahead_jobs(store) == []

    async def test_a_range_that_reaches_into_the_future_is_decided_again_as_a_whole(self, store):
        job = await add_job(store, schedule="@every 1s")
        first_us = NOW - 5 * SEC
        missed = replace(unclaimed(first_us, "missed", "misfire"), until_us=AHEAD - SEC, count=3605)
        await decide_ahead(store, job, missed)
        assert await ahead_jobs(store) == [AheadJob(job_id=job.id, first_us=first_us)]

        assert await undo(store) == 1

        assert await all_runs(store) == []
        job = await store.get_job(job.id)
        assert job.next_slot_us is not None
        assert first_us <= job.next_slot_us <= NOW + SEC
        assert job.ranged_until_us < first_us

    async def test_a_range_keeps_its_slots_from_before_the_job_was_disabled(self, store):
        job = await job_that_missed_the_next_hour(store)
        disabled = replace(job, enabled=False, next_slot_us=None)
        await store.change_job(disabled, job.version, NOW + 3 * SEC + 1)

        assert await undo(store, NOW + 10 * SEC) == 1

        [kept] = await all_runs(store)
        assert kept.key.slot_us == NOW + SEC
        assert kept.until_us == NOW + 3 * SEC
        assert kept.count == 3
        assert await ahead_jobs(store, NOW + 10 * SEC) == []

    async def test_a_range_is_split_between_the_versions_that_were_enabled(self, store):
        job = await job_that_missed_the_next_hour(store)
        # Versions 2, 3 and 4 begin just after these seconds; the last, during the correction.
        for second, enabled in ((3, True), (5, False), (10, True)):
            changed = replace(job, enabled=enabled)
            job = await store.change_job(changed, job.version, NOW + second * SEC + 1)

        assert await undo(store, NOW + 10 * SEC) == 1

        newer, older = await store.list_runs(RunFilter(states=("missed",)), limit=10)
        assert older.version == 1
        assert older.key.slot_us == NOW + SEC
        assert older.until_us == NOW + 3 * SEC
        assert older.count == 3
        assert newer.version == 2
        assert newer.key.slot_us == NOW + 4 * SEC
        assert newer.until_us == NOW + 5 * SEC
        assert newer.count == 2
        assert (await store.get_job(job.id)).next_slot_us == NOW + 11 * SEC
        assert await ahead_jobs(store, NOW + 11 * SEC) == []

    async def test_a_slot_that_ran_keeps_its_row_and_is_not_claimed_again(self, store):
        job = await add_job(store, schedule=EVERY_MINUTE)
        missed_us, ran_us = NOW + MINUTE, NOW + 2 * MINUTE
        missed = unclaimed(missed_us, "missed")
        early = decision(job, unclaimed_slots=(missed,), claims=(claim(ran_us),), next_us=AHEAD)
        [answer] = await store.decide("n", [early], AHEAD)
        [run] = answer.runs
        await store.finish([end(run, started_us=AHEAD + 1, finished_us=AHEAD + 2)], AHEAD + 2)

        await undo(store)

        [kept] = await all_runs(store)
        assert kept.key.slot_us == ran_us
        assert kept.state == "succeeded"
        assert kept.started_us == NOW
        assert kept.finished_us == NOW

        # When both slots are really due, only the missed one is claimed.
        job = await store.get_job(job.id)
        both = decision(job, claims=(claim(missed_us), claim(ran_us)), next_us=AHEAD)
        [answer] = await store.decide("n", [both], ran_us)
        assert [run.key.slot_us for run in answer.runs] == [missed_us]

    async def test_a_run_that_is_still_running_gets_no_end(self, store):
        run = await claimed(store, await add_job(store, cursor=AHEAD), now_us=AHEAD)
        await store.mark_running([(run, AHEAD)])

        await correct_times(store)

        running = await store.get_run(run.key)
        assert running.started_us == NOW
        assert running.finished_us is None

    async def test_what_a_person_skipped_stays_skipped(self, store):
        job = await add_job(store, schedule=EVERY_MINUTE)
        holiday = unclaimed(NOW + MINUTE, "skipped", "by_hand: holiday")
        skip = decision(job, unclaimed_slots=(holiday,), next_us=NOW + 2 * MINUTE)
        await store.decide("n", [skip], NOW)
        assert await ahead_jobs(store) == []

        await undo(store)

        assert len(await all_runs(store)) == 1

    async def test_a_job_created_by_the_wrong_clock_starts_from_now(self, store):
        await add_job(store, "created on time")
        new = new_job("created ahead", schedule=EVERY_MINUTE, cursor=AHEAD + MINUTE)
        [job] = await store.add_jobs([new], AHEAD)
        assert await ahead_jobs(store) == [AheadJob(job_id=job.id, first_us=None)]

        assert await undo(store) == 1

        job = await store.get_job(job.id)
        assert job.created_us == NOW
        assert job.updated_us == NOW
        assert job.next_slot_us is not None
        assert NOW < job.next_slot_us <= NOW + MINUTE
        assert await ahead_jobs(store) == []
        # It gets a new version, so that no node uses the slots that it has computed before.
        original, corrected = await store.job_versions(job.id)
        assert original.since_us == NOW
        assert corrected.since_us == NOW
        assert corrected.version == 2
        assert job.version == 2

    async def test_intervals_keep_their_phase_and_one_shots_their_only_run(self, store):
        await add_job(store, "created on time")
        interval = {"schedule": "@every 10s", "cursor": AHEAD + 10 * SEC}
        new_jobs = [
            new_job("repeating", **interval),
            new_job("one shot", repeat=False, **interval),
            new_job("already ran", repeat=False, **interval),
        ]
        repeating, one_shot, already_ran = await store.add_jobs(new_jobs, AHEAD)
        only_run = replace(decision(already_ran), next_slot_us=None)
        await store.decide("n", [only_run], AHEAD + 9 * SEC)

        await undo(store, now_us=NOW + SEC)

        # The creation moves back by whole intervals: to NOW, not to the time of the correction.
        for job in (repeating, one_shot):
            corrected = await store.get_job(job.id)
            assert corrected.created_us == NOW, job.name
            assert corrected.next_slot_us == NOW + 10 * SEC, job.name
        assert (await store.get_job(already_ran.id)).next_slot_us is None

    async def test_a_job_that_changed_meanwhile_is_left_for_the_next_correction(self, store):
        job = await add_job(store, schedule=EVERY_MINUTE)
        await decide_ahead(store, job, unclaimed(NOW + MINUTE, "missed"))
        # `job` was read before that decision, so its cursor is outdated.
        outdated = rewind(job, first_us=NOW + MINUTE, now_us=NOW)

        assert await store.rewind([outdated], NOW) == 0
        assert len(await ahead_jobs(store)) == 1

    async def test_a_manual_run_is_due_now_unless_it_was_moved_to_a_chosen_time(self, store):
        job = await add_job(store)
        manual = RunKey(AHEAD, job.id, "m1")
        moved = RunKey(AHEAD, job.id, "i7")  # "i" marks a run instead of a skipped slot
        for key in (manual, moved):
            await store.enqueue(replace(new_run(job, due=AHEAD), key=key), AHEAD)

        await correct_times(store)

        assert await due_time(store, manual) == NOW
        assert await due_time(store, moved) == AHEAD

    async def test_a_lease_that_is_ahead_only_ends_once_its_node_is_silent(self, store):
        await store.heartbeat(node("n1", lease=AHEAD + 6 * SEC, heartbeat_us=AHEAD))

        # The node may be alive, and others may still judge it by the wrong time.
        await correct_times(store)
        assert await store.declare_dead(AHEAD) == []

        # It isn't silent if it has sent a heartbeat after the one that was observed.
        await correct_times(store, silent_heartbeats=[AHEAD - SEC])
        assert await store.declare_dead(AHEAD) == []

        # If the observed heartbeat is still its last, the lease ends now.
        await correct_times(store, silent_heartbeats=[AHEAD])
        assert await store.declare_dead(NOW + SEC) == ["n1"]

    async def test_a_further_attempt_of_a_slot_ahead_does_not_wait_for_the_slot(self, store):
        run = await claimed(store, await add_job(store, cursor=AHEAD), now_us=AHEAD)
        await node_dies(store, run, at_us=AHEAD)

        await correct_times(store)

        assert await due_time(store, run.key) == NOW

    async def test_a_queued_retry_is_due_now_only_if_its_failure_seems_to_be_ahead(self, store):
        async def queued_retry(job_name, *, failed_us):
            run = await claimed(store, await add_job(store, job_name))
            failure = end(run, state="failed", finished_us=failed_us, next_due_us=AHEAD)
            [answer] = await store.finish([failure], AHEAD)
            assert answer.run is not None
            await node_dies(store, answer.run, at_us=NOW)
            return run.key

        failed_ahead = await queued_retry("a", failed_us=AHEAD)
        failed_just_now = await queued_retry("b", failed_us=NOW)

        await correct_times(store)

        due_times = {run.key: run.due_us for run in await all_runs(store)}
        assert due_times == {failed_ahead: NOW, failed_just_now: AHEAD}

    async def test_a_retry_whose_requested_time_is_ahead_again_is_listed_and_counted(self, store):
        job = await add_job(store)
        key = later_key(AHEAD, job.id, Rights.EXEC, "ab")
        await store.enqueue(replace(new_run(job, due=AHEAD), key=key), NOW)
        [run] = await store.take_queued("n1", AHEAD, limit=1)
        await node_dies(store, run, at_us=AHEAD)

        await correct_times(store)

        future = RunFilter(future=True, now_us=NOW)
        [listed] = await store.list_runs(future, limit=9)
        assert listed.key == key
        assert listed.due_us == NOW
        assert await store.count_future_runs(future) == 1
        assert await store.future_starts(future, limit=9) == {job.id: AHEAD}

    async def test_a_claimed_retry_that_is_handed_back_after_the_correction_is_due_now(self, store):
        run = await claimed(store, await add_job(store))
        failure = end(run, state="failed", finished_us=AHEAD, next_due_us=AHEAD + SEC)
        [answer] = await store.finish([failure], AHEAD)
        assert answer.run is not None

        await correct_times(store)
        await store.hand_back([answer.run], NOW)

        assert await due_time(store, run.key) == NOW

    async def test_a_release_remembers_the_first_time_that_the_clock_was_set_back_to(self, store):
        await add_job(store)
        for released_us in (NOW + SEC, AHEAD):
            held = await store.add_hold(hold())
            await store.release(held.id, "skip", released_us)

        # The earlier release is within the tolerance of NOW, so only the second step finds it.
        await correct_times(store, NOW)
        await correct_times(store, NOW - MINUTE)

        [job] = await store.due(NOW, limit=1)
        earlier, later = job.releases
        assert earlier.set_back_us == NOW - MINUTE
        assert later.set_back_us == NOW

    async def test_the_store_deletes_the_rows_that_the_rule_calls_too_early(self, store):
        job = await add_job(store, schedule="@every 1s")
        # The first slot is just within the tolerance, and the two others are beyond it.
        slots = [unclaimed(NOW + TOLERANCE_US + extra_us, "missed") for extra_us in (0, 1, SEC)]
        await decide_ahead(store, job, *slots)
        before = await all_runs(store)
        too_early = {run.key for run in before if decided_too_early(run, NOW)}

        await undo(store)

        deleted = {run.key for run in before} - {run.key for run in await all_runs(store)}
        assert deleted == too_early
        assert len(too_early) == 2

    @pytest.mark.parametrize("start_parent", [claimed, start_chained_run], ids=["slot", "chained"])
    async def test_a_delay_stays_only_if_it_began_at_a_correct_time(self, store, start_parent):
        follower_job = await add_job(store, "follower", cursor=None, overlap="allow")
        delay_end_us = AHEAD + HOUR

        async def begin_delays(*, at_us):
            """End two runs, one with a delayed follower and one with a retry; return both keys."""
            job = await add_job(store, f"ends at {at_us}", overlap="allow")
            parent = await start_parent(store, job)
            manual = await start_queued_run(store, job, "m1")
            follower = new_run(follower_job, f"1-{job.id}", trigger="chain", due=delay_end_us)
            success = end(parent, finished_us=at_us, then=(replace(follower, parent=parent.id),))
            failure = end(manual, state="failed", finished_us=at_us, next_due_us=delay_end_us)
            await store.finish([success, failure], at_us)
            return follower.key, manual.key

        correct_follower, correct_retry = await begin_delays(at_us=NOW)
        wrong_follower, wrong_retry = await begin_delays(at_us=AHEAD)

        await correct_times(store)

        assert await due_time(store, correct_follower) == delay_end_us
        assert await due_time(store, correct_retry) == delay_end_us
        assert await due_time(store, wrong_follower) == NOW
        assert await due_time(store, wrong_retry) == NOW

    async def test_a_run_that_was_taken_over_does_not_wait_for_a_time_ahead(self, store):
        # A slot waits for other jobs until AHEAD. A node with the wrong clock claims it, and dies.
        job = await add_job(store)
        waiting = UnclaimedSlot(slot_us=NOW, state="queued", reason="needs", due_us=AHEAD)
        last_slot = replace(decision(job, unclaimed_slots=(waiting,)), next_slot_us=None)
        await store.decide("n1", [last_slot], NOW)
        [run] = await store.take_queued("n1", AHEAD, limit=1)
        await node_dies(store, run, at_us=NOW)

        await correct_times(store)

        assert await due_time(store, run.key) == NOW
