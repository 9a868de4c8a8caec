"""The queue: runs without slots, such as manual ones, and slots that wait.

``new_run(job, name)`` is a manual run that is due at NOW; the name is its trigger id. ``claimed``
claims a job's next slot directly, without the queue. By default, a job has one active run at a
time. A claim has a *token*, which grows with each claim. Times are microseconds.
"""

import asyncio

from msgspec.structs import replace

from everbell.domain.jobs.actions import CommandAction, ExternalAction, HttpAction, NotifyAction
from everbell.domain.projects.sharing import Capacity
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.lanes import ANY_LANE, Lane
from everbell.ports.store import RunFilter, Verdict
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


async def take(store, *, node="n1", now_us=NOW, limit=10, **options):
    """Let a node claim queued runs, and return them."""
    return await store.take_queued(node, now_us, limit, **options)


def names(runs):
    return [run.key.trigger_id for run in runs]


async def queue_slots(store, jobs, *slots):
    """Store the same queued slots for each of the jobs."""
    await store.decide("n1", [decision(job, unclaimed_slots=slots) for job in jobs], NOW)


async def disable(store, job):
    await store.change_job(replace(job, enabled=False, next_slot_us=None), job.version, NOW)


async def hold_job(store, job, *, since_us):
    return await store.add_hold(replace(hold("job", job.id), created_us=since_us))


