"""The contract of lanes, and of lingering work."""

from msgspec.structs import replace

from everbell.domain.job import HttpAction, NotifyAction
from everbell.domain.projects.sharing import Capacity
from everbell.domain.runs.lanes import ALERTS, ANY_LANE, ANY_PROJECT, Lane, lane_of
from everbell.domain.runs.waiting import BlockedLane, Lingering, Wait
from everbell.ports.store import Finish, Verdict
from support.contracts.making import (
    NOW,
    add_job,
    claimed,
    decision,
    definition,
    hold,
    new_run,
    node,
    unclaimed,
)

DOWN, UP = HttpAction(url="http://down/a"), HttpAction(url="http://up/a")

SAME_LINE = [HttpAction(url=f"http://{host}:8000/") for host in ("127.1.1.10", "127.1.2.135")]
"""Release 1.3 couldn't tell these destinations apart."""


async def take(store, capacity=None):
    return [run.key.job_id for run in await store.take_queued("n1", NOW, 50, capacity=capacity)]


class WaitingContract:
    async def test_the_releases_of_a_job_are_listed_by_their_ends(self, store):
        job, other = [await add_job(store, name) for name in "ab"]
        for scope, target_id, choice, end_us in (
            ("all", 0, "once", NOW + 2),
            ("job", job.id, "skip", NOW + 1),
            ("job", other.id, "each", NOW + 3),
        ):
            await store.release((await store.add_hold(hold(scope, target_id))).id, choice, end_us)
        releases = await store.list_releases(job.id)
        assert [(release.until_us, release.choice) for release in releases] == [
            (NOW + 1, "skip"),
            (NOW + 2, "once"),
        ]

    async def test_jobs_behind_a_burst_can_be_read_first(self, store):
        await add_job(store, "burst")
        later = await add_job(store, "later", cursor=NOW + 1)
        assert [job.id for job in await store.due(NOW + 1, 1, after_us=NOW)] == [later.id]
        assert [job.id for job in await store.due(NOW + 1, 1, among=[later.id])] == [later.id]
        assert await store.due(NOW, 1, among=[later.id]) == []

    async def test_a_full_lane_hides_no_other(self, store):
        down = await add_job(store, "down", action=DOWN, overlap="allow")
        up = await add_job(store, "up", action=UP, overlap="allow")
        alert = await add_job(store, "alert", action=NotifyAction(to=("a@example.com",)))
        backlog = tuple(unclaimed(NOW - 1000 + number, "queued") for number in range(600))
        await store.decide("n1", [decision(down, unclaimed_slots=backlog)], NOW)
        await store.hand_back([await claimed(store, up)], NOW)
        for job in (up, alert):
            await store.enqueue(new_run(job), NOW)
        assert await take(store, Capacity(0, 0)) == [alert.id]
        capacity = Capacity(0, 100)
        capacity.ration(lane_of(1, down.definition), 2)
        assert await take(store, capacity) == [down.id, down.id, up.id, up.id]

    async def test_queued_runs_follow_their_job_to_another_destination(self, store):
        down = await add_job(store, "down", action=DOWN, overlap="allow")
        moved = await add_job(store, "moved", action=DOWN)
        backlog = tuple(unclaimed(NOW - 1000 + number, "queued") for number in range(300))
        await store.decide("n1", [decision(down, unclaimed_slots=backlog)], NOW)
        await store.enqueue(new_run(moved), NOW)
        capacity = Capacity(0, 100)
        capacity.ration(lane_of(1, down.definition), 0)
        assert await take(store, capacity) == []
        await store.change_job(
            replace(moved, definition=replace(moved.definition, action=UP)), 1, NOW
        )
        assert await take(store, capacity) == [moved.id]

    async def test_destinations_in_the_same_line_have_different_lanes(self, store):
        down = await add_job(store, "down", action=SAME_LINE[0], overlap="allow")
        up = await add_job(store, "up", action=SAME_LINE[1])
        assert lane_of(1, down.definition).line == lane_of(1, up.definition).line
        backlog = tuple(unclaimed(NOW - 1000 + number, "queued") for number in range(300))
        await store.decide("n1", [decision(down, unclaimed_slots=backlog)], NOW)
        await store.enqueue(new_run(up), NOW)
        capacity = Capacity(0, 100)
        capacity.ration(lane_of(1, down.definition), 0)
        assert await take(store, capacity) == [up.id]

    async def test_more_full_lanes_than_a_search_has_pages_hide_no_other(self, store):
        capacity = Capacity(0, 100)
        for number in range(22):
            action = HttpAction(url=f"http://down{number}/")
            down = await add_job(store, f"down{number}", action=action, overlap="allow")
            first_us = NOW - 100_000 + 1000 * number
            backlog = tuple(unclaimed(first_us + offset, "queued") for offset in range(100))
            await store.decide("n1", [decision(down, unclaimed_slots=backlog)], NOW)
            capacity.ration(lane_of(1, down.definition), 0)
        up = await add_job(store, "up", action=UP)
        await store.enqueue(new_run(up), NOW)
        assert await take(store, capacity) == [up.id]

    async def test_a_lane_is_blocked_while_its_node_lives_and_says_so(self, store):
        await store.heartbeat(node())
        down, up = (lane_of(1, definition(action=action)) for action in SAME_LINE)
        await store.set_blocked_lanes("n1", [BlockedLane("n1", up, Wait.RATE)])
        paused = BlockedLane("n1", down, Wait.BREAKER)
        await store.set_blocked_lanes("n1", [paused])
        assert await store.blocked_lanes(down) == [paused]
        assert await store.blocked_lanes(up) == []
        assert await store.blocked_lanes(down._replace(project_id=2)) == []
        await store.leave("n1", NOW)
        assert await store.blocked_lanes(down) == []

    async def test_a_limit_of_the_project_or_the_node_blocks_all_lanes_of_its_kind(self, store):
        await store.heartbeat(node())
        lane = lane_of(1, definition(action=UP))
        blocked = [
            BlockedLane("n1", lane, Wait.RATE),
            BlockedLane("n1", Lane(1, False, ANY_LANE), Wait.PROJECT_RUNS),
            BlockedLane("n1", Lane(ANY_PROJECT, False, ANY_LANE), Wait.CONNECTIONS),
        ]
        await store.set_blocked_lanes("n1", blocked[::-1])
        assert await store.blocked_lanes(lane) == blocked
        assert await store.blocked_lanes(lane._replace(project_id=2)) == blocked[2:]
        assert await store.blocked_lanes(Lane(1, True, 3)) == []
        assert await store.blocked_lanes(Lane(1, False, ALERTS)) == []

    async def test_a_run_keeps_what_it_waited_for_until_after_its_end(self, store):
        job = await add_job(store)
        slot = replace(unclaimed(NOW, "queued"), waited_for="workers")
        await store.decide("n1", [decision(job, unclaimed_slots=(slot,))], NOW)
        [run] = await store.take_queued("n1", NOW, 1)
        assert run.waited_for == "workers"
        run = replace(run, waited_for="rate")
        await store.set_waited_for([run, replace(run, token=run.token + 1, waited_for="cpu")])
        await store.hand_back([run], NOW)
        [run] = await store.take_queued("n1", NOW, 1)
        await store.finish([Finish(run, "succeeded", NOW, NOW)], NOW)
        assert (await store.get_run(run.key)).waited_for == "rate"

    async def test_a_postponed_claim_keeps_its_time_and_attempt_in_the_queue(self, store):
        job = await add_job(store)
        await store.decide("n1", [decision(job, unclaimed_slots=(unclaimed(NOW, "queued"),))], NOW)
        [run] = await store.take_queued("n1", NOW, 1)

        await store.postpone(run, NOW + 5)
        await store.postpone(replace(run, token=run.token + 1), NOW + 9)
        await store.hand_back([run], NOW)

        assert await store.take_queued("n1", NOW + 4, 1) == []
        [again] = await store.take_queued("n1", NOW + 5, 1)
        assert again.attempt == 1

    async def test_a_result_stores_what_its_run_waited_for(self, store):
        # Without a start, a result takes the slower path of each store.
        for name, started_us in (("ordinary", NOW), ("without a start", None)):
            run = await claimed(store, await add_job(store, name))
            late = replace(run, waited_for="workers")
            await store.finish([Finish(late, "failed", started_us, NOW)], NOW)
            assert (await store.get_run(run.key)).waited_for == "workers"

    async def test_a_result_stores_the_latest_cause_of_waiting(self, store):
        for name, started_us in (("ordinary", NOW), ("without a start", None)):
            run = await claimed(store, await add_job(store, name))
            await store.set_waited_for([replace(run, waited_for="rate")])
            late = replace(run, waited_for="workers")
            await store.finish([Finish(late, "failed", started_us, NOW)], NOW)
            assert (await store.get_run(run.key)).waited_for == "workers"

    async def test_many_overdue_held_runs_hide_no_other_run_from_a_poll(self, store):
        held, other = [await add_job(store, name, cursor=None) for name in ("held", "other")]
        await store.add_hold(hold("job", held.id))
        for number in range(120):
            await store.enqueue(new_run(held, f"m{number}", due=NOW + number // 2), NOW)
        assert await store.next_due_us() is None
        await store.enqueue(new_run(other, due=NOW + 500), NOW)
        assert await store.next_due_us() == NOW + 500

    async def test_a_run_that_only_waited_is_recovered_with_the_same_attempt(self, store):
        jobs = [await add_job(store, name) for name in ("waits", "starts", "disabled")]
        runs = [await claimed(store, job) for job in jobs]
        await store.set_waited_for([replace(runs[0], waited_for="rate")])
        await store.mark_running([(runs[1], NOW)], NOW)
        await store.change_job(replace(jobs[2], enabled=False), 1, NOW)
        verdicts = [Verdict(run, "queued", "node_died", has_only_waited=True) for run in runs]
        assert await store.recover(verdicts, NOW) == 2
        after = [await store.get_run(run.key) for run in runs]
        assert [run.state for run in after] == ["queued", "running", "skipped"]
        assert after[0].attempt == 1
        assert after[0].crashes == 0
        assert after[0].waited_for is None
        assert await store.attempts(runs[0].key) == []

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
        await store.heartbeat(node("new"))
        a, b, c = [await add_job(store, name, limits=("db",)) for name in "abc"]
        run = await claimed(store, a, "new")
        await claimed(store, b, "gone")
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
