"""The contract of lines, and of lingering work."""

from msgspec.structs import replace

from everbell.domain.cluster.formats import FORMAT
from everbell.domain.job import HttpAction, NotifyAction
from everbell.domain.projects.sharing import Capacity, lane_of
from everbell.domain.runs.waiting import BlockedLine, Lingering
from support.contracts.making import NOW, add_job, claimed, decision, mark, new_run, node

DOWN, UP = HttpAction(url="http://down/a"), HttpAction(url="http://up/a")


async def take(store, room=None):
    return [run.key.job_id for run in await store.take_queued("n1", NOW, 50, room=room)]


class WaitingContract:
    async def test_jobs_behind_a_burst_can_be_read_first(self, store):
        await add_job(store, "burst")
        later = await add_job(store, "later", cursor=NOW + 1)
        assert [job.id for job in await store.due(NOW + 1, 1, after_us=NOW)] == [later.id]
        assert [job.id for job in await store.due(NOW + 1, 1, among=[later.id])] == [later.id]
        assert await store.due(NOW, 1, among=[later.id]) == []

    async def test_a_full_line_hides_no_other(self, store):
        down = await add_job(store, "down", action=DOWN, overlap="allow")
        up = await add_job(store, "up", action=UP, overlap="allow")
        alert = await add_job(store, "alert", action=NotifyAction(to=("a@example.com",)))
        backlog = tuple(mark(NOW - 1000 + number, "queued") for number in range(600))
        await store.decide("n1", [decision(down, marks=backlog)], NOW)
        await store.hand_back([await claimed(store, up)], NOW)
        for job in (up, alert):
            await store.enqueue(new_run(job), NOW)
        assert await take(store, Capacity(0, 0)) == [alert.id]
        room = Capacity(0, 100)
        room.ration(lane_of(1, down.definition), 2)
        assert await take(store, room) == [down.id, down.id, up.id, up.id]

    async def test_queued_runs_follow_their_job_to_another_destination(self, store):
        down = await add_job(store, "down", action=DOWN, overlap="allow")
        moved = await add_job(store, "moved", action=DOWN)
        backlog = tuple(mark(NOW - 1000 + number, "queued") for number in range(300))
        await store.decide("n1", [decision(down, marks=backlog)], NOW)
        await store.enqueue(new_run(moved), NOW)
        room = Capacity(0, 100)
        room.ration(lane_of(1, down.definition), 0)
        assert await take(store, room) == []
        await store.change_job(
            replace(moved, definition=replace(moved.definition, action=UP)), 1, NOW
        )
        assert await take(store, room) == [moved.id]

    async def test_a_line_is_blocked_while_its_node_lives_and_says_so(self, store):
        await store.heartbeat(node())
        await store.set_blocked_lines("n1", [BlockedLine(1, 4, "rate")])
        await store.set_blocked_lines("n1", [BlockedLine(1, 6, "breaker")])
        lines = [(1, 4), (1, 6), (2, 6)]
        assert [await store.obstacle(*line) for line in lines] == ["", "breaker", ""]
        await store.leave("n1", NOW)
        assert await store.obstacle(1, 6) == ""

    async def test_a_thread_counts_for_overlap_while_its_node_lives(self, store):
        await store.heartbeat(node("n2"))
        job = await add_job(store)
        waiting = await store.enqueue(new_run(job), NOW)
        work = Lingering(waiting.key, 1, "n2", 1, job.name, NOW, "thread")
        for _ in range(2):
            await store.add_lingering(work)
        assert await store.list_lingering() == [work]
        assert [due.active for due in await store.due(NOW, 9)] == [1]
        assert await take(store) == []
        await store.leave("n2", NOW)
        assert await store.list_lingering() == []
        assert await take(store) == [job.id]

    async def test_the_run_of_a_deleted_job_keeps_its_shared_limit(self, store):
        await store.heartbeat(node("new", format=FORMAT))
        await store.heartbeat(node("old", format=3))
        a, b, c = [await add_job(store, name, limits=("db",)) for name in "abc"]
        run = await claimed(store, a, "new")
        await claimed(store, b, "old")
        await store.enqueue(new_run(c), NOW)
        for job in (a, b):
            await store.delete_job(job.id)
        await store.cancel_lingering(run.key)
        [work] = await store.list_lingering()
        assert work == Lingering(run.key, 1, "new", 1, "a", NOW, "job_deleted", True)
        assert [limit.active for limit in await store.list_limits(None)] == [1]
        assert await take(store) == []
        await store.end_lingering([work])
        assert await take(store) == [c.id]
