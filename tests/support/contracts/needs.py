"""Runs that wait for other jobs.

A waiting run is queued with the reason ``needs``. Its due time is its *deadline*, at which it gives
up. ``advance`` ends a wait early, and ``move_waits`` changes the deadline; both return how many
runs they have changed. Times are microseconds, so NOW and NOW + 1 are different slots.
"""

from msgspec.structs import replace

from everbell.domain.health.stalls import OVERDUE_US
from everbell.domain.jobs.policies import Needs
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
DEADLINE = NOW + HOUR


def waiting_slot(slot_us, *, deadline=DEADLINE):
    return UnclaimedSlot(slot_us=slot_us, state="queued", reason="needs", due_us=deadline)


async def add_slots(store, job, *slots):
    """Store rows for planned slots that no node has claimed."""
    job = await store.get_job(job.id)
    [answer] = await store.decide("n1", [decision(job, unclaimed_slots=slots)], NOW)
    assert answer.outcome == "done"


async def enqueue(store, job, slot_us, trigger_id, **values):
    """Queue a run that isn't a planned slot, and return its key."""
    new = replace(new_run(job), key=RunKey(slot_us, job.id, trigger_id), **values)
    return (await store.enqueue(new, NOW)).key


async def due_time(store, key):
    return (await store.get_run(key)).due_us


