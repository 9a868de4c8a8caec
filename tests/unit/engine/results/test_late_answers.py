"""A late response of the database about one attempt never affects a later attempt.

Time is virtual, and starts at 08:00:00.5. `small.script` gives a job one (seconds, outcome) for
each attempt, and `small.calls` records (job, kind, attempt). A *life* is the process of a node.
Its store calls the hook `_point` around each method, with "before:METHOD" and "after:METHOD".
"""

from msgspec.structs import replace

from everbell.domain.errors import StoreUnknownOutcome
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Misfire, Retry
from everbell.domain.times import US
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
"""A delayed call ends after the first attempt, and before the node's lease of 6 s does."""


async def check_claims_for_3_s(engine):
    """Make a node query its claims all the time, as if other processes kept changing something."""
    for _ in range(30):
        engine.watcher.verify_soon()
        engine.parts.lingering.wake()
        engine.parts.claims.lost.expect()
        await passes(0.1)


def assert_retry_succeeds(*, slow_point: str | None) -> set[str]:
    """Retry a run with one point delayed. Return the points reached before the retry began."""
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
        job = await small.job("a", retry=Retry(max=3, delay_s=0.3))

        await small.start(job)
        await check_claims_for_3_s(life.engine)

        [run] = await small.ended(job)
        assert run.state == "succeeded", slow_point
        assert run.attempt == 2, slow_point
        assert small.calls == [("a", "work", 1), ("a", "work", 2)], slow_point

    retry()
    return reached


def test_no_delayed_call_disturbs_a_retry():
    points = assert_retry_succeeds(slow_point=None)
    assert {"before:mark_running", "after:still_claimed", "after:finish"} <= points

    for point in sorted(points):
        assert_retry_succeeds(slow_point=point)


def delay_first_list_of_holds(life):
    """Delay that response by `DELAY_S`. Return a list that records all points from here on."""
    points = []

    async def at_point(point):
        points.append(point)
        if point == "after:list_holds" and points.count(point) == 1:
            await passes(DELAY_S)

    life.store._point = at_point
    return points


@on_small_cluster(workers=4)
async def test_a_hold_that_is_read_late_does_not_return_a_retry_to_the_queue(small):
    # Four blockers take all workers for 0.6 s, so the first attempt of `a` waits on the node.
    life = small.cluster.lives[0]
    small.script["blocker", "work"] = [(0.6, DONE)]
    small.script["a", "work"] = [(0, FAILED), (0, DONE)]
    job = await small.job("a", retry=Retry(max=1, delay_s=5))
    blocker = await small.job("blocker", overlap="allow")
    for each in (blocker, blocker, blocker, blocker, job):
        await small.start(each)
        await passes(0.01)
    await passes(0.2)
    assert life.engine.parts.inflight.count("ready") == 1

    # The hold would return that attempt. But when the node learns of it, the attempt has failed.
    points = delay_first_list_of_holds(life)
    await holds.add(small.services, LOCAL, "job", "a")

    [run] = await small.ended(job)
    assert run.state == "succeeded"
    assert run.attempt == 2
    assert "before:hand_back" not in points, "the node returned a claim to the queue"


def test_an_earlier_claim_neither_replaces_nor_moves_a_later_one():
    async def story():
        inflight = Bench(FakeStore(make_job()), FakeExecutor()).inflight
        earlier = make_run(slot_us=BASE_US + 60 * US)
        later = replace(earlier, attempt=2, token=earlier.token + 1)
        inflight.add([later])

        for method in (inflight.add, inflight.drop, inflight.give_up, inflight.end_unstarted):
            method([earlier])
            assert inflight.select("waiting") == [later], method.__name__

    virtually(story())


def lose_response_to_first_result(small):
    """Let node n0 store a result, but get an error once another node has begun the retry."""
    store = small.cluster.lives[0].store
    finish = store.finish

    async def store_and_lose_response(*args):
        store.finish = finish
        await finish(*args)
        # A minute from now, the lease of n0 has expired, so it loses its claim of the retry.
        await small.store.declare_dead(small.clock.now_us() + 60 * US)
        await small.store.drain("n0", "so that the other node gets the retry", 1)
        while len(small.calls) < 2:
            await passes(0.05)
        raise StoreUnknownOutcome("lost")

    store.finish = store_and_lose_response


@on_small_cluster()
async def test_a_repeated_result_does_not_start_the_retry_that_another_node_has_claimed(small):
    small.script["a", "work"] = [(0, FAILED), (0.9, DONE)]
    job = await small.job("a", retry=Retry(max=1, delay_s=12))
    lose_response_to_first_result(small)

    # Attempt 1 fails on n0, which repeats that result while the second node runs attempt 2.
    await small.start(job)
    await passes(2)
    small.boot(1)
    await small.ended(job)

    assert small.calls == [("a", "work", 1), ("a", "work", 2)]


def delay_lists_of_due_jobs(life, *, seconds):
    """Delay each such response of the database, unless it is empty."""
    read_due = life.store.due

    async def respond_late(*args, **kwargs):
        due = await read_due(*args, **kwargs)
        await passes(seconds if due else 0)
        return due

    life.store.due = respond_late


@on_small_cluster()
async def test_a_late_list_of_due_jobs_reports_no_slot_that_another_node_has_run(small):
    job = await small.job("a", schedule="3 0 * * * *", misfire=Misfire(policy="skip"))
    definition = Definition(name="alert", action=NotifyAction(to=("ops@example.com",)))
    new = NewJob(uuid="u", project_id=1, definition=definition, next_slot_us=None)
    [alert] = await small.store.add_jobs([new], small.clock.now_us())

    # The first node gets the slot of 08:00:03 so late that it looks missed. The second runs it.
    delay_lists_of_due_jobs(small.cluster.lives[0], seconds=65)
    await passes(2.2)
    small.boot(1)
    await passes(70)

    [run] = await small.rows(job)
    assert run.state == "succeeded"
    assert await small.rows(alert) == []