class QueueContract:
    """``enqueue``, ``take_queued``, ``hand_back``, ``next_due_us``."""

    async def test_the_same_key_again_starts_nothing_twice(self, store):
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
        [taken] = await take(store)

        repeated = await store.enqueue(replace(new_run(job), reason="again"), NOW)

        assert repeated == taken
        assert await store.list_runs(RunFilter(), limit=10) == [taken]

    async def test_a_run_keeps_its_input_and_parent_until_it_is_purged(self, store):
        job = await add_job(store)
        new = replace(new_run(job), input='{"data":"\\u0000"}', parent="7-1")
        run = await store.enqueue(new, NOW)
        assert run.parent == "7-1"

        async def assert_both_are_stored():
            assert (await store.get_run(run.key)).parent == "7-1"
            assert await store.read_input(run.key) == new.input

        # The first attempt fails.
        [first] = await take(store)
        assert first.parent == "7-1"
        [retry] = await store.finish([end(first, state="failed", next_due_us=NOW)], NOW)
        assert retry.run is not None
        assert retry.run.parent == "7-1"

        # The node dies during the second attempt, and another node makes the third.
        assert await store.recover([Verdict(run=retry.run, state="queued", reason="")], NOW) == 1
        await assert_both_are_stored()
        [third] = await take(store, node="n2")
        assert third.attempt == 3
        await assert_both_are_stored()

        # The run ends, and is purged later.
        [ended] = await store.finish([end(third)], NOW)
        assert ended.run == await store.get_run(run.key)
        await assert_both_are_stored()
        assert await store.purge(before_us=NOW + SEC, limit=10) == 1
        assert await store.read_input(run.key) == ""

    async def test_taking_claims_by_due_then_key_up_to_the_limit(self, store):
        job = await add_job(store, overlap="allow")
        for name, due in (("c", NOW), ("d", NOW - 5), ("a", NOW), ("later", NOW + 1)):
            await store.enqueue(new_run(job, name, due=due), NOW)

        first, second = await take(store, limit=2)
        rest = await take(store)

        assert names([first, second]) == ["d", "a"]
        for run in (first, second):
            assert run.state == "claimed"
            assert run.node == "n1"
            assert run.attempt == 1
            assert run.claimed_us == NOW
        assert first.token < second.token
        assert names(rest) == ["c"]
        assert await store.get_run(rest[0].key) == rest[0]

    async def test_a_claim_that_is_handed_back_keeps_the_reason_that_it_is_given(self, store):
        run = await claimed(store, await add_job(store))

        await store.hand_back([replace(run, reason="worker")], NOW)

        assert (await store.get_run(run.key)).reason == "worker"

    async def test_projects_take_turns(self, store):
        p, q = [await store.add_project(project(name)) for name in ("p", "q")]
        flood, small = await add_jobs(
            store, new_job("a", p.id, overlap="allow"), new_job("b", q.id, overlap="allow")
        )
        # All 300 runs of the first project are older than the two of the second.
        for number in range(300):
            await store.enqueue(new_run(flood, f"{number:03}", due=NOW - 400 + number), NOW)
        for name in ("m0", "m1"):
            await store.enqueue(new_run(small, name), NOW)

        taken = await take(store, limit=5)

        assert set(names(taken)) == {"000", "m0", "001", "m1", "002"}

    async def test_a_project_that_runs_nothing_comes_first(self, store):
        busy, idle = [await store.add_project(project(name)) for name in ("p", "q")]
        busy_job, idle_job = await add_jobs(store, new_job("a", busy.id), new_job("b", idle.id))
        await store.enqueue(new_run(busy_job, due=NOW - 1), NOW)
        await store.enqueue(new_run(idle_job, due=NOW), NOW)
        # A run of the busy project already uses one of the node's workers.
        capacity = Capacity(workers=9, connections=9)
        capacity.take(Lane(busy.id, needs_worker=True, number=ANY_LANE))

        [taken] = await take(store, limit=1, capacity=capacity)

        assert taken.project_id == idle.id

    async def test_runs_of_jobs_that_the_node_leaves_out_are_not_taken(self, store):
        left_out, other = await add_jobs(store, new_job("a", overlap="allow"), new_job("b"))
        older = await store.enqueue(new_run(left_out, due=NOW - 1), NOW)
        await store.enqueue(new_run(other), NOW)
        capacity = Capacity(workers=9, connections=9)
        capacity.without_jobs = frozenset({left_out.id})

        assert await take(store, limit=1, keys=[older.key], capacity=capacity) == []
        [taken] = await take(store, capacity=capacity)
        assert taken.key.job_id == other.id

    async def test_an_attempt_that_the_node_leaves_out_hides_no_other(self, store):
        job = await add_job(store, overlap="allow")
        older = await store.enqueue(new_run(job, due=NOW - 1), NOW)
        newer = await store.enqueue(new_run(job, "other"), NOW)
        # Both runs are at attempt 1, so the second entry doesn't apply.
        capacity = Capacity(workers=9, connections=9)
        capacity.without_attempts = frozenset({(older.key, 1), (newer.key, 2)})

        assert await take(store, limit=1, keys=[older.key], capacity=capacity) == []
        [taken] = await take(store, capacity=capacity)
        assert taken.key == newer.key

    async def test_only_runs_are_taken_for_which_the_node_has_room(self, store):
        """A command needs a worker, even as a job's check. An HTTP call needs a connection."""
        call, command = HttpAction(url="http://x/"), CommandAction(argv=("true",))
        command_job, call_job, checked_job = await add_jobs(
            store,
            new_job("command", overlap="allow", action=command),
            new_job("call", overlap="allow", action=call),
            new_job("checked", action=call, check=command),
        )
        for number in range(3):
            for job in (command_job, call_job):
                await store.enqueue(new_run(job, f"{job.name}{number}", due=NOW - 9), NOW)
        await store.enqueue(new_run(checked_job, "checked"), NOW)

        taken = await take(store, capacity=Capacity(workers=1, connections=3))
        assert names(taken) == ["command0", "call0", "call1", "call2"]

        # Once every job needs a worker, free connections don't help.
        edited = replace(call_job, definition=definition("call", overlap="allow", action=command))
        await store.change_job(edited, call_job.version, NOW)
        assert await take(store, capacity=Capacity(workers=0, connections=9)) == []

    async def test_a_project_leaves_a_tenth_of_the_workers_for_others(self, store):
        job = await add_job(store, overlap="allow")
        for number in range(30):
            await store.enqueue(new_run(job, f"m{number}"), NOW)
        # "Contested" means that there are other projects. Each search starts with 20 free workers.
        shared_node = Capacity(workers=20, connections=20, is_contested=lambda: True)
        full_node = Capacity(workers=0, connections=0)
        one_key = [RunKey(NOW, job.id, "m5")]

        by_key = await take(store, limit=99, keys=one_key, capacity=shared_node)
        without_keys = await take(store, limit=99, capacity=shared_node)
        on_full_node = await take(store, limit=99, keys=one_key, capacity=full_node)

        assert names(by_key) == ["m5"]
        assert len(without_keys) == 18  # nine tenths of 20
        assert on_full_node == []

    async def test_a_taken_run_has_the_current_version(self, store):
        job = await add_job(store)
        await store.enqueue(new_run(job), NOW)
        await store.change_job(replace(job, definition=definition("new")), job.version, NOW)

        [run] = await take(store)

        assert run.version == 2

    async def test_a_run_keeps_the_reason_of_its_wait_unless_its_result_has_one(self, store):
        job = await add_job(store, overlap="allow")
        slots = unclaimed(NOW, "queued", "limit"), unclaimed(NOW + 1, "queued", "worker")
        await queue_slots(store, [job], *slots)

        first, second = await take(store, now_us=NOW + SEC)
        assert first.reason == "limit"
        assert second.reason == "worker"

        results = [end(first), end(second, state="failed", reason="refused")]
        success, failure = await store.finish(results, NOW)
        assert success.run.reason == "limit"
        assert failure.run.reason == "refused"
        assert await store.get_run(first.key) == success.run
        assert await store.get_run(second.key) == failure.run

    async def test_no_more_are_taken_than_max_running_allows(self, store):
        limited = await add_job(store, overlap="queue", max_running=2)
        free = await add_job(store, "free", overlap="allow")
        active = await claimed(store, limited)
        for name in "abc":
            await store.enqueue(new_run(limited, name), NOW)
            await store.enqueue(new_run(free, name), NOW)

        taken = await take(store)
        of_limited = [run for run in taken if run.key.job_id == limited.id]
        of_free = [run for run in taken if run.key.job_id == free.id]
        assert names(of_limited) == ["a"]
        assert names(of_free) == ["a", "b", "c"]

        await store.finish([end(active)], NOW)
        assert names(await take(store)) == ["b"]

    async def test_a_blocked_job_does_not_block_the_queue(self, store):
        busy, other = await add_jobs(store, new_job("busy"), new_job("other"))
        await claimed(store, busy)
        for number in range(5):
            await store.enqueue(new_run(busy, f"m{number}", due=NOW - 9), NOW)
        await store.enqueue(new_run(other), NOW)

        [taken] = await take(store, limit=1)

        assert taken.key.job_id == other.id

    # --- disabled, parked and held jobs -----------------------------------------------------------

    async def test_of_disabled_jobs_only_manual_runs_are_taken_and_the_others_end(self, store):
        job = await add_job(store, overlap="allow")
        chained = await store.enqueue(new_run(job, "chain", trigger="chain"), NOW)
        await store.enqueue(new_run(job, "manual"), NOW)

        await store.change_job(replace(job, enabled=False), job.version, NOW + 5)

        [taken] = await take(store)
        assert taken.trigger == "manual"
        ended = await store.get_run(chained.key)
        assert ended.state == "skipped"
        assert ended.reason == "disabled"
        assert ended.finished_us == NOW + 5

    async def test_a_claim_handed_back_after_its_job_was_disabled_ends(self, store):
        job = await add_job(store)
        run = await claimed(store, job)
        await disable(store, job)

        locked_keys = await store.hand_back([run], NOW + 5)

        assert locked_keys == []
        ended = await store.get_run(run.key)
        assert ended.state == "skipped"
        assert ended.reason == "disabled"
        assert ended.finished_us == NOW + 5

    async def test_a_returned_claim_ends_no_other_run_of_a_disabled_job(self, store):
        job = await add_job(store)
        run = await claimed(store, job)
        await disable(store, job)
        never_claimed = await store.enqueue(new_run(job, "chain", trigger="chain"), NOW)

        await store.hand_back([run, never_claimed], NOW)

        assert (await store.get_run(run.key)).state == "skipped"
        assert await store.get_run(never_claimed.key) == never_claimed

    async def test_a_recovered_claim_ends_no_other_run_of_a_disabled_job(self, store):
        job = await add_job(store)
        run = await claimed(store, job)
        await disable(store, job)
        other = await store.enqueue(new_run(job, "chain", trigger="chain"), NOW)

        await store.recover([Verdict(run, state="queued", reason="", has_only_waited=True)], NOW)

        assert (await store.get_run(run.key)).state == "skipped"
        assert await store.get_run(other.key) == other

    async def test_a_started_run_continues_when_its_job_is_disabled(self, store):
        job = await add_job(store)
        run = await claimed(store, job)
        await store.recover([Verdict(run=run, state="queued", reason="node lost")], NOW)

        await disable(store, job)

        [again] = await take(store, node="n2")
        assert again.key == run.key
        assert again.attempt == 2

    async def test_of_parked_jobs_only_manual_runs_are_taken(self, store):
        job = await add_job(store, overlap="allow")
        await store.enqueue(new_run(job, "chain", trigger="chain"), NOW)
        await store.enqueue(new_run(job, "manual"), NOW)

        job = await store.change_job(replace(job, parked="x"), job.version, NOW)
        [while_parked] = await take(store)
        assert while_parked.trigger == "manual"

        await store.change_job(replace(job, parked=""), job.version, NOW)
        [afterwards] = await take(store)
        assert afterwards.trigger == "chain"

    async def test_of_held_jobs_none_is_taken(self, store):
        job = await add_job(store, cursor=None)
        await store.enqueue(new_run(job), NOW)

        held = await store.add_hold(hold("all"))
        assert await take(store) == []
        assert await store.next_due_us() is None

        await store.release(held.id, "skip", NOW)
        assert len(await take(store)) == 1

    async def test_a_release_skips_the_queued_slots_that_came_due_during_its_hold(self, store):
        job, other_job = await add_jobs(store, new_job("a"), new_job("b"))
        before_us, held_us, catch_up_us, released_us = NOW, NOW + 1, NOW + 2, NOW + SEC
        planned = [unclaimed(slot_us, "queued") for slot_us in (before_us, held_us, released_us)]
        catch_up = replace(unclaimed(catch_up_us, "queued"), trigger="catch_up")
        await queue_slots(store, [job, other_job], *planned, catch_up)
        manual = replace(new_run(job), key=RunKey(held_us, job.id, "m1"))
        await store.enqueue(manual, NOW)
        held = await hold_job(store, job, since_us=held_us)

        await store.release(held.id, "skip", released_us)

        [skipped] = await store.list_runs(RunFilter(states=("skipped",)), limit=10)
        assert skipped.key == RunKey(held_us, job.id)
        assert skipped.reason == "held"
        assert skipped.finished_us == released_us
        # The job's three other slots and its manual run stay, as do all four of the other job.
        still_queued = await store.list_runs(RunFilter(states=("queued",)), limit=10)
        assert len(still_queued) == 3 + 1 + 4

    async def test_a_release_skips_no_queued_slot_of_an_external_job(self, store):
        external = await add_job(store, "backup", action=ExternalAction())
        ordinary = await add_job(store, "ordinary")
        await queue_slots(store, [external, ordinary], unclaimed(NOW + 1, "queued"))
        held = await store.add_hold(hold("all"))

        await store.release(held.id, "skip", NOW + SEC)

        [run] = await take(store, now_us=NOW + SEC)
        assert run.key.job_id == external.id

    async def test_a_release_skips_no_message_that_its_hold_let_through(self, store):
        alert = await add_job(store, "ops", action=NotifyAction(to=("ops@example.com",)))
        await queue_slots(store, [alert], unclaimed(NOW + 1, "queued"))
        released_us = NOW + 2 * SEC

        # Wider holds don't cover an alert, and its own hold only begins after the slot.
        for wider in (hold("all"), hold("project", alert.project_id)):
            held = await store.add_hold(wider)
            await store.release(held.id, "skip", released_us)
        own_hold = await hold_job(store, alert, since_us=NOW + SEC)
        await store.release(own_hold.id, "skip", released_us)

        assert len(await take(store, now_us=released_us)) == 1

    async def test_the_last_release_decides_on_a_queued_slot(self, store):
        # Each job's slot comes due during a global hold, and then the job gets its own hold too.
        kept, skipped = await add_jobs(store, new_job("a"), new_job("b"))
        await queue_slots(store, [kept, skipped], unclaimed(NOW + 1, "queued"))
        global_hold = await store.add_hold(hold("all"))
        hold_of_kept = await hold_job(store, kept, since_us=NOW + SEC)
        hold_of_skipped = await hold_job(store, skipped, since_us=NOW + SEC)

        await store.release(global_hold.id, "skip", NOW + 2 * SEC)
        await store.release(hold_of_kept.id, "each", NOW + 3 * SEC)
        await store.release(hold_of_skipped.id, "skip", NOW + 3 * SEC)

        [run] = await take(store, now_us=NOW + 3 * SEC)
        assert run.key.job_id == kept.id

    # --- taking and returning ---------------------------------------------------------------------

    async def test_a_queued_slot_is_taken_like_any_other_run(self, store):
        job = await add_job(store)
        await queue_slots(store, [job], unclaimed(NOW, "queued"))

        [run] = await take(store, node="n2")

        assert run.key == RunKey(NOW, job.id)
        assert run.trigger == "schedule"
        assert run.node == "n2"

    async def test_a_poll_reads_queued_runs_only_up_to_its_time(self, store):
        job = await add_job(store, cursor=None)
        await store.enqueue(new_run(job, due=NOW + SEC), NOW)

        assert await store.next_due_us(queued_until_us=NOW + SEC) == NOW + SEC
        assert await store.next_due_us(queued_until_us=NOW + SEC - 1) is None

    async def test_the_next_due_instant_is_the_earlier_of_slot_and_queue(self, store):
        slot_us, run_due_us = NOW + 9, NOW + 4
        assert await store.next_due_us() is None

        job = await add_job(store, cursor=slot_us)
        assert await store.next_due_us() == slot_us

        await store.enqueue(new_run(job, due=run_due_us), NOW)
        assert await store.next_due_us() == run_due_us

        await take(store, now_us=run_due_us)
        assert await store.next_due_us() == slot_us

    async def test_hand_back_returns_claims_that_did_not_start(self, store):
        a, b = await add_jobs(store, new_job("a"), new_job("b"))
        returned, other = await claimed(store, a), await claimed(store, b)
        with_wrong_token = replace(other, token=other.token + 50)

        # Only the claim with the right token returns to the queue.
        locked_keys = await store.hand_back([returned, with_wrong_token], NOW)
        assert locked_keys == []
        assert await store.get_run(other.key) == other
        queued = await store.get_run(returned.key)
        assert queued.state == "queued"
        assert queued.node == ""
        assert queued.attempt == 1

        # Another node claims the same attempt, after which the first node's result is refused.
        [taken] = await take(store, node="n2", now_us=NOW + SEC)
        assert taken.key == returned.key
        assert taken.attempt == 1
        assert taken.token > returned.token
        [answer] = await store.finish([end(returned)], NOW)
        assert answer.outcome == "stale"

    async def test_hand_back_undoes_a_start_that_was_only_stored(self, store):
        run = await claimed(store, await add_job(store))
        assert await store.mark_running([(run, NOW)], begins=True) == ["stored"]

        locked_keys = await store.hand_back([run], NOW)

        assert locked_keys == []
        assert await store.mark_running([(run, NOW)], begins=True) == ["stale"]
        queued = await store.get_run(run.key)
        assert queued.state == "queued"
        assert queued.node == ""
        assert queued.attempt == 1
        assert queued.started_us is None

    async def test_of_many_that_take_each_run_goes_to_one(self, store):
        job = await add_job(store, overlap="allow")
        for number in range(30):
            await store.enqueue(new_run(job, f"m{number}"), NOW)

        by_node = await asyncio.gather(*(take(store, node=f"n{n}", limit=5) for n in range(10)))

        taken = [run.key for runs in by_node for run in runs]
        assert len(taken) == 30
        assert len(set(taken)) == 30
