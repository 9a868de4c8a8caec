"""``due`` lists the jobs with a slot to decide, and ``decide`` stores what happens to their slots.

A slot is a planned time, and a job's *cursor* is its first undecided slot: NOW for a new job. By
default, ``decision(job)`` claims that slot and moves the cursor on by a minute; ``claimed`` also
stores the decision. A *range* is one row for many slots that didn't run. Times are microseconds.
"""

import asyncio

import pytest
from msgspec.structs import replace

from everbell.domain.ledger.decision import UndecidedSlots
from everbell.domain.run import Run, RunKey
from everbell.ports.store import Claim, OwnShards, RunFilter
from support.contracts.making import (
    NOW,
    SEC,
    add_job,
    add_jobs,
    claim,
    claimed,
    decision,
    definition,
    end,
    hold,
    new_job,
    new_run,
    unclaimed,
)

MINUTE = 60 * SEC


async def decide(store, one_decision, node="n1"):
    """Store one decision, and return its answer."""
    [answer] = await store.decide(node, [one_decision], NOW)
    return answer


async def due_ids(store, until_us, limit=10, **options):
    return [job.id for job in await store.due(until_us, limit, **options)]


async def all_runs(store):
    """Return the runs, newest slot first."""
    return await store.list_runs(RunFilter(), limit=10)


async def stored_cursor(store, job):
    return (await store.get_job(job.id)).next_slot_us


async def edit_and_rewind_cursor(store, job):
    """Edit the job so that its slot at NOW is due again, and return the new version."""
    edited = replace(await store.get_job(job.id), definition=definition("x"), next_slot_us=NOW)
    return await store.change_job(edited, job.version, NOW)


async def take_out_of_service(store, job, why):
    """Disable, park, quarantine or hold the job, and return its current version."""
    if why == "held":
        await store.add_hold(hold("job", job.id))
        return job
    change = {"enabled": False} if why == "disabled" else {why: "some reason"}
    return await store.change_job(replace(job, **change), job.version, NOW)


