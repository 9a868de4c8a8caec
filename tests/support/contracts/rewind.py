"""What is undone after a clock that was ahead is correct again."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from everbell.domain.job import Rights
from everbell.domain.ledger.decision import UnclaimedSlot
from everbell.domain.ledger.rewind import AHEAD_US, AheadJob, decided_too_early, rewind
from everbell.domain.run import RunKey
from everbell.domain.runs.keys import later_key
from everbell.ports.store import Decision, RunFilter, Store, Verdict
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

HOUR = 3600 * SEC
LATER = NOW + HOUR


async def undo(store: Store, now_us: int = NOW) -> int:
    """Move all jobs back, as a node does."""
    found = await store.ahead_jobs(now_us, 100)
    jobs = {job.id: job for job in await store.get_jobs([it.job_id for it in found])}
    rewinds = [
        rewind(jobs[it.job_id], it.first_us, now_us, await store.job_versions(it.job_id))
        for it in found
    ]
    return await store.rewind(rewinds, now_us)


class RewindContract:
    """Decisions made while a clock was ahead."""

    async def test_nothing_is_ahead_while_the_clock_is_right(self, store: Store) -> None:
        job = await add_job(store, schedule="* * * * *")
        past = (unclaimed(NOW - SEC, "missed"), unclaimed(NOW, "skipped"))
        await store.decide("n", [decision(job, unclaimed_slots=past, next_us=NOW + 60 * SEC)], NOW)
        assert await store.ahead_jobs(NOW, 10) == []
        assert await undo(store) == 0
        assert len(await store.list_runs(RunFilter(), 10)) == 2

    async def test_slots_that_never_ran_are_forgotten_and_the_cursor_comes_back(
        self, store: Store
    ) -> None:
        job, other = await add_jobs(
            store, new_job("a", schedule="* * * * *"), new_job("b", schedule="* * * * *")
        )
        slot = NOW + 60 * SEC
        unclaimed_slots = (
            unclaimed(slot, "missed"),
            unclaimed(slot + 60 * SEC, "skipped", "overlap"),
            unclaimed(slot + 120 * SEC, "queued", "worker"),
        )
        await store.decide(
            "n", [decision(job, unclaimed_slots=unclaimed_slots, next_us=LATER)], LATER
        )
        assert await store.ahead_jobs(NOW, 10) == [AheadJob(job_id=job.id, first_us=slot)]
        assert await undo(store) == 1
        assert await store.list_runs(RunFilter(), 10) == []
        assert (await store.get_job(job.id)).next_slot_us == slot
        assert (await store.get_job(other.id)).next_slot_us == other.next_slot_us
        assert await store.ahead_jobs(NOW, 10) == []

    async def test_a_range_that_reaches_into_the_future_is_decided_again_as_a_whole(
        self, store: Store
    ) -> None:
        job = await add_job(store, schedule="@every 1s")
        begin = NOW - 5 * SEC
        many = UnclaimedSlot(
            slot_us=begin, state="missed", reason="misfire", until_us=LATER - SEC, count=3605
        )
        await store.decide("n", [decision(job, unclaimed_slots=(many,), next_us=LATER)], LATER)
        assert await store.ahead_jobs(NOW, 10) == [AheadJob(job_id=job.id, first_us=begin)]
        assert await undo(store) == 1
        assert await store.list_runs(RunFilter(), 10) == []
        back = await store.get_job(job.id)
        assert back.next_slot_us is not None
        assert begin <= back.next_slot_us <= NOW + SEC
        assert back.ranged_until_us < begin

    async def test_a_range_keeps_its_slots_from_before_the_job_was_disabled(
        self, store: Store
    ) -> None:
        job = await add_job(store, schedule="* * * * * *")
        many = UnclaimedSlot(
            slot_us=NOW + SEC, state="missed", reason="misfire", until_us=LATER, count=3600
        )
        await store.decide(
            "n", [decision(job, unclaimed_slots=(many,), next_us=LATER + SEC)], LATER
        )
        disabled = replace(await store.get_job(job.id), enabled=False, next_slot_us=None)
        await store.change_job(disabled, 1, NOW + 3 * SEC + 1)
        assert await undo(store, NOW + 10 * SEC) == 1
        [kept] = await store.list_runs(RunFilter(), 10)
        assert kept.key.slot_us == NOW + SEC
        assert kept.until_us == NOW + 3 * SEC
        assert kept.count == 3
        assert await store.ahead_jobs(NOW + 10 * SEC, 10) == []

    async def test_a_range_is_split_between_the_versions_that_were_enabled(
        self, store: Store
    ) -> None:
        job = await add_job(store, schedule="* * * * * *")
        many = UnclaimedSlot(
            slot_us=NOW + SEC, state="missed", reason="misfire", until_us=LATER, count=3600
        )
        await store.decide(
            "n", [decision(job, unclaimed_slots=(many,), next_us=LATER + SEC)], LATER
        )
        # The last change is made while the correction runs.
        for second, enabled in ((3, True), (5, False), (10, True)):
            job = replace(await store.get_job(job.id), enabled=enabled)
            await store.change_job(job, job.version, NOW + second * SEC + 1)
        assert await undo(store, NOW + 10 * SEC) == 1
        rows = await store.list_runs(RunFilter(states=("missed",)), 10)
        assert [(it.version, it.key.slot_us, it.until_us, it.count) for it in rows] == [
            (2, NOW + 4 * SEC, NOW + 5 * SEC, 2),
            (1, NOW + SEC, NOW + 3 * SEC, 3),
        ]
        assert (await store.get_job(job.id)).next_slot_us == NOW + 11 * SEC
        assert await store.ahead_jobs(NOW + 11 * SEC, 10) == []

    async def test_a_slot_that_ran_keeps_its_row_and_is_not_claimed_again(
        self, store: Store
    ) -> None:
        job = await add_job(store, schedule="* * * * *")
        slot = NOW + 60 * SEC
        both = decision(
            job,
            unclaimed_slots=(unclaimed(slot, "missed"),),
            claims=(claim(slot + 60 * SEC),),
            next_us=LATER,
        )
        [answer] = await store.decide("n", [both], LATER)
        done = end(answer.runs[0], started_us=LATER + 1, finished_us=LATER + 2)
        await store.finish([done], LATER + 2)
        await undo(store)
        [kept] = await store.list_runs(RunFilter(), 10)
        assert kept.key.slot_us == slot + 60 * SEC
        assert kept.state == "succeeded"
        assert kept.started_us == NOW
        assert kept.finished_us == NOW
        back = await store.get_job(job.id)
        again = decision(back, claims=(claim(slot), claim(slot + 60 * SEC)), next_us=LATER)
        [answer] = await store.decide("n", [again], slot + 60 * SEC)
        assert [run.key.slot_us for run in answer.runs] == [slot]

    async def test_a_run_that_is_still_running_gets_no_end(self, store: Store) -> None:
        run = await claimed(store, await add_job(store, cursor=LATER), now_us=LATER)
        await store.mark_running([(run, LATER)], LATER)
        await store.rewind([], NOW)
        running = await store.get_run(run.key)
        assert running.started_us == NOW
        assert running.finished_us is None

    async def test_what_a_person_skipped_stays_skipped(self, store: Store) -> None:
        job = await add_job(store, schedule="* * * * *")
        unclaimed_slots = (unclaimed(NOW + 60 * SEC, "skipped", "by_hand: holiday"),)
        await store.decide(
            "n", [decision(job, unclaimed_slots=unclaimed_slots, next_us=NOW + 120 * SEC)], NOW
        )
        assert await store.ahead_jobs(NOW, 10) == []
        await undo(store)
        assert len(await store.list_runs(RunFilter(), 10)) == 1

    async def test_jobs_made_or_changed_by_a_clock_that_was_ahead_start_from_now(
        self, store: Store
    ) -> None:
        await add_job(store, "first")
        [made] = await store.add_jobs(
            [new_job("made", schedule="* * * * *", cursor=LATER + 60 * SEC)], LATER
        )
        assert await store.ahead_jobs(NOW, 10) == [AheadJob(job_id=made.id, first_us=None)]
        assert await undo(store) == 1
        back = await store.get_job(made.id)
        assert back.created_us == NOW
        assert back.updated_us == NOW
        assert back.next_slot_us is not None
        assert NOW < back.next_slot_us <= NOW + 60 * SEC
        versions = await store.job_versions(made.id)
        assert [one.since_us for one in versions] == [NOW, NOW]
        assert versions[-1].version == 2
        assert back.version == 2
        assert await store.ahead_jobs(NOW, 10) == []

    async def test_intervals_keep_their_phase_and_one_shots_their_only_run(
        self, store: Store
    ) -> None:
        first = LATER + 10 * SEC
        every, once, ran = await store.add_jobs(
            [
                new_job("every", schedule="@every 10s", cursor=first),
                new_job("once", schedule="@every 10s", repeat=False, cursor=first),
                new_job("ran", schedule="@every 10s", repeat=False, cursor=first),
            ]
            if (await add_job(store, "first")).id
            else [],
            LATER,
        )
        await store.decide("n", [replace(decision(ran), next_slot_us=None)], LATER + 9 * SEC)
        await undo(store, NOW + SEC)
        for job in (every, once):
            back = await store.get_job(job.id)
            assert back.next_slot_us == NOW + 10 * SEC
            assert back.created_us == NOW
        assert (await store.get_job(ran.id)).next_slot_us is None

    async def test_a_job_that_changed_meanwhile_is_left_for_the_next_look(
        self, store: Store
    ) -> None:
        job = await add_job(store, schedule="* * * * *")
        early = decision(job, unclaimed_slots=(unclaimed(NOW + 60 * SEC, "missed"),), next_us=LATER)
        await store.decide("n", [early], LATER)
        stale = rewind(job, NOW + 60 * SEC, NOW)
        assert await store.rewind([stale], NOW) == 0
        assert len(await store.ahead_jobs(NOW, 10)) == 1

    async def test_requested_runs_and_leases_do_not_wait_for_the_wrong_time(
        self, store: Store
    ) -> None:
        job = await add_job(store)
        now = replace(new_run(job, "m1", due=LATER), key=RunKey(LATER, job.id, "m1"))
        planned = replace(new_run(job, "i7", due=LATER), key=RunKey(LATER, job.id, "i7"))
        for run in (now, planned):
            await store.enqueue(run, LATER)
        await store.heartbeat(node(lease=LATER + 6 * SEC, heartbeat_us=LATER))
        await store.rewind([], NOW)
        assert (await store.get_run(now.key)).due_us == NOW
        assert (await store.get_run(planned.key)).due_us == LATER
        # The node may be alive, and others may still judge it by the wrong time.
        assert await store.declare_dead(LATER) == []
        await store.rewind([], NOW, [LATER - SEC])
        assert await store.declare_dead(LATER) == []
        await store.rewind([], NOW, [LATER])
        assert await store.declare_dead(NOW + SEC) == ["n1"]

    async def test_a_further_attempt_of_a_slot_ahead_does_not_wait_for_the_slot(
        self, store: Store
    ) -> None:
        job = await add_job(store, cursor=LATER)
        [answer] = await store.decide("n1", [decision(job)], LATER)
        [run] = answer.runs
        await store.recover([Verdict(run=run, state="queued", reason="node_died")], LATER)
        await store.rewind([], NOW)
        assert (await store.get_run(run.key)).due_us == NOW

    async def test_so_does_one_whose_attempt_before_seems_to_end_in_the_future(
        self, store: Store
    ) -> None:
        for name, ended_us in (("a", LATER), ("b", NOW)):
            run = await claimed(store, await add_job(store, name))
            retry = replace(end(run), state="failed", finished_us=ended_us, next_due_us=LATER)
            [answer] = await store.finish([retry], LATER)
            assert answer.run is not None
            gone = Verdict(run=answer.run, state="queued", reason="node_died")
            await store.recover([gone], NOW)
        await store.rewind([], NOW)
        waiting = await store.list_runs(RunFilter(), 10)
        # The other one waits as intended, because its first attempt failed just now.
        assert {run.key.job_id: run.due_us for run in waiting} == {1: NOW, 2: LATER}

    async def test_a_retry_whose_requested_time_is_ahead_again_is_listed_and_counted(
        self, store: Store
    ) -> None:
        job = await add_job(store)
        key = later_key(LATER, job.id, Rights.EXEC, "ab")
        await store.enqueue(replace(new_run(job, due=LATER), key=key), NOW)
        [run] = await store.take_queued("n1", LATER, 1)
        await store.recover([Verdict(run=run, state="queued", reason="node_died")], LATER)
        await store.rewind([], NOW)
        future = RunFilter(future=True, now_us=NOW)
        assert [(run.key, run.due_us) for run in await store.list_runs(future, 9)] == [(key, NOW)]
        assert await store.count_future_runs(future) == 1
        assert await store.future_starts(future, 9) == {job.id: LATER}

    async def test_a_claimed_retry_that_is_handed_back_later_does_not_wait_either(
        self, store: Store
    ) -> None:
        run = await claimed(store, await add_job(store))
        retry = replace(end(run), state="failed", finished_us=LATER, next_due_us=LATER + SEC)
        [answer] = await store.finish([retry], LATER)
        assert answer.run is not None
        await store.rewind([], NOW)
        await store.hand_back([answer.run], NOW)
        assert (await store.get_run(run.key)).due_us == NOW

    async def test_a_release_remembers_the_first_time_that_the_clock_was_set_back_to(
        self, store: Store
    ) -> None:
        await add_job(store)
        for released_us in (NOW + SEC, LATER):
            held = await store.add_hold(hold())
            await store.release(held.id, "skip", released_us)
        for now_us in (NOW, NOW - 60 * SEC):
            await store.rewind([], now_us)
        [job] = await store.due(NOW, 1)
        assert [it.set_back_us for it in job.releases] == [NOW - 60 * SEC, NOW]

    async def test_the_stores_and_the_rule_agree(self, store: Store) -> None:
        job = await add_job(store, schedule="@every 1s")
        slots = [NOW + AHEAD_US + step for step in (0, 1, SEC)]
        unclaimed_slots = tuple(unclaimed(slot, "missed") for slot in slots)
        await store.decide(
            "n", [decision(job, unclaimed_slots=unclaimed_slots, next_us=LATER)], LATER
        )
        rows = await store.list_runs(RunFilter(), 10)
        wanted = {run.key for run in rows if decided_too_early(run, NOW)}
        await undo(store)
        left = {run.key for run in await store.list_runs(RunFilter(), 10)}
        assert {run.key for run in rows} - left == wanted
        assert len(wanted) == 2

    @pytest.mark.parametrize("follows_slot", [True, False])
    async def test_a_delay_that_began_at_a_correct_time_stays(self, store, follows_slot) -> None:
        follower = await add_job(store, "follower", cursor=None, overlap="allow")
        due_us = LATER + HOUR
        expected = {}
        for ended_us, expected_us in ((NOW, due_us), (LATER, NOW)):
            job = await add_job(store, f"ends at {ended_us}", overlap="allow")
            if follows_slot:
                parent = await claimed(store, job)
            else:
                await store.enqueue(new_run(job, "1-ab"), NOW)
                [parent] = await store.take_queued("n1", NOW, 1)
            await store.enqueue(new_run(job), NOW)
            [manual] = await store.take_queued("n1", NOW, 1)
            delayed = new_run(follower, f"1-{job.id}", trigger="chain", due=due_us)
            ends = [
                end(parent, finished_us=ended_us, then=(replace(delayed, parent=parent.id),)),
                end(manual, state="failed", finished_us=ended_us, next_due_us=due_us),
            ]
            await store.finish(ends, ended_us)
            expected[delayed.key] = expected_us
            expected[manual.key] = expected_us
        await store.rewind([], NOW)
        assert {key: (await store.get_run(key)).due_us for key in expected} == expected

    async def test_a_run_that_was_taken_over_does_not_wait_for_a_time_ahead(self, store) -> None:
        job = await add_job(store)
        slot_us = job.next_slot_us
        waiting = UnclaimedSlot(slot_us=slot_us, state="queued", reason="needs", due_us=LATER)
        planned = Decision(
            job_id=job.id,
            project_id=job.project_id,
            version=job.version,
            cursor_us=slot_us,
            next_slot_us=None,
            unclaimed_slots=(waiting,),
        )
        await store.decide("n1", [planned], NOW)
        [run] = await store.take_queued("n1", LATER, 1)
        await store.recover([Verdict(run=run, state="queued", reason="node_died")], NOW)
        await store.rewind([], NOW)
        assert (await store.get_run(run.key)).due_us == NOW
