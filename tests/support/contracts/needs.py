"""Runs that wait for other jobs."""

from __future__ import annotations

from msgspec.structs import replace

from everbell.domain.health.stalls import OVERDUE_US
from everbell.domain.job import Needs
from everbell.domain.ledger.decision import UnclaimedSlot
from everbell.domain.run import RunKey
from everbell.ports.needs import MovedWait
from everbell.ports.store import RunFilter
from support.contracts.making import (
    NOW,
    SEC,
    add_job,
    add_jobs,
    decision,
    end,
    new_job,
    new_run,
    project,
    unclaimed,
)

HOUR = 3600 * SEC


def waits(slot_us, due_us=NOW + HOUR):
    return UnclaimedSlot(slot_us=slot_us, state="queued", reason="needs", due_us=due_us)


async def decide(store, job, *unclaimed_slots):
    [answer] = await store.decide(
        "n1", [decision(await store.get_job(job.id), unclaimed_slots=unclaimed_slots)], NOW
    )
    assert answer.outcome == "done"


async def enqueue(store, job, slot_us, name, **values):
    new = replace(new_run(job), key=RunKey(slot_us, job.id, name), **values)
    return (await store.enqueue(new, NOW)).key


class NeedsContract:
    async def test_a_waiting_slot_is_only_claimed_after_its_wait_or_an_advance(self, store):
        job = await add_job(store, overlap="allow")
        await decide(store, job, waits(NOW), waits(NOW + SEC))
        key = RunKey(NOW, job.id)
        assert await store.take_queued("n1", NOW + HOUR - 1, 10) == []
        assert await store.advance([key, RunKey(5, job.id)], NOW + 7) == 1
        assert await store.advance([key], NOW + 9) == 0
        [run] = await store.take_queued("n1", NOW + 9, 10)
        assert run.key == key
        assert run.due_us == NOW + 7
        assert run.reason == "needs"
        [run] = await store.take_queued("n1", NOW + HOUR, 10)
        assert run.key.slot_us == NOW + SEC

    async def test_advance_keeps_the_slot_and_leaves_other_runs_alone(self, store):
        job = await add_job(store)
        await decide(store, job, waits(NOW + SEC))
        later = {"due_us": NOW + HOUR, "trigger": "retry"}
        retry = await enqueue(store, job, NOW, "r1", reason="needs: retry of 1-1", **later)
        other = await enqueue(store, job, NOW, "r2", reason="needsome", **later)
        keys = [RunKey(NOW + SEC, job.id), retry, other]
        assert await store.advance(keys, NOW) == 2
        assert [(await store.get_run(it)).due_us for it in keys] == [NOW + SEC, NOW, NOW + HOUR]

    async def test_the_delay_of_a_second_attempt_is_not_a_wait(self, store):
        job = await add_job(store)
        await decide(store, job, waits(NOW, NOW + 1))
        [run] = await store.take_queued("n1", NOW + 1, 1)
        [again] = await store.finish([end(run, state="failed", next_due_us=NOW + HOUR)], NOW + 2)
        await store.hand_back([again.run], NOW + 3)
        assert await store.waiting_runs(NOW + 3, 10) == []
        assert await store.advance([run.key], NOW + 3) == 0

    async def test_a_repeated_decision_does_not_undo_an_advance(self, store):
        job = await add_job(store)
        await decide(store, job, waits(NOW))
        await store.advance([RunKey(NOW, job.id)], NOW)
        await decide(store, job, waits(NOW))
        assert (await store.get_run(RunKey(NOW, job.id))).due_us == NOW

    async def test_a_wait_is_only_moved_from_the_state_that_was_read(self, store):
        job = await add_job(store, overlap="allow")
        await decide(store, job, waits(NOW, NOW + SEC), waits(NOW + 1), waits(NOW + 2))
        claimed, advanced, waiting = await store.waiting_runs(NOW, 10)
        await store.take_queued("n1", NOW + SEC, 1)
        await store.advance([advanced.key], NOW + SEC)
        later = NOW + 2 * HOUR
        moves = [MovedWait(run=it, due_us=later, version=7) for it in (claimed, advanced, waiting)]
        assert [await store.move_waits(moves) for _ in range(2)] == [1, 0]
        moved = replace(waiting, due_us=later, wait_version=7)
        assert await store.waiting_runs(NOW + SEC, 10) == [moved]
        stale = MovedWait(run=replace(moved, wait_version=1), due_us=NOW, version=8)
        assert await store.move_waits([stale]) == 0

    async def test_waiting_runs_are_listed_in_pages(self, store):
        one, two = await add_jobs(store, new_job("one"), new_job("two"))
        await decide(
            store, one, waits(NOW), waits(NOW + 1, NOW + SEC), unclaimed(NOW + 2, "queued")
        )
        await decide(store, two, waits(NOW), waits(NOW + 1, NOW + 2 * SEC))
        two = await store.change_job(await store.get_job(two.id), two.version, NOW)
        first = await store.waiting_runs(NOW + SEC, 2)
        assert [(it.key, it.due_us, it.version) for it in first] == [
            (RunKey(NOW + 1, two.id), NOW + 2 * SEC, 2),
            (RunKey(NOW, one.id), NOW + HOUR, 1),
        ]
        rest = await store.waiting_runs(NOW + SEC, 2, first[-1])
        assert [it.key for it in rest] == [RunKey(NOW, two.id)]
        assert await store.waiting_runs(NOW + HOUR, 2, first[0]) == []

    async def test_named_jobs_come_with_their_copies(self, store):
        each, plain, _ = await add_jobs(
            store, new_job("each", run_on="each"), new_job('ä "b"'), new_job("other")
        )
        second = await store.add_project(project("second"))
        copy, _ = await add_jobs(
            store, replace(new_job("each@a"), copy_of=each.id), new_job("each", second.id)
        )
        names = [(1, "each"), (1, plain.name), (1, "each@a"), (1, "none"), (second.id, "other")]
        assert await store.named_jobs(names) == [each, plain, copy]
        assert await store.named_jobs([(1, "each")]) == [each, copy]

    async def test_needing_jobs_match_whole_names_in_the_field_only(self, store):
        one, two, *_ = await add_jobs(
            store,
            new_job("one", needs=Needs(jobs=("a", 'ä "b"'))),
            new_job("two", needs=Needs(jobs=("ab",)), description="a"),
            new_job("data", data={"needs": {"jobs": ["a"]}}),
            new_job("a"),
        )
        second = await store.add_project(project("second"))
        [far] = await add_jobs(store, new_job("far", second.id, needs=Needs(jobs=("a",))))
        assert await store.needing_jobs(1, "a", 10) == [one]
        assert await store.needing_jobs(1, 'ä "b"', 10) == [one]
        assert await store.needing_jobs(1, None, 10) == [one, two]
        assert await store.needing_jobs(None, None, 10) == [one, two, far]
        assert await store.needing_jobs(None, "a", 1) == [one]

    async def test_slot_runs_are_those_of_the_latest_planned_and_backfilled_slots(self, store):
        job, other = await add_jobs(store, new_job("job"), new_job("other"))
        await decide(store, job, unclaimed(NOW, "missed"), unclaimed(NOW + 10, "queued"))
        retry = await enqueue(store, job, NOW, "r1", trigger="retry")
        await enqueue(store, job, NOW + 2, "m1")
        filled = await enqueue(store, job, NOW + 5, "backfill1", trigger="backfill")
        times = (NOW - 1, NOW + 3, NOW + 9, NOW + 10)
        found = await store.slot_runs([*((job.id, at) for at in times), (other.id, NOW + 10)])
        planned = RunKey(NOW, job.id)
        assert [[run.key for run in runs] for runs in found] == [
            [],
            [planned, retry],
            [planned, retry, filled],
            [RunKey(NOW + 10, job.id)],
            [],
        ]

    async def test_the_manual_backfill_of_a_stopped_job_is_among_the_slot_runs(self, store):
        [job] = await add_jobs(store, new_job("job"))
        filled = await enqueue(store, job, NOW, "backfill1", trigger="manual")

        [found] = await store.slot_runs([(job.id, NOW + 1)])

        assert [run.key for run in found] == [filled]

    async def test_lateness_and_stalls_count_from_the_end_of_the_wait(self, store):
        job = await add_job(store)
        await store.decide(
            "n1", [decision(job, next_us=NOW + 9 * HOUR, unclaimed_slots=(waits(NOW),))], NOW
        )

        async def stalled(now_us):
            return await store.suspects(now_us, now_us - OVERDUE_US, 10)

        assert await stalled(NOW + HOUR + OVERDUE_US - 1) == []
        assert await stalled(NOW + HOUR + OVERDUE_US) == [job.id]
        [run] = await store.take_queued("n1", NOW + HOUR, 1)
        await store.finish([end(run, started_us=NOW + HOUR + 5)], NOW + HOUR + 9)
        assert await store.list_runs(RunFilter(late=True), 10) == []
