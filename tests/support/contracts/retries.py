"""A retry that waits for its time means the same on a node and in the queue.

It can wait in three locations: on the node where the run failed, or in the queue after that node
has returned it, or has died (RECOVERED). Wherever it waits, it holds a *permit*: it counts as one
of the runs that ``max_running`` or a shared limit allows at the same time.
"""

import pytest
from msgspec.structs import replace

from everbell.domain.projects.project import Limit
from everbell.domain.runs.waiting import Wait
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
wherever_with_state = pytest.mark.parametrize(
    ("where", "state"), [(ON_NODE, "claimed"), (RETURNED, "queued"), (RECOVERED, "queued")]
)
QUEUED_RETRY = {ON_NODE: [], RETURNED: ["retry"], RECOVERED: ["retry"]}
"""What the queue has of a retry in each location, as ``names`` shows it."""
LIMITED = {"overlap": "allow", "limits": ("db",)}
"""A job that is bounded only by the shared limit ``db``, which allows one run unless it is set."""


async def waiting_retry(store, job, where, due_us=DUE):
    """Let the job's next slot fail, and return its retry."""
    run = replace(await claimed(store, job), waited_for="retry_after")
    [answer] = await store.finish([end(run, state="failed", next_due_us=due_us)], NOW)
    if where == RETURNED:
        await store.hand_back([answer.run], NOW)
    elif where == RECOVERED:
        assert await store.recover([Verdict.of_waiting_retry(answer.run)], NOW) == 1
    return await store.get_run(run.key)


async def refused_run(store, job):
    """Let the job's next slot get the status 429, and return its run to the queue."""
    run = replace(await claimed(store, job), waited_for=Wait.REFUSED.code)
    [answer] = await store.finish([end(run, state="failed", code=429, next_due_us=DUE)], NOW)
    await store.hand_back([answer.run], NOW)


async def take(store, now_us=NOW):
    """Let another node claim all that it can from the queue."""
    return await store.take_queued("n2", now_us, limit=50)


def names(runs):
    """Return the name of each manual run, and "retry" for a later attempt."""
    return ["retry" if run.attempt > 1 else run.key.trigger_id for run in runs]


async def listed_keys(store, run_filter):
    """Return the keys of the runs that match, and check that their count agrees."""
    runs = await store.list_runs(run_filter, limit=10)
    assert await store.count_unfinished_runs(run_filter) == len(runs)
    return {run.key for run in runs}