class NeedsContract:
    async def test_a_waiting_slot_is_only_claimed_after_its_wait_or_an_advance(self, store):
        job = await add_job(store, overlap="allow")
        await add_slots(store, job, waiting_slot(NOW), waiting_slot(NOW + SEC))
        first, second = RunKey(NOW, job.id), RunKey(NOW + SEC, job.id)
        unknown = RunKey(5, job.id)
        assert await store.take_queued("n1", DEADLINE - 1, limit=10) == []

        # An advance makes the first slot due at that time. Repeating it changes nothing.
        assert await store.advance([first, unknown], now_us=NOW + 7) == 1
        assert await store.advance([first], now_us=NOW + 9) == 0
        [run] = await store.take_queued("n1", NOW + 9, limit=10)
        assert run.key == first
        assert run.due_us == NOW + 7
        assert run.reason == "needs"

        # The second slot is claimed at its deadline.
        [run] = await store.take_queued("n1", DEADLINE, limit=10)
        assert run.key == second

    async def test_advance_makes_only_waiting_runs_due_and_not_before_their_slot(self, store):
        job = await add_job(store)
        await add_slots(store, job, waiting_slot(NOW + SEC))
        future_slot = RunKey(NOW + SEC, job.id)
        retry = {"due_us": DEADLINE, "trigger": "retry"}
        waiting = await enqueue(store, job, NOW, "r1", reason="needs: retry of 1-1", **retry)
        not_waiting = await enqueue(store, job, NOW, "r2", reason="needsome", **retry)

        assert await store.advance([future_slot, waiting, not_waiting], NOW) == 2

        assert await due_time(store, future_slot) == NOW + SEC
        assert await due_time(store, waiting) == NOW
        assert await due_time(store, not_waiting) == DEADLINE

    async def test_the_delay_of_a_second_attempt_is_not_a_wait(self, store):
        job = await add_job(store)
        await add_slots(store, job, waiting_slot(NOW, deadline=NOW + 1))
        [run] = await store.take_queued("n1", NOW + 1, limit=1)

        # The run fails, and its second attempt returns to the queue for an hour.
        [retry] = await store.finish([end(run, state="failed", next_due_us=NOW + HOUR)], NOW + 2)
        await store.hand_back([retry.run], NOW + 3)

        assert await store.waiting_runs(NOW + 3, limit=10) == []
        assert await store.advance([run.key], NOW + 3) == 0

    async def test_a_repeated_decision_does_not_undo_an_advance(self, store):
        job = await add_job(store)
        key = RunKey(NOW, job.id)
        await add_slots(store, job, waiting_slot(NOW))
        await store.advance([key], NOW)

        await add_slots(store, job, waiting_slot(NOW))

        assert await due_time(store, key) == NOW

    async def test_a_deadline_is_only_moved_if_the_run_is_unchanged_since_it_was_read(self, store):
        # Three waiting runs are read. Then a node claims the first, and the second is advanced.
        job = await add_job(store, overlap="allow")
        soon_due = waiting_slot(NOW, deadline=NOW + SEC)
        await add_slots(store, job, soon_due, waiting_slot(NOW + 1), waiting_slot(NOW + 2))
        read = await store.waiting_runs(NOW, limit=10)
        _, advanced, unchanged = read
        await store.take_queued("n1", NOW + SEC, limit=1)
        await store.advance([advanced.key], NOW + SEC)

        # Only the third gets the deadline of the job's version 7, and only once.
        moves = [MovedWait(run=run, due_us=DEADLINE + HOUR, version=7) for run in read]
        assert await store.move_waits(moves) == 1
        assert await store.move_waits(moves) == 0
        moved = replace(unchanged, due_us=DEADLINE + HOUR, wait_version=7)
        assert await store.waiting_runs(NOW + SEC, limit=10) == [moved]

        # An outdated version is refused even if the deadline matches.
        outdated = replace(moved, wait_version=1)
        assert await store.move_waits([MovedWait(run=outdated, due_us=NOW, version=8)]) == 0

    async def test_waiting_runs_are_listed_by_deadline_in_pages(self, store):
        job, edited = await add_jobs(store, new_job("job"), new_job("edited"))
        asked_us = NOW + SEC
        expired = waiting_slot(NOW + 1, deadline=asked_us)
        not_waiting = unclaimed(NOW + 2, "queued")
        soon_due = waiting_slot(NOW + 1, deadline=asked_us + SEC)
        await add_slots(store, job, waiting_slot(NOW), expired, not_waiting)
        await add_slots(store, edited, waiting_slot(NOW), soon_due)
        await store.change_job(await store.get_job(edited.id), edited.version, NOW)

        first, second = await store.waiting_runs(asked_us, limit=2)
        [third] = await store.waiting_runs(asked_us, limit=2, after=second)

        assert first.key == RunKey(soon_due.slot_us, edited.id)
        assert first.due_us == soon_due.due_us
        assert first.version == 2  # the current version of its job
        assert second.key == RunKey(NOW, job.id)
        assert second.due_us == DEADLINE
        assert second.version == 1
        assert third.key == RunKey(NOW, edited.id)
        # At their deadline, the second and third run no longer wait.
        assert await store.waiting_runs(DEADLINE, limit=2, after=first) == []

    async def test_named_jobs_come_with_their_copies(self, store):
        each, plain, _ = await add_jobs(
            store, new_job("each", run_on="each"), new_job('ä "b"'), new_job("other")
        )
        own, foreign = each.project_id, (await store.add_project(project("second"))).id
        copy, _ = await add_jobs(
            store, replace(new_job("each@a"), copy_of=each.id), new_job("each", foreign)
        )
        existing = [(own, "each"), (own, plain.name), (own, "each@a")]
        unknown = [(own, "none"), (foreign, "other")]

        assert await store.named_jobs(existing + unknown) == [each, plain, copy]
        assert await store.named_jobs([(own, "each")]) == [each, copy]

    async def test_needing_jobs_match_whole_names_in_the_field_only(self, store):
        needs_a, needs_ab, *_ = await add_jobs(
            store,
            new_job("needs a", needs=Needs(jobs=("a", 'ä "b"'))),
            new_job("needs ab", needs=Needs(jobs=("ab",)), description="a"),
            new_job("only in data", data={"needs": {"jobs": ["a"]}}),
            new_job("a"),
        )
        second = await store.add_project(project("second"))
        [foreign] = await add_jobs(store, new_job("foreign", second.id, needs=Needs(jobs=("a",))))

        async def needing(*, project_id=None, name=None, limit=10):
            return await store.needing_jobs(project_id, name, limit)

        assert await needing(project_id=1, name="a") == [needs_a]
        assert await needing(project_id=1, name='ä "b"') == [needs_a]
        assert await needing(project_id=1) == [needs_a, needs_ab]
        assert await needing() == [needs_a, needs_ab, foreign]
        assert await needing(name="a", limit=1) == [needs_a]

    async def test_slot_runs_are_those_of_the_latest_planned_and_backfilled_slots(self, store):
        job, job_without_runs = await add_jobs(store, new_job("job"), new_job("other"))
        await add_slots(store, job, unclaimed(NOW, "missed"), unclaimed(NOW + 10, "queued"))
        first_slot, second_slot = RunKey(NOW, job.id), RunKey(NOW + 10, job.id)
        retry = await enqueue(store, job, first_slot.slot_us, "r1", trigger="retry")
        manual = await enqueue(store, job, NOW + 2, "m1")
        backfill = await enqueue(store, job, NOW + 5, "backfill1", trigger="backfill")
        # For a job and a time: the runs of its latest slots up to then. No manual run is a slot's.
        expected = {
            (job.id, first_slot.slot_us - 1): [],
            (job.id, manual.slot_us + 1): [first_slot, retry],
            (job.id, second_slot.slot_us - 1): [first_slot, retry, backfill],
            (job.id, second_slot.slot_us): [second_slot],
            (job_without_runs.id, second_slot.slot_us): [],
        }

        answers = await store.slot_runs(list(expected))

        keys = [[run.key for run in runs] for runs in answers]
        assert dict(zip(expected, keys, strict=True)) == expected

    async def test_the_manual_backfill_of_a_stopped_job_is_among_the_slot_runs(self, store):
        [job] = await add_jobs(store, new_job("job"))
        backfill = await enqueue(store, job, NOW, "backfill1", trigger="manual")

        [found] = await store.slot_runs([(job.id, NOW + 1)])

        assert [run.key for run in found] == [backfill]

    async def test_lateness_and_stalls_count_from_the_end_of_the_wait(self, store):
        job = await add_job(store)
        waiting = decision(job, unclaimed_slots=(waiting_slot(NOW),), next_us=NOW + 9 * HOUR)
        await store.decide("n1", [waiting], NOW)

        async def stalled_jobs(now_us):
            return await store.suspects(now_us, before_us=now_us - OVERDUE_US, limit=10)

        assert await stalled_jobs(DEADLINE + OVERDUE_US - 1) == []
        assert await stalled_jobs(DEADLINE + OVERDUE_US) == [job.id]

        # A start just after the deadline isn't late, although the slot was an hour earlier.
        [run] = await store.take_queued("n1", DEADLINE, limit=1)
        await store.finish([end(run, started_us=DEADLINE + 5)], DEADLINE + 9)
        assert await store.list_runs(RunFilter(late=True), limit=10) == []
