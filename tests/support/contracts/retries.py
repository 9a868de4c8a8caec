"""The contract of a retry that waits: it means the same on a node and in the queue."""

import pytest
from msgspec.structs import replace

from everbell.domain.records import Limit
from everbell.ports.store import RunFilter, Verdict
from support.contracts.making import (
    NOW,
    SEC,
    add_job,
    claim,
    claimed,
    decision,
    end,
    hold,
    new_run,
    unclaimed,
)

DUE = NOW + 900 * SEC
"""When the retries are due."""
ON_NODE, RETURNED, RECOVERED = "on its node", "returned", "recovered"
wherever = pytest.mark.parametrize("where", [ON_NODE, RETURNED, RECOVERED])
LIMITED = {"overlap": "allow", "limits": ("db",)}


async def waiting_retry(store, job, where, due_us=DUE):
    """Let the job's next slot fail, and return its retry."""
    run = replace(await claimed(store, job), waited_for="retry_after")
    [answer] = await store.finish([end(run, state="failed", next_due_us=due_us)], NOW)
    if where == RETURNED:
        await store.hand_back([answer.run], NOW)
    elif where == RECOVERED:
        assert await store.recover([Verdict.of_waiting_retry(answer.run)], NOW) == 1
    return await store.get_run(run.key)


async def take(store, now_us=NOW):
    return [run.key for run in await store.take_queued("n2", now_us, 50)]


class RetriesContract:
    @wherever
    async def test_it_keeps_its_time_its_attempt_and_its_cause(self, store, where):
        retry = await waiting_retry(store, await add_job(store), where)
        assert retry.state == ("claimed" if where == ON_NODE else "queued")
        assert retry.due_us == DUE
        assert retry.attempt == 2
        assert retry.used_retries == 1
        assert retry.waited_for == "retry_after"
        assert retry.reason == ""
        assert [attempt.state for attempt in await store.attempts(retry.key)] == ["failed"]

    @wherever
    @pytest.mark.parametrize("with_mark", [False, True])
    async def test_a_slot_gets_only_the_places_beside_it(self, store, where, with_mark):
        job = await add_job(store)
        await waiting_retry(store, job, where)
        job = await store.get_job(job.id)
        [due] = await store.due(DUE, 10)
        assert due.active == 1
        assert due.queued == 0
        unclaimed_slots = (unclaimed(NOW - SEC, "skipped"),) if with_mark else ()
        for max_active, outcome in ((1, "blocked"), (2, "done")):
            next_slot = decision(
                job, claims=(claim(job.next_slot_us, max_active),), unclaimed_slots=unclaimed_slots
            )
            [answer] = await store.decide("n1", [next_slot], NOW)
            assert answer.outcome == outcome

    @wherever
    @pytest.mark.parametrize("rule", ["max_running", "shared limit"])
    @pytest.mark.parametrize("most", [1, 2])
    async def test_queued_runs_get_only_the_places_beside_it(self, store, where, rule, most):
        if rule == "max_running":
            job = other = await add_job(store, overlap="queue", max_running=most)
        else:
            job, other = [await add_job(store, name, **LIMITED) for name in "ab"]
            await store.set_limit(Limit(project_id=1, name="db", most=most))
        retry = await waiting_retry(store, job, where)
        newer = [await store.enqueue(new_run(other, name), NOW) for name in ("m1", "m2")]
        assert await take(store) == [run.key for run in newer[: most - 1]]
        assert all(limit.active == most for limit in await store.list_limits(None))
        # The queued runs were due before it, and still it is the retry that gets its place.
        assert await take(store, DUE) == ([] if where == ON_NODE else [retry.key])

    @wherever
    @pytest.mark.parametrize("fields", [{"overlap": "skip"}, LIMITED], ids=["job", "limit"])
    async def test_it_blocks_no_other_retry_but_running_work_does(self, store, where, fields):
        job = await add_job(store, **fields)
        await waiting_retry(store, job, where)
        first, second = [await waiting_retry(store, job, RETURNED, NOW + SEC) for _ in range(2)]
        [running] = await store.take_queued("n2", NOW + SEC, 50)
        assert running.key == first.key
        assert await take(store, NOW + SEC) == []
        await store.finish([end(running)], NOW + SEC)
        assert await take(store, NOW + SEC) == [second.key]

    @wherever
    @pytest.mark.parametrize("fields", [{"overlap": "queue"}, LIMITED], ids=["job", "limit"])
    async def test_an_agent_is_offered_it_before_newer_runs(self, store, where, fields):
        job = await add_job(store, run_on="host=a", **fields)
        retry = await waiting_retry(store, job, where)
        await store.enqueue(new_run(job), NOW)
        assert await store.bound_queue(["host=a"], NOW) == []
        offered = [run.key for run in await store.bound_queue(["host=a"], DUE)]
        assert offered == ([] if where == ON_NODE else [retry.key])

    async def test_a_queued_one_that_is_replaced_says_so(self, store):
        retry = await waiting_retry(store, await add_job(store), RETURNED)
        ended = await store.request_cancel(retry.key, NOW, "replaced")
        assert ended.state == "cancelled"
        assert ended.reason == "replaced"

    async def test_a_paused_retry_leaves_its_shared_limit_to_other_jobs(self, store):
        job, other = [await add_job(store, name, **LIMITED) for name in "ab"]
        await waiting_retry(store, job, RETURNED)
        newer = await store.enqueue(new_run(other), NOW)
        assert await take(store) == []
        await store.add_hold(replace(hold("job", job.id), pause_retries=True))
        assert await take(store) == [newer.key]

    @wherever
    async def test_it_is_listed_as_waiting_and_as_having_a_place(self, store, where):
        job = await add_job(store, overlap="allow")
        retry = await waiting_retry(store, job, where)
        about_to_start = await claimed(store, job)
        queued = await store.enqueue(new_run(job), NOW)

        async def keys(wanted):
            runs = await store.list_runs(wanted, 10)
            assert await store.count_unfinished_runs(wanted) == len(runs)
            return {run.key for run in runs}

        for base in (RunFilter(), RunFilter(job_id=job.id)):
            assert await keys(base.only_with_permit()) == {retry.key, about_to_start.key}
            assert await keys(base.only_waiting(NOW)) == {retry.key, queued.key}
            all_keys = {retry.key, queued.key, about_to_start.key}
            assert await keys(base.only_waiting(DUE + 3 * SEC)) == all_keys
            # A claimed retry that has just come due is probably running.
            assert (retry.key in await keys(base.only_waiting(DUE + SEC))) == (where != ON_NODE)
        counts = await store.count_runs(RunFilter(), 86_400 * SEC)
        assert sorted(count.mark for count in counts) == ["running", "waiting"]

    @pytest.mark.parametrize("has_start", [True, False], ids=["fast path", "full path"])
    async def test_an_attempt_that_was_cut_off_uses_no_retry(self, store, has_start):
        run = await claimed(store, await add_job(store))
        start = {} if has_start else {"started_us": None}
        for state, used_retries, cause in (
            ("cancelled", 0, None),
            ("failed", 1, "retry_after"),
            ("cancelled", 1, None),
        ):
            result = end(replace(run, waited_for=cause), state=state, next_due_us=NOW, **start)
            [answer] = await store.finish([result], NOW)
            run = answer.run
            assert run == await store.get_run(run.key)
            assert run.used_retries == used_retries
            assert run.crashes == 0
            assert run.waited_for == cause
        await store.finish([end(run, **start)], NOW)
        assert (await store.get_run(run.key)).interruptions == 2