class RetriesContract:
    @wherever_with_state
    async def test_a_retry_keeps_its_time_its_attempt_and_its_cause(self, store, where, state):
        retry = await waiting_retry(store, await add_job(store), where)

        assert retry.state == state
        assert retry.due_us == DUE
        assert retry.attempt == 2
        assert retry.used_retries == 1
        assert retry.waited_for == "retry_after"
        assert retry.reason == ""
        [first_attempt] = await store.attempts(retry.key)
        assert first_attempt.state == "failed"

    @wherever
    @pytest.mark.parametrize(
        "other_slots", [(), (unclaimed(NOW - SEC, "skipped"),)], ids=["alone", "with a skip"]
    )
    async def test_a_retry_counts_as_active_when_a_slot_is_claimed(self, store, where, other_slots):
        job = await add_job(store)
        await waiting_retry(store, job, where)
        job = await store.get_job(job.id)

        async def claim_next_slot(*, max_active):
            claims = (claim(job.next_slot_us, max_active),)
            next_slot = decision(job, claims=claims, unclaimed_slots=other_slots)
            [answer] = await store.decide("n1", [next_slot], NOW)
            return answer.outcome

        [due] = await store.due(DUE, limit=10)
        assert due.active == 1
        assert due.queued == 0
        assert await claim_next_slot(max_active=1) == "blocked"
        assert await claim_next_slot(max_active=2) == "done"

    @wherever
    @pytest.mark.parametrize(("most", "started"), [(1, []), (2, ["m1"])], ids=["one", "two"])
    async def test_a_retry_holds_one_permit_of_max_running(self, store, where, most, started):
        job = await add_job(store, overlap="queue", max_running=most)
        await waiting_retry(store, job, where)
        for name in ("m1", "m2"):
            await store.enqueue(new_run(job, name), NOW)

        assert names(await take(store)) == started
        # The manual runs were due earlier, but the retry's permit goes to the retry.
        assert names(await take(store, DUE)) == QUEUED_RETRY[where]

    @wherever
    @pytest.mark.parametrize(("most", "started"), [(1, []), (2, ["m1"])], ids=["one", "two"])
    async def test_a_retry_holds_one_permit_of_a_shared_limit(self, store, where, most, started):
        job, other_job = [await add_job(store, name, **LIMITED) for name in "ab"]
        await store.set_limit(Limit(project_id=1, name="db", most=most))
        await waiting_retry(store, job, where)
        for name in ("m1", "m2"):
            await store.enqueue(new_run(other_job, name), NOW)

        assert names(await take(store)) == started
        [limit] = await store.list_limits(None)
        assert limit.active == most
        # The manual runs were due earlier, but the retry's permit goes to the retry.
        assert names(await take(store, DUE)) == QUEUED_RETRY[where]

    @wherever
    @pytest.mark.parametrize("fields", [{"overlap": "skip"}, LIMITED], ids=["job", "limit"])
    async def test_a_retry_blocks_other_retries_only_while_it_runs(self, store, where, fields):
        job = await add_job(store, **fields)
        await waiting_retry(store, job, where)
        soon = NOW + SEC
        first, second = [await waiting_retry(store, job, RETURNED, due_us=soon) for _ in range(2)]

        [running] = await take(store, soon)
        assert running.key == first.key
        assert await take(store, soon) == []

        await store.finish([end(running)], soon)
        [running] = await take(store, soon)
        assert running.key == second.key

    @pytest.mark.parametrize(("where", "offers"), [(ON_NODE, 0), (RETURNED, 1), (RECOVERED, 1)])
    @pytest.mark.parametrize("fields", [{"overlap": "queue"}, LIMITED], ids=["job", "limit"])
    async def test_an_agent_is_offered_no_run_before_the_retry(self, store, where, offers, fields):
        job = await add_job(store, run_on="host=a", **fields)
        retry = await waiting_retry(store, job, where)
        await store.enqueue(new_run(job), NOW)

        offered_now = await store.bound_queue(["host=a"], NOW)
        offered_when_due = await store.bound_queue(["host=a"], DUE)

        assert offered_now == []
        assert [run.key for run in offered_when_due] == [retry.key] * offers

    async def test_a_queued_retry_that_is_replaced_ends_with_that_reason(self, store):
        retry = await waiting_retry(store, await add_job(store), RETURNED)

        ended = await store.request_cancel(retry.key, NOW, reason="replaced")

        assert ended.state == "cancelled"
        assert ended.reason == "replaced"

    async def test_a_refused_run_leaves_its_shared_limit_to_other_jobs(self, store):
        job, other_job = [await add_job(store, name, **LIMITED) for name in "ab"]
        await refused_run(store, job)
        await store.enqueue(new_run(other_job, "m1"), NOW)

        assert names(await take(store)) == ["m1"]
        assert await take(store, DUE) == []

    async def test_a_refused_run_takes_its_shared_limit_again_for_its_next_call(self, store):
        job, other_job = [await add_job(store, name, **LIMITED) for name in "ab"]
        await refused_run(store, job)
        await store.enqueue(new_run(other_job, "m1", due=DUE + 1), NOW)

        assert names(await take(store, DUE + 1)) == ["retry"]

    async def test_a_refused_run_keeps_the_permit_of_its_job(self, store):
        job = await add_job(store, limits=("db",))
        await refused_run(store, job)
        await store.enqueue(new_run(job, "m1"), NOW)

        assert await take(store) == []

    async def test_a_paused_retry_leaves_its_shared_limit_to_other_jobs(self, store):
        job, other_job = [await add_job(store, name, **LIMITED) for name in "ab"]
        await waiting_retry(store, job, RETURNED)
        await store.enqueue(new_run(other_job, "m1"), NOW)
        assert await take(store) == []

        await store.add_hold(replace(hold("job", job.id), pause_retries=True))

        assert names(await take(store)) == ["m1"]

    @pytest.mark.parametrize(
        ("where", "waits_when_just_due"), [(ON_NODE, False), (RETURNED, True), (RECOVERED, True)]
    )
    async def test_a_retry_is_listed_as_waiting_and_as_holding_a_permit(
        self, store, where, waits_when_just_due
    ):
        job = await add_job(store, overlap="allow")
        retry = (await waiting_retry(store, job, where)).key
        about_to_start = (await claimed(store, job)).key
        queued = (await store.enqueue(new_run(job), NOW)).key

        for runs in (RunFilter(), RunFilter(job_id=job.id)):
            assert await listed_keys(store, runs.only_with_permit()) == {retry, about_to_start}
            assert await listed_keys(store, runs.only_waiting(NOW)) == {retry, queued}
            # A claimed run is assumed to be running for two seconds after it is due.
            waiting_after_3_s = await listed_keys(store, runs.only_waiting(DUE + 3 * SEC))
            waiting_after_1_s = await listed_keys(store, runs.only_waiting(DUE + SEC))
            assert waiting_after_3_s == {retry, queued, about_to_start}
            assert (retry in waiting_after_1_s) is waits_when_just_due

        # A chart counts only planned slots: the one that is about to start, and the retry.
        counts = await store.count_runs(RunFilter(), step_us=86_400 * SEC)
        assert sorted(count.mark for count in counts) == ["running", "waiting"]

    @pytest.mark.parametrize("start", [{}, {"started_us": None}], ids=["fast path", "full path"])
    async def test_an_attempt_that_was_cut_off_uses_no_retry(self, store, start):
        """An attempt that is cancelled and then repeated was cut off by a shutdown."""
        run = await claimed(store, await add_job(store))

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
