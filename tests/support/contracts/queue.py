"""Runs without slots, and slots that wait."""

from __future__ import annotations

import asyncio

from msgspec.structs import replace

from everbell.domain.job import CommandAction, ExternalAction, HttpAction, NotifyAction
from everbell.domain.projects.sharing import Capacity
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.lanes import ANY_LANE, Lane
from everbell.ports.store import RunFilter, Store, Verdict
from support.contracts.making import (
    NOW,
    SEC,
    add_job,
    add_jobs,
    claimed,
    decision,
    definition,
    end,
    hold,
    new_job,
    new_run,
    project,
    unclaimed,
)


class QueueContract:
    """``enqueue``, ``take_queued``, ``hand_back``, ``next_due_us``."""

    async def test_the_same_key_again_starts_nothing_twice(self, store: Store) -> None:
        job = await add_job(store)
        run = await store.enqueue(new_run(job), NOW)
        assert run == Run(
            key=RunKey(NOW, job.id, "m1"),
            project_id=1,
            version=1,
            state="queued",
            trigger="manual",
            reason="by hand",
            due_us=NOW,
        )
        [taken] = await store.take_queued("n1", NOW, 10)
        assert await store.enqueue(replace(new_run(job), reason="again"), NOW) == taken
        assert await store.list_runs(RunFilter(), 10) == [taken]

    async def test_a_run_keeps_input_and_parent_through_all_attempts_and_after_its_end(
        self, store: Store
    ) -> None:
        job = await add_job(store)
        new = replace(new_run(job), input='{"data":"\\u0000"}', parent="7-1")
        run = await store.enqueue(new, NOW)
        assert run.parent == "7-1"

        async def kept() -> bool:
            found = await store.get_run(run.key)
            return (found.parent, await store.read_input(run.key)) == ("7-1", new.input)

        [taken] = await store.take_queued("n1", NOW, 10)
        assert taken.parent == "7-1"
        [retried] = await store.finish([end(taken, state="failed", next_due_us=NOW)], NOW)
        assert retried.run is not None
        assert retried.run.parent == "7-1"
        assert await store.recover([Verdict(run=retried.run, state="queued", reason="")], NOW) == 1
        assert await kept()
        [again] = await store.take_queued("n2", NOW, 10)
        assert again.attempt == 3
        assert await kept()
        [ended] = await store.finish([end(again)], NOW)
        assert ended.run == await store.get_run(run.key)
        assert await kept()
        assert await store.purge(NOW + SEC, 10) == 1
        assert await store.read_input(run.key) == ""

    async def test_taking_claims_by_due_then_key_up_to_the_limit(self, store: Store) -> None:
        job = await add_job(store, overlap="allow")
        for name, due in (("c", NOW), ("d", NOW - 5), ("a", NOW), ("later", NOW + 1)):
            await store.enqueue(new_run(job, name, due=due), NOW)
        taken = await store.take_queued("n1", NOW, 2)
        assert [run.key.trigger_id for run in taken] == ["d", "a"]
        assert [(run.state, run.node, run.attempt, run.claimed_us) for run in taken] == [
            ("claimed", "n1", 1, NOW)
        ] * 2
        assert taken[0].token < taken[1].token
        rest = await store.take_queued("n1", NOW, 10)
        assert [run.key.trigger_id for run in rest] == ["c"]
        assert await store.get_run(rest[0].key) == rest[0]

    async def test_a_claim_that_is_handed_back_keeps_the_reason_that_it_is_given(
        self, store: Store
    ) -> None:
        run = await claimed(store, await add_job(store))
        await store.hand_back([replace(run, reason="worker")], NOW)
        assert (await store.get_run(run.key)).reason == "worker"

    async def test_projects_take_turns(self, store: Store) -> None:
        for name in ("p", "q"):
            await store.add_project(project(name))
        flood, small = await add_jobs(
            store, new_job("a", 1, overlap="allow"), new_job("b", 2, overlap="allow")
        )
        for number in range(300):
            await store.enqueue(new_run(flood, f"{number:03}", due=NOW - 400 + number), NOW)
        for number in range(2):
            await store.enqueue(new_run(small, f"m{number}"), NOW)
        taken = await store.take_queued("n1", NOW, 5)
        assert {run.key.trigger_id for run in taken} == {"000", "m0", "001", "m1", "002"}

    async def test_a_project_that_runs_nothing_comes_first(self, store: Store) -> None:
        for name in ("p", "q"):
            await store.add_project(project(name))
        jobs = await add_jobs(store, new_job("a", 1), new_job("b", 2))
        for job, due in zip(jobs, (NOW - 1, NOW), strict=True):
            await store.enqueue(new_run(job, due=due), NOW)
        capacity = Capacity(workers=9, connections=9)
        capacity.take(Lane(1, needs_worker=True, number=ANY_LANE))
        [taken] = await store.take_queued("n1", NOW, 1, capacity=capacity)
        assert taken.project_id == 2

    async def test_runs_of_jobs_that_the_node_leaves_out_are_not_taken(self, store: Store) -> None:
        a, b = await add_jobs(store, new_job("a", overlap="allow"), new_job("b"))
        first = await store.enqueue(new_run(a, due=NOW - 1), NOW)
        await store.enqueue(new_run(b), NOW)
        capacity = Capacity(workers=9, connections=9)
        capacity.without_jobs = frozenset({a.id})
        assert await store.take_queued("n1", NOW, 1, [first.key], capacity=capacity) == []
        [taken] = await store.take_queued("n1", NOW, 9, capacity=capacity)
        assert taken.key.job_id == b.id

    async def test_an_attempt_that_the_node_leaves_out_hides_no_other(self, store: Store) -> None:
        [job] = await add_jobs(store, new_job("a", overlap="allow"))
        first = await store.enqueue(new_run(job, due=NOW - 1), NOW)
        second = await store.enqueue(replace(new_run(job), key=RunKey(NOW, job.id, "other")), NOW)
        capacity = Capacity(workers=9, connections=9)
        capacity.without_attempts = frozenset({(first.key, 1), (second.key, 2)})
        assert await store.take_queued("n1", NOW, 1, [first.key], capacity=capacity) == []
        [taken] = await store.take_queued("n1", NOW, 9, capacity=capacity)
        assert taken.key == second.key

    async def test_only_runs_are_taken_for_which_the_node_has_room(self, store: Store) -> None:
        call, command = HttpAction(url="http://x/"), CommandAction(argv=("true",))
        a, b, c = await add_jobs(
            store,
            new_job("a", overlap="allow"),
            new_job("b", overlap="allow", action=call),
            new_job("c", action=call, check=command),
        )
        for number in range(3):
            for job in (a, b):
                await store.enqueue(new_run(job, f"{job.name}{number}", due=NOW - 9), NOW)
        await store.enqueue(new_run(c, "c"), NOW)
        taken = await store.take_queued("n1", NOW, 10, capacity=Capacity(workers=1, connections=3))
        assert [run.key.trigger_id for run in taken] == ["a0", "b0", "b1", "b2"]
        no_workers = Capacity(workers=0, connections=9)
        changed = replace(b, definition=definition("b", overlap="allow", action=command))
        await store.change_job(changed, b.version, NOW)
        assert await store.take_queued("n1", NOW, 10, capacity=no_workers) == []

    async def test_a_project_leaves_room_for_others(self, store: Store) -> None:
        job = await add_job(store, overlap="allow")
        for number in range(30):
            await store.enqueue(new_run(job, f"m{number}"), NOW)
        capacity = Capacity(workers=20, connections=20, is_contested=lambda: True)
        keys = [RunKey(NOW, job.id, "m5")]
        assert len(await store.take_queued("n1", NOW, 99, keys, capacity=capacity)) == 1
        assert len(await store.take_queued("n1", NOW, 99, capacity=capacity)) == 18
        assert await store.take_queued("n1", NOW, 99, keys, capacity=Capacity(0, 0)) == []

    async def test_a_taken_run_has_the_current_version(self, store: Store) -> None:
        job = await add_job(store)
        await store.enqueue(new_run(job), NOW)
        await store.change_job(replace(job, definition=definition("new")), 1, NOW)
        [run] = await store.take_queued("n1", NOW, 10)
        assert run.version == 2

    async def test_what_a_run_waited_for_is_known_to_its_end(self, store: Store) -> None:
        job = await add_job(store, overlap="allow")
        unclaimed_slots = (
            unclaimed(NOW, "queued", "limit"),
            unclaimed(NOW + 1, "queued", "worker"),
        )
        await store.decide("n1", [decision(job, unclaimed_slots=unclaimed_slots)], NOW)
        runs = await store.take_queued("n1", NOW + SEC, 10)
        assert [run.reason for run in runs] == ["limit", "worker"]
        failed = end(runs[1], state="failed", reason="refused")
        answers = await store.finish([end(runs[0]), failed], NOW)
        ended = [answer.run for answer in answers]
        assert [run.reason for run in ended if run is not None] == ["limit", "refused"]
        assert [await store.get_run(run.key) for run in runs] == ended

    async def test_no_more_are_taken_than_max_running_allows(self, store: Store) -> None:
        job = await add_job(store, overlap="queue", max_running=2)
        free = await add_job(store, "free", overlap="allow")
        active = await claimed(store, job)
        for name in "abc":
            await store.enqueue(new_run(job, name), NOW)
            await store.enqueue(new_run(free, name), NOW)
        taken = await store.take_queued("n1", NOW, 10)
        assert [run.key.trigger_id for run in taken if run.key.job_id == job.id] == ["a"]
        assert [run.key.trigger_id for run in taken if run.key.job_id == free.id] == list("abc")
        await store.finish([end(active)], NOW)
        assert [run.key.trigger_id for run in await store.take_queued("n1", NOW, 10)] == ["b"]

    async def test_a_blocked_job_does_not_block_the_queue(self, store: Store) -> None:
        busy, other = await add_jobs(store, new_job("busy"), new_job("other"))
        await claimed(store, busy)
        for number in range(5):
            await store.enqueue(new_run(busy, f"m{number}", due=NOW - 9), NOW)
        await store.enqueue(new_run(other), NOW)
        assert [run.key.job_id for run in await store.take_queued("n1", NOW, 1)] == [other.id]

    async def test_of_disabled_jobs_only_manual_runs_are_taken_and_the_others_end(
        self, store: Store
    ) -> None:
        job = await add_job(store, overlap="allow")
        await store.enqueue(new_run(job, "chain", trigger="chain"), NOW)
        await store.enqueue(new_run(job, "manual"), NOW)
        await store.change_job(replace(job, enabled=False), 1, NOW + 5)
        assert [run.trigger for run in await store.take_queued("n1", NOW, 10)] == ["manual"]
        ended = await store.get_run(new_run(job, "chain").key)
        assert ended.state == "skipped"
        assert ended.reason == "disabled"
        assert ended.finished_us == NOW + 5

    async def test_a_claim_handed_back_after_its_job_was_disabled_ends(self, store: Store) -> None:
        job = await add_job(store)
        run = await claimed(store, job)
        await store.change_job(replace(job, enabled=False, next_slot_us=None), 1, NOW)
        assert await store.hand_back([run], NOW + 5) == []
        ended = await store.get_run(run.key)
        assert ended.state == "skipped"
        assert ended.reason == "disabled"
        assert ended.finished_us == NOW + 5

    async def test_a_returned_claim_ends_no_other_run_of_a_disabled_job(self, store: Store) -> None:
        job = await add_job(store)
        run = await claimed(store, job)
        await store.change_job(replace(job, enabled=False, next_slot_us=None), 1, NOW)
        other = await store.enqueue(new_run(job, "chain", trigger="chain"), NOW)
        await store.hand_back([run, other], NOW)  # the other run isn't claimed
        assert (await store.get_run(run.key)).state == "skipped"
        assert await store.get_run(other.key) == other

    async def test_a_recovered_claim_ends_no_other_run_of_a_disabled_job(
        self, store: Store
    ) -> None:
        job = await add_job(store)
        run = await claimed(store, job)
        await store.change_job(replace(job, enabled=False, next_slot_us=None), 1, NOW)
        other = await store.enqueue(new_run(job, "chain", trigger="chain"), NOW)
        await store.recover([Verdict(run, "queued", "", has_only_waited=True)], NOW)
        assert (await store.get_run(run.key)).state == "skipped"
        assert await store.get_run(other.key) == other

    async def test_a_started_run_continues_when_its_job_is_disabled(self, store: Store) -> None:
        job = await add_job(store)
        run = await claimed(store, job)
        await store.recover([Verdict(run=run, state="queued", reason="node lost")], NOW)
        await store.change_job(replace(job, enabled=False, next_slot_us=None), 1, NOW)
        [again] = await store.take_queued("n2", NOW, 10)
        assert again.key == run.key
        assert again.attempt == 2

    async def test_of_parked_jobs_only_manual_runs_are_taken(self, store: Store) -> None:
        job = await add_job(store, overlap="allow")
        await store.enqueue(new_run(job, "chain", trigger="chain"), NOW)
        await store.enqueue(new_run(job, "manual"), NOW)
        off = await store.change_job(replace(job, parked="x"), 1, NOW)
        assert [run.trigger for run in await store.take_queued("n1", NOW, 10)] == ["manual"]
        await store.change_job(replace(off, enabled=True, parked=""), 2, NOW)
        assert [run.trigger for run in await store.take_queued("n1", NOW, 10)] == ["chain"]

    async def test_a_poll_reads_queued_runs_only_up_to_its_time(self, store: Store) -> None:
        job = await add_job(store, cursor=None)
        await store.enqueue(new_run(job, due=NOW + SEC), NOW)
        assert await store.next_due_us(queued_until_us=NOW + SEC) == NOW + SEC
        assert await store.next_due_us(queued_until_us=NOW + SEC - 1) is None

    async def test_of_held_jobs_none_is_taken(self, store: Store) -> None:
        job = await add_job(store, cursor=None)
        await store.enqueue(new_run(job), NOW)
        held = await store.add_hold(hold())
        assert await store.take_queued("n1", NOW, 10) == []
        assert await store.next_due_us() is None
        await store.release(held.id, "skip", NOW)
        assert len(await store.take_queued("n1", NOW, 10)) == 1

    async def test_a_release_skips_the_queued_slots_that_came_due_during_its_hold(
        self, store: Store
    ) -> None:
        job, other = await add_jobs(store, new_job("a"), new_job("b"))
        slots = (NOW, NOW + 1, NOW + SEC)  # due before the hold, at its start, and after it
        unclaimed_slots = tuple(unclaimed(slot_us, "queued") for slot_us in slots)
        unclaimed_slots += (
            replace(unclaimed(NOW + 2, "queued"), trigger="catch_up"),
        )  # of an earlier release
        await store.decide(
            "n1", [decision(it, unclaimed_slots=unclaimed_slots) for it in (job, other)], NOW
        )
        await store.enqueue(replace(new_run(job), key=RunKey(NOW + 1, job.id, "m1")), NOW)
        held = await store.add_hold(replace(hold("job", job.id), created_us=NOW + 1))
        await store.release(held.id, "skip", NOW + SEC)
        [run] = await store.list_runs(RunFilter(states=("skipped",)), 10)
        assert run.key == RunKey(NOW + 1, job.id)
        assert run.reason == "held"
        assert run.finished_us == NOW + SEC
        assert len(await store.list_runs(RunFilter(states=("queued",)), 10)) == 8

    async def test_a_release_skips_no_queued_slot_of_an_external_job(self, store: Store) -> None:
        external = await add_job(store, "backup", action=ExternalAction())
        ordinary = await add_job(store, "ordinary")
        unclaimed_slots = (unclaimed(NOW + 1, "queued"),)
        await store.decide(
            "n1",
            [decision(job, unclaimed_slots=unclaimed_slots) for job in (external, ordinary)],
            NOW,
        )
        held = await store.add_hold(hold())

        await store.release(held.id, "skip", NOW + SEC)

        [run] = await store.take_queued("n1", NOW + SEC, 10)
        assert run.key.job_id == external.id

    async def test_a_release_skips_no_message_that_its_hold_let_through(self, store: Store) -> None:
        alert = await add_job(store, "ops", action=NotifyAction(to=("ops@example.com",)))
        await store.decide(
            "n1", [decision(alert, unclaimed_slots=(unclaimed(NOW + 1, "queued"),))], NOW
        )
        for one in (hold(), hold("project", alert.project_id)):
            await store.release((await store.add_hold(one)).id, "skip", NOW + 2 * SEC)
        later = await store.add_hold(replace(hold("job", alert.id), created_us=NOW + SEC))
        await store.release(later.id, "skip", NOW + 2 * SEC)
        assert len(await store.take_queued("n1", NOW + 2 * SEC, 10)) == 1

    async def test_the_last_release_decides_on_a_queued_slot(self, store: Store) -> None:
        kept, skipped = await add_jobs(store, new_job("a"), new_job("b"))
        unclaimed_slots = (unclaimed(NOW + 1, "queued"),)
        await store.decide(
            "n1", [decision(it, unclaimed_slots=unclaimed_slots) for it in (kept, skipped)], NOW
        )
        everything = await store.add_hold(hold())
        first, second = [
            await store.add_hold(replace(hold("job", it.id), created_us=NOW + SEC))
            for it in (kept, skipped)
        ]
        await store.release(everything.id, "skip", NOW + 2 * SEC)
        await store.release(first.id, "each", NOW + 3 * SEC)
        await store.release(second.id, "skip", NOW + 3 * SEC)
        [run] = await store.take_queued("n1", NOW + 3 * SEC, 10)
        assert run.key.job_id == kept.id

    async def test_a_slot_marked_queued_is_taken_like_any(self, store: Store) -> None:
        job = await add_job(store)
        await store.decide("n1", [decision(job, unclaimed_slots=(unclaimed(NOW, "queued"),))], NOW)
        [run] = await store.take_queued("n2", NOW, 10)
        assert run.key == RunKey(NOW, job.id)
        assert run.trigger == "schedule"
        assert run.node == "n2"

    async def test_the_next_due_instant_is_the_earlier_of_slot_and_queue(
        self, store: Store
    ) -> None:
        assert await store.next_due_us() is None
        job = await add_job(store, cursor=NOW + 9)
        assert await store.next_due_us() == NOW + 9
        await store.enqueue(new_run(job, due=NOW + 4), NOW)
        assert await store.next_due_us() == NOW + 4
        await store.take_queued("n1", NOW + 4, 10)
        assert await store.next_due_us() == NOW + 9

    async def test_hand_back_returns_claims_that_did_not_start(self, store: Store) -> None:
        a, b = await add_jobs(store, new_job("a"), new_job("b"))
        waits, other = await claimed(store, a), await claimed(store, b)
        foreign = replace(other, token=other.token + 50)
        assert await store.hand_back([waits, foreign], NOW) == []
        assert await store.get_run(other.key) == other
        back = await store.get_run(waits.key)
        assert back.state == "queued"
        assert back.node == ""
        assert back.attempt == 1
        [taken] = await store.take_queued("n2", NOW + SEC, 10)
        assert taken.key == waits.key
        assert taken.attempt == 1
        assert taken.token > waits.token
        assert [it.outcome for it in await store.finish([end(waits)], NOW)] == ["stale"]

    async def test_hand_back_undoes_a_start_that_was_only_stored(self, store: Store) -> None:
        run = await claimed(store, await add_job(store))
        assert await store.mark_running([(run, NOW)], NOW, begins=True) == ["stored"]
        assert await store.hand_back([run], NOW) == []
        assert await store.mark_running([(run, NOW)], NOW, begins=True) == ["stale"]
        back = await store.get_run(run.key)
        assert back.state == "queued"
        assert back.node == ""
        assert back.attempt == 1
        assert back.started_us is None

    async def test_of_many_that_take_each_run_goes_to_one(self, store: Store) -> None:
        job = await add_job(store, overlap="allow")
        for number in range(30):
            await store.enqueue(new_run(job, f"m{number}"), NOW)
        answers = await asyncio.gather(
            *(store.take_queued(f"n{number}", NOW, 5) for number in range(10))
        )
        taken = [run.key for runs in answers for run in runs]
        assert len(taken) == 30
        assert len(set(taken)) == 30
