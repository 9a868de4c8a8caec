"""Whole nodes on virtual time: an answer about one attempt never acts on a later one."""

from __future__ import annotations

from msgspec.structs import replace

from everbell.domain.errors import StoreUnknownOutcome
from everbell.domain.job import US, Definition, Misfire, NotifyAction, Retry
from everbell.ports.store import NewJob
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from support.virtual.engine_bench import (
    BASE_US,
    Bench,
    FakeExecutor,
    FakeStore,
    make_job,
    make_run,
    passes,
    virtually,
)
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

FIRST_ATTEMPT_S = 1.5
"""Long enough to be marked as running."""
DELAY_S = 2.5
"""A delayed call ends during the second attempt, and before the node's lease does."""


def retry_with_delay(slow_point: str | None, **fields) -> set[str]:
    """Retry a run, and delay one point of the first attempt's calls to the database.

    A *point* is the moment before or after a method of the store. Returns those that were reached.
    """
    reached = set()

    @on_small_cluster()
    async def retry(small):
        life = small.cluster.lives[0]

        async def at_point(point):
            is_first_time = point not in reached
            if len(small.calls) == 1:
                reached.add(point)
                if point == slow_point and is_first_time:
                    await passes(DELAY_S)

        life.store._point = at_point
        small.script["a", "work"] = [(FIRST_ATTEMPT_S, FAILED), (10, DONE)]
        job = await small.job("a", retry=Retry(max=3, delay_s=0.3), **fields)
        await small.start(job)
        for _ in range(30):  # as if other processes kept changing something
            life.engine.watcher.verify_soon()
            life.engine.parts.lingering.wake()
            life.engine.parts.claims.lost.expect()
            await passes(0.1)
        [run] = await small.ended(job)
        assert run.state == "succeeded", slow_point
        assert run.attempt == 2, slow_point
        assert small.calls == [("a", "work", 1), ("a", "work", 2)], slow_point

    retry()
    return reached


def test_no_delayed_call_disturbs_a_retry():
    points = retry_with_delay(None)
    assert {"before:mark_running", "after:still_claimed", "after:finish"} <= points
    for point in sorted(points):
        retry_with_delay(point)


@on_small_cluster(workers=4)
async def test_a_hold_that_is_read_late_does_not_return_the_retry_of_the_run_that_it_stops(small):
    life = small.cluster.lives[0]
    points = []

    async def at_point(point):
        points.append(point)
        if point == "after:list_holds" and points.count(point) == 1:
            await passes(DELAY_S)

    small.script["blocker", "work"] = [(0.6, DONE)]
    small.script["a", "work"] = [(0, FAILED), (0, DONE)]
    job = await small.job("a", retry=Retry(max=1, delay_s=5))
    blocker = await small.job("blocker", overlap="allow")
    for waiting_job in (*[blocker] * 4, job):
        await small.start(waiting_job)
        await passes(0.01)
    await passes(0.2)
    assert life.engine.parts.inflight.count("ready") == 1
    life.store._point = at_point
    await holds.add(small.services, LOCAL, "job", "a")
    [run] = await small.ended(job)
    assert run.state == "succeeded"
    assert run.attempt == 2
    assert "before:hand_back" not in points


def test_an_earlier_claim_neither_replaces_nor_moves_a_later_one():
    async def tell():
        inflight = Bench(FakeStore(make_job()), FakeExecutor()).inflight
        earlier = make_run(slot_us=BASE_US + 60 * US)
        later = replace(earlier, attempt=2, token=earlier.token + 1)
        inflight.add([later])
        for act in (inflight.add, inflight.drop, inflight.give_up, inflight.end_unstarted):
            act([earlier])
            assert inflight.select("waiting") == [later], act.__name__

    virtually(tell())


@on_small_cluster()
async def test_a_repeated_result_does_not_start_the_retry_that_another_node_has_claimed(small):
    small.script["a", "work"] = [(0, FAILED), (0.9, DONE)]
    job = await small.job("a", retry=Retry(max=1, delay_s=12))
    store = small.cluster.lives[0].store
    finish = store.finish

    async def lose_reply(*args):
        store.finish = finish
        await finish(*args)
        await small.store.declare_dead(small.clock.now_us() + 60 * US)
        await small.store.drain("n0", "so that the other node gets the retry", 1)
        while len(small.calls) < 2:
            await passes(0.05)
        raise StoreUnknownOutcome("lost")

    store.finish = lose_reply
    await small.start(job)
    await passes(2)
    small.boot(1)
    await small.ended(job)
    assert small.calls == [("a", "work", 1), ("a", "work", 2)]


@on_small_cluster()
async def test_a_late_list_of_due_jobs_reports_no_slot_that_another_node_has_run(small):
    job = await small.job("a", schedule="3 0 * * * *", misfire=Misfire(policy="skip"))
    definition = Definition(name="alert", action=NotifyAction(to=("ops@example.com",)))
    new = NewJob(uuid="u", project_id=1, definition=definition, next_slot_us=None)
    [alert] = await small.store.add_jobs([new], small.clock.now_us())
    store = small.cluster.lives[0].store
    read_due = store.due

    async def reply_late(*args, **kwargs):
        due = await read_due(*args, **kwargs)
        await passes(65 if due else 0)
        return due

    store.due = reply_late
    await passes(2.2)
    small.boot(1)
    await passes(70)
    assert [row.state for row in await small.rows(job)] == ["succeeded"]
    assert await small.rows(alert) == []