class ClaimsContract:
    """What is due, and which node gets it."""

    async def test_due_lists_by_cursor_then_id_up_to_the_limit(self, store):
        _, oldest, _, equally_old, due_now = await add_jobs(
            store,
            new_job("not due yet", cursor=NOW + 5),
            new_job("oldest", cursor=NOW - 5),
            new_job("no slot", cursor=None),
            new_job("equally old", cursor=NOW - 5),
            new_job("due now", cursor=NOW),
        )

        assert await due_ids(store, NOW) == [oldest.id, equally_old.id, due_now.id]
        assert await due_ids(store, NOW, limit=2) == [oldest.id, equally_old.id]
        assert await due_ids(store, NOW - 6) == []
        assert await due_ids(store, NOW, without=(oldest.project_id,)) == []
        assert await store.next_due_us() == NOW - 5

    async def test_due_counts_active_and_queued_runs(self, store):
        job = await add_job(store)
        running = await claimed(store, job)
        await store.mark_running([(running, NOW)])
        await claimed(store, job)
        await store.enqueue(new_run(job), NOW)

        [due] = await store.due(NOW + 5 * MINUTE, limit=10)
        assert due.active == 2
        assert due.queued == 1
        assert due.version == 1
        assert due.project_id == 1
        assert due.next_slot_us == NOW + 2 * MINUTE

        await store.finish([end(running)], NOW)
        [due] = await store.due(NOW + 5 * MINUTE, limit=10)
        assert due.active == 1

    @pytest.mark.parametrize("why", ["disabled", "parked", "quarantined", "held"])
    async def test_jobs_out_of_service_are_not_due_and_not_decided(self, store, why):
        job = await take_out_of_service(store, await add_job(store), why)

        assert await due_ids(store, NOW + SEC) == []
        assert await store.next_due_us() is None

        answer = await decide(store, decision(job))
        assert answer.outcome == "stale"
        assert answer.runs == ()
        assert await all_runs(store) == []

    async def test_a_claim_is_a_run_with_attempt_1_and_a_token(self, store):
        job = await add_job(store)
        chosen = Claim(slot_us=NOW, due_us=NOW + 3, trigger="catch_up", max_active=1)

        [answer] = await store.decide("n1", [decision(job, claims=(chosen,))], now_us=NOW - 7)

        assert answer.outcome == "done"
        [run] = answer.runs
        assert run.token > 0
        assert run == Run(
            key=RunKey(NOW, job.id),
            project_id=1,
            version=1,
            state="claimed",
            trigger="catch_up",
            token=run.token,
            node="n1",
            due_us=NOW + 3,
            claimed_us=NOW - 7,
        )
        assert await store.get_run(run.key) == run
        moved = await store.get_job(job.id)
        assert moved.next_slot_us == NOW + MINUTE
        assert moved.version == 1

    async def test_unclaimed_slots_are_stored_first_and_win_over_a_claim(self, store):
        job = await add_job(store)
        missed = replace(unclaimed(NOW - 9 * SEC, "missed", "down"), until_us=NOW - SEC, count=9)
        slots = (missed, unclaimed(NOW, "skipped", "busy"), unclaimed(NOW + SEC, "queued", "waits"))
        claims = (claim(NOW), claim(NOW + 2 * SEC))  # the first is of the skipped slot

        answer = await decide(store, decision(job, unclaimed_slots=slots, claims=claims))

        [claimed_run] = answer.runs
        assert claimed_run.key.slot_us == NOW + 2 * SEC
        rows = await all_runs(store)
        assert [row.state for row in rows] == ["claimed", "queued", "skipped", "missed"]
        assert [row.reason for row in rows] == ["", "waits", "busy", "down"]
        assert [row.count for row in rows] == [1, 1, 1, 9]
        assert [row.until_us for row in rows] == [None, None, None, NOW - SEC]
        assert [row.token for row in rows] == [claimed_run.token, 0, 0, 0]
        assert [row.finished_us for row in rows] == [None, None, NOW, NOW]
        assert [row.due_us for row in rows] == [NOW + 2 * SEC, NOW + SEC, NOW, NOW - 9 * SEC]

    async def test_a_job_knows_how_far_its_ranges_reach(self, store):
        job = await add_job(store)
        missed = replace(unclaimed(NOW - 9 * SEC, "missed"), until_us=NOW - SEC, count=9)
        skipped = replace(unclaimed(NOW, "skipped"), until_us=NOW + SEC, count=2)

        await decide(store, decision(job, unclaimed_slots=(missed,), next_us=NOW))
        job = await store.get_job(job.id)
        assert job.ranged_until_us == NOW - SEC

        # A change of the job can store a range too.
        undecided = UndecidedSlots(cursor_us=NOW, unclaimed_slots=(skipped,))
        changed = await store.change_job(replace(job, enabled=False), job.version, NOW, undecided)
        assert changed.ranged_until_us == NOW + SEC
        assert await store.get_job(job.id) == changed

    @pytest.mark.parametrize(
        ("taken_slots", "free_slots"), [(0, 75), (1, 74)], ids=["all free", "one is taken"]
    )
    async def test_a_large_batch_claims_each_free_slot_and_moves_each_cursor(
        self, store, taken_slots, free_slots
    ):
        jobs = await add_jobs(store, *(new_job(f"j{i}", cursor=NOW) for i in range(75)))
        # Another node takes a slot in the middle of the batch, and leaves the cursor at that slot.
        for job in jobs[40 : 40 + taken_slots]:
            await decide(store, decision(job, next_us=NOW), node="other")
        # Each job gets a different cursor. The first job has no next slot.
        new_cursors = [None, *(NOW + job.id for job in jobs[1:])]
        batch = [
            replace(decision(job), next_slot_us=cursor)
            for job, cursor in zip(jobs, new_cursors, strict=True)
        ]

        answers = await store.decide("n1", batch, NOW)

        runs = {run for answer in answers for run in answer.runs}
        distinct_tokens = {run.token for run in runs}
        stored_runs = await store.list_runs(RunFilter(nodes=("n1",)), limit=100)
        stored_jobs = await store.get_jobs([job.id for job in jobs])
        assert len(distinct_tokens) == free_slots
        assert set(stored_runs) == runs
        assert [job.next_slot_us for job in stored_jobs] == new_cursors

    async def test_a_range_that_meets_a_row_stores_nothing(self, store):
        # The slot at NOW has a row. Then an edit moves the cursor back to a second before it.
        job = await add_job(store, cursor=NOW)
        await claimed(store, job)
        job = await store.get_job(job.id)
        await store.enqueue(new_run(job, due=NOW + 90 * SEC), NOW)
        job = await store.change_job(replace(job, next_slot_us=NOW - SEC), job.version, NOW)

        # One range for both slots is refused, and the job stays as it is.
        both_slots = replace(unclaimed(NOW - SEC, "missed"), until_us=NOW, count=2)
        answer = await decide(store, decision(job, unclaimed_slots=(both_slots,)))
        assert answer.outcome == "overlaps"
        assert await store.get_job(job.id) == job

        # The same slots are accepted one by one, and the existing row stays.
        single_slots = (unclaimed(NOW - SEC, "missed"), unclaimed(NOW, "missed"))
        answer = await decide(store, decision(job, unclaimed_slots=single_slots))
        assert answer.outcome == "done"
        planned = [run for run in await all_runs(store) if not run.key.trigger_id]
        assert [run.key.slot_us for run in planned] == [NOW, NOW - SEC]
        assert [run.state for run in planned] == ["claimed", "missed"]

    @pytest.mark.parametrize(
        "mismatch",
        [{"version": 2}, {"cursor_us": NOW + 1}, {"job_id": 99}],
        ids=["version", "cursor", "job"],
    )
    async def test_a_decision_about_another_state_of_the_job_is_stale(self, store, mismatch):
        job = await add_job(store)
        skipped = unclaimed(NOW - 1, "skipped")
        valid = decision(job, unclaimed_slots=(skipped,), claims=(claim(NOW),))

        answer = await decide(store, replace(valid, **mismatch))

        assert answer.outcome == "stale"
        assert await all_runs(store) == []
        assert await stored_cursor(store, job) == NOW

    async def test_each_decision_has_its_own_answer_in_order(self, store):
        a, b, c = await add_jobs(store, new_job("a"), new_job("b"), new_job("c"))
        wrong_version = replace(decision(b), version=9)

        answers = await store.decide("n1", [decision(c), wrong_version, decision(a)], NOW)

        claimed_job_ids = [run.key.job_id for answer in answers for run in answer.runs]
        assert [answer.outcome for answer in answers] == ["done", "stale", "done"]
        assert claimed_job_ids == [c.id, a.id]

    async def test_a_claim_over_the_limit_blocks_the_whole_decision(self, store):
        job = await add_job(store)
        missed = unclaimed(NOW - 1, "missed")
        fits, too_many = claim(NOW, max_active=1), claim(NOW + 1, max_active=1)
        whole = decision(job, unclaimed_slots=(missed,), claims=(fits, too_many))

        answer = await decide(store, whole)
        assert answer.outcome == "blocked"
        assert answer.runs == ()
        assert await all_runs(store) == []
        assert await stored_cursor(store, job) == NOW

        # Alone, the first claim is accepted.
        answer = await decide(store, decision(job, claims=(fits,)))
        assert answer.outcome == "done"
        [active] = answer.runs

        # Its run blocks the next slot until it ends.
        job = await store.get_job(job.id)
        next_slot = decision(job, claims=(claim(NOW + MINUTE, max_active=1),))
        assert (await decide(store, next_slot)).outcome == "blocked"
        await store.finish([end(active)], NOW)
        assert (await decide(store, next_slot)).outcome == "done"

    async def test_a_slot_has_one_row_ever(self, store):
        job = await add_job(store)
        await store.finish([end(await claimed(store, job))], NOW)
        job = await edit_and_rewind_cursor(store, job)
        skip = unclaimed(NOW, "skipped")
        skip_and_claim = decision(job, unclaimed_slots=(skip,), claims=(claim(NOW, max_active=1),))

        answer = await decide(store, skip_and_claim, node="n2")

        assert answer.outcome == "done"
        assert answer.runs == ()
        [only_row] = await all_runs(store)
        assert only_row.state == "succeeded"
        assert await stored_cursor(store, job) == NOW + MINUTE

    async def test_a_slot_is_not_blocked_by_its_own_active_run(self, store):
        job = await add_job(store)
        await claimed(store, job)
        job = await edit_and_rewind_cursor(store, job)

        answer = await decide(store, decision(job, claims=(claim(NOW, max_active=1),)), node="n2")

        assert answer.outcome == "done"
        assert answer.runs == ()

    async def test_no_next_slot_means_none_is_planned(self, store):
        job = await add_job(store)

        await decide(store, replace(decision(job), next_slot_us=None))

        assert await stored_cursor(store, job) is None
        assert await due_ids(store, NOW + 999 * SEC) == []

    async def test_tokens_grow_for_a_job(self, store):
        job = await add_job(store, overlap="allow")

        first, second, third = [await claimed(store, job) for _ in range(3)]
        await store.enqueue(new_run(job), NOW)
        [manual] = await store.take_queued("n1", NOW, limit=1)

        assert first.token < second.token < third.token < manual.token

    async def test_of_ten_nodes_that_decide_the_same_slots_one_wins_each(self, store):
        jobs = await add_jobs(store, *(new_job(f"j{i}") for i in range(20)))
        batch = [decision(job) for job in jobs]

        by_node = await asyncio.gather(*(store.decide(f"n{i}", batch, NOW) for i in range(10)))

        won = [run.key for answers in by_node for answer in answers for run in answer.runs]
        assert len(won) == 20
        assert len(set(won)) == 20
        for answers_for_job in zip(*by_node, strict=True):
            outcomes = sorted(answer.outcome for answer in answers_for_job)
            assert outcomes == ["done"] + ["stale"] * 9

    async def test_a_job_bound_to_machines_is_due_on_nodes_with_its_label(self, store):
        web, db = new_job("web", run_on="host=web1"), new_job("db", run_on="host=db1")
        anywhere, web, db = await add_jobs(store, new_job("anywhere"), web, db)
        labels = ("host=web1", "role=web")

        assert await due_ids(store, NOW, labels=labels) == [anywhere.id, web.id]
        assert await due_ids(store, NOW, labels=None) == [anywhere.id, web.id, db.id]

        # A node that owns no shards sees jobs a second late, except those bound to its labels.
        no_shards = OwnShards(shards=(), behind_us=SEC)
        assert await due_ids(store, NOW, own_shards=no_shards, labels=labels) == [web.id]
        assert await store.next_due_us(no_shards, labels=labels) == NOW
        assert await store.next_due_us(no_shards, labels=()) == NOW + SEC

    async def test_queued_runs_go_to_nodes_with_the_current_label_of_their_job(self, store):
        job = await add_job(store, cursor=None, run_on="host=web1")
        run = await store.enqueue(new_run(job), NOW)
        web, db = ("host=web1",), ("host=db1",)

        # A node with another label doesn't get the run, not even by its key.
        assert await store.next_due_us(labels=db) is None
        assert await store.take_queued("n1", NOW, limit=9, labels=db) == []
        assert await store.take_queued("n1", NOW, limit=9, keys=[run.key], labels=db) == []

        # A node with the job's label does.
        assert await store.next_due_us(labels=web) == NOW
        [taken] = await store.take_queued("n1", NOW, limit=9, labels=web)
        assert taken.key == run.key

        # Once the job is bound to the other label, that node gets its next run.
        await store.finish([end(taken)], NOW)
        moved = replace(job, definition=replace(job.definition, run_on="host=db1"))
        await store.change_job(moved, job.version, NOW)
        await store.enqueue(new_run(job, "m2"), NOW)
        assert len(await store.take_queued("n1", NOW, limit=9, labels=db)) == 1
