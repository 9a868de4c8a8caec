"""What a store does with runs that wait, and with the causes of their waiting.

A *lane* is the runs of one project that call the same destination. A node says how many runs of a
lane it can take, its *ration*; a lane with the ration 0 is *full*. Work *lingers* if it continues
on a node after its attempt has ended or its job was deleted. All jobs belong to project 1.
"""

from msgspec.structs import replace

from everbell.domain.jobs.actions import CommandAction, HttpAction, NotifyAction
from everbell.domain.projects.sharing import Capacity
from everbell.domain.run import RunKey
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
"""Their lanes have the same ``line``, the only part of a lane's number that release 1.3 had."""
STARTS = {"ordinary": NOW, "without a start": None}
"""Start times of results, by job name. Without a start, a result takes each store's slower path."""


async def claim_queued(store, capacity=None):
    """Let node n1 claim the queued runs that it can; return the job id of each."""
    return [run.key.job_id for run in await store.take_queued("n1", NOW, 50, capacity=capacity)]


async def queue_backlog(store, job, *, runs, first_us=NOW - 1000):
    """Queue overdue slots of a job, which are ahead of any run that is due now."""
    backlog = tuple(unclaimed(first_us + offset, "queued") for offset in range(runs))
    await store.decide("n1", [decision(job, unclaimed_slots=backlog)], NOW)


def capacity_with_ration(*jobs, ration):
    """Return a capacity with room for calls, but for only so many in the lanes of these jobs."""
    capacity = Capacity(workers=0, connections=100)
    for job in jobs:
        capacity.ration(lane_of(1, job.definition), ration)
    return capacity


def lingering(run, job, **values):
    """Return the lingering work of a run's first attempt."""
    return Lingering(run.key, attempt=1, project_id=1, job_name=job.name, started_us=NOW, **values)


async def with_late_runs(store, name):
    """Add a command with two catch-ups, a backfill, two retries of a slot and one of a request."""
    job = await add_job(store, name, cursor=NOW - 2, action=CommandAction(argv=("x",)))
    slots = [replace(unclaimed(NOW - age, "queued"), trigger="catch_up") for age in (2, 1)]
    await store.decide("n1", [decision(job, next_us=NOW + 1, unclaimed_slots=tuple(slots))], NOW)
    await store.enqueue(new_run(job, "backfill1", trigger="backfill"), NOW)
    for trigger_id in ("r0m", "r1", "r2"):
        await store.enqueue(new_run(job, trigger_id, trigger="retry"), NOW)
    return job


class WaitingContract:
    async def test_the_releases_of_a_job_are_listed_by_their_ends(self, store):
        job, other = [await add_job(store, name) for name in "ab"]
        for new_hold, choice, end_us in (
            (hold("all"), "once", NOW + 2),
            (hold("job", job.id), "skip", NOW + 1),
            (hold("job", other.id), "each", NOW + 3),
        ):
            held = await store.add_hold(new_hold)
            await store.release(held.id, choice, end_us)

        releases = await store.list_releases(job.id)

        ends = [(release.until_us, release.choice) for release in releases]
        assert ends == [(NOW + 1, "skip"), (NOW + 2, "once")]

    async def test_jobs_behind_a_burst_can_be_read_first(self, store):
        await add_job(store, "burst", cursor=NOW)
        later = await add_job(store, "later", cursor=NOW + 1)

        [found_by_time] = await store.due(NOW + 1, limit=1, after_us=NOW)
        [found_by_id] = await store.due(NOW + 1, limit=1, among=[later.id])
        before_its_time = await store.due(NOW, limit=1, among=[later.id])

        assert found_by_time.id == later.id
        assert found_by_id.id == later.id
        assert before_its_time == []

    async def test_a_full_lane_hides_no_other(self, store):
        # Behind the backlog of `down`, two runs of `up` and one of an alert are queued.
        down = await add_job(store, "down", action=DOWN, overlap="allow")
        up = await add_job(store, "up", action=UP, overlap="allow")
        alert = await add_job(store, "alert", action=NotifyAction(to=("a@example.com",)))
        await queue_backlog(store, down, runs=600)
        await store.hand_back([await claimed(store, up)], NOW)
        await store.enqueue(new_run(up), NOW)
        await store.enqueue(new_run(alert), NOW)

        # An alert needs neither a worker nor a connection.
        assert await claim_queued(store, Capacity(workers=0, connections=0)) == [alert.id]

        # Once `down` has used up its ration, the search continues behind its backlog.
        capacity = capacity_with_ration(down, ration=2)
        assert await claim_queued(store, capacity) == [down.id, down.id, up.id, up.id]

    async def test_queued_runs_follow_their_job_to_another_destination(self, store):
        down = await add_job(store, "down", action=DOWN, overlap="allow")
        moved = await add_job(store, "moved", action=DOWN)
        await queue_backlog(store, down, runs=300)
        await store.enqueue(new_run(moved), NOW)
        capacity = capacity_with_ration(down, ration=0)
        assert await claim_queued(store, capacity) == []

        edited = replace(moved, definition=replace(moved.definition, action=UP))
        await store.change_job(edited, moved.version, NOW)

        assert await claim_queued(store, capacity) == [moved.id]

    async def test_destinations_in_the_same_line_have_different_lanes(self, store):
        down = await add_job(store, "down", action=SAME_LINE[0], overlap="allow")
        up = await add_job(store, "up", action=SAME_LINE[1])
        assert lane_of(1, down.definition).line == lane_of(1, up.definition).line
        await queue_backlog(store, down, runs=300)
        await store.enqueue(new_run(up), NOW)

        assert await claim_queued(store, capacity_with_ration(down, ration=0)) == [up.id]

    async def test_more_full_lanes_than_a_search_has_pages_hide_no_other(self, store):
        full = []
        for number in range(22):
            action = HttpAction(url=f"http://down{number}/")
            down = await add_job(store, f"down{number}", action=action, overlap="allow")
            await queue_backlog(store, down, runs=100, first_us=NOW - 100_000 + 1000 * number)
            full.append(down)
        up = await add_job(store, "up", action=UP)
        await store.enqueue(new_run(up), NOW)

        assert await claim_queued(store, capacity_with_ration(*full, ration=0)) == [up.id]

    async def test_a_lane_is_blocked_while_its_node_lives_and_says_so(self, store):
        await store.heartbeat(node("n1"))
        down, up = (lane_of(1, definition(action=action)) for action in SAME_LINE)
        paused = BlockedLane("n1", down, Wait.BREAKER)

        # The node's second report replaces its first one.
        await store.set_blocked_lanes("n1", [BlockedLane("n1", up, Wait.RATE)])
        await store.set_blocked_lanes("n1", [paused])
        assert await store.blocked_lanes(down) == [paused]
        assert await store.blocked_lanes(up) == []
        assert await store.blocked_lanes(down._replace(project_id=2)) == []

        await store.leave("n1", NOW)
        assert await store.blocked_lanes(down) == []

    async def test_a_limit_of_the_project_or_the_node_blocks_all_lanes_of_its_kind(self, store):
        await store.heartbeat(node("n1"))
        calls = lane_of(1, definition(action=UP))
        calls_of_project = Lane(project_id=1, needs_worker=False, number=ANY_LANE)
        all_calls = Lane(project_id=ANY_PROJECT, needs_worker=False, number=ANY_LANE)
        lane_limit = BlockedLane("n1", calls, Wait.RATE)
        project_limit = BlockedLane("n1", calls_of_project, Wait.PROJECT_RUNS)
        node_limit = BlockedLane("n1", all_calls, Wait.CONNECTIONS)

        await store.set_blocked_lanes("n1", [node_limit, project_limit, lane_limit])

        calls_of_another_project = calls._replace(project_id=2)
        commands = Lane(project_id=1, needs_worker=True, number=3)
        alerts = Lane(project_id=1, needs_worker=False, number=ALERTS)
        assert await store.blocked_lanes(calls) == [lane_limit, project_limit, node_limit]
        assert await store.blocked_lanes(calls_of_another_project) == [node_limit]
        assert await store.blocked_lanes(commands) == []
        assert await store.blocked_lanes(alerts) == []

    async def test_a_run_keeps_what_it_waited_for_until_after_its_end(self, store):
        job = await add_job(store)
        slot = replace(unclaimed(NOW, "queued"), waited_for="workers")
        await store.decide("n1", [decision(job, unclaimed_slots=(slot,))], NOW)
        [run] = await store.take_queued("n1", NOW, 1)
        assert run.waited_for == "workers"

        # Only the claim with the right token can change the cause.
        run = replace(run, waited_for="rate")
        with_wrong_token = replace(run, token=run.token + 1, waited_for="cpu")
        await store.set_waited_for([run, with_wrong_token])

        # The cause outlasts a return to the queue, another claim and the result.
        await store.hand_back([run], NOW)
        [run] = await store.take_queued("n1", NOW, 1)
        await store.finish([Finish(run, "succeeded", started_us=NOW, finished_us=NOW)], NOW)
        assert (await store.get_run(run.key)).waited_for == "rate"

    async def test_the_line_has_the_late_and_the_active_slots_of_commands(self, store):
        command = CommandAction(argv=("x",))
        late, on_time, active = [await add_job(store, name, action=command) for name in "abc"]
        callback = await add_job(store, "d", action=UP)
        for job in (late, callback):
            slot = replace(unclaimed(NOW, "queued"), trigger="catch_up")
            await store.decide("n1", [decision(job, unclaimed_slots=(slot,))], NOW)
        slot = unclaimed(NOW, "queued")
        await store.decide("n1", [decision(on_time, unclaimed_slots=(slot,))], NOW)
        await claimed(store, active)
        await store.enqueue(new_run(on_time, "m1"), NOW)
        await store.enqueue(new_run(on_time, "r1", trigger="retry"), NOW)

        line = await store.command_line(NOW, None)

        expected = [(late.id, ""), (on_time.id, "r1"), (active.id, "")]
        assert [(run.key.job_id, run.key.trigger_id) for run in line] == expected

    async def test_the_line_has_only_a_jobs_oldest_catch_up_and_oldest_retry(self, store):
        job = await with_late_runs(store, "a")

        line = await store.command_line(NOW, None)

        assert [run.key for run in line] == [RunKey(NOW - 2, job.id), RunKey(NOW, job.id, "r1")]

    async def test_the_line_can_be_read_for_some_jobs(self, store):
        chosen = await with_late_runs(store, "a")
        await with_late_runs(store, "b")
        await store.take_queued("n1", NOW, 1, [RunKey(NOW - 2, chosen.id)])

        line = await store.command_line(NOW, [chosen.id])

        assert [run.key for run in line] == [
            RunKey(NOW - 2, chosen.id),
            RunKey(NOW - 1, chosen.id),
            RunKey(NOW, chosen.id, "r1"),
        ]

    async def test_a_jobs_queued_late_runs_are_its_catch_ups_and_retries_of_slots(self, store):
        chosen = await with_late_runs(store, "a")
        await with_late_runs(store, "b")

        runs = await store.queued_late_runs(NOW, [chosen.id])

        assert sorted(run.key for run in runs) == [
            RunKey(NOW - 2, chosen.id),
            RunKey(NOW - 1, chosen.id),
            RunKey(NOW, chosen.id, "r1"),
            RunKey(NOW, chosen.id, "r2"),
        ]

    async def test_a_run_is_claimed_when_its_turn_comes(self, store):
        job = await add_job(store)
        run = await claimed(store, job)
        await store.set_turns([(run, NOW + 100)])
        await store.hand_back([run], NOW)
        waiting = await store.get_run(run.key)

        await store.set_turns([(run, NOW + 1)])  # its due time has changed since it was read
        too_early = await store.take_queued("n1", NOW + 5, 1)
        await store.set_turns([(waiting, NOW + 5)])
        [taken] = await store.take_queued("n1", NOW + 5, 1)

        assert too_early == []
        assert taken.attempt == 1
        assert taken.waited_for == Wait.START_ORDER.code

    async def test_a_postponed_claim_keeps_its_time_and_attempt_in_the_queue(self, store):
        job = await add_job(store)
        await store.decide("n1", [decision(job, unclaimed_slots=(unclaimed(NOW, "queued"),))], NOW)
        [run] = await store.take_queued("n1", NOW, 1)
        with_wrong_token = replace(run, token=run.token + 1)

        await store.postpone(run, NOW + 5)
        await store.postpone(with_wrong_token, NOW + 9)
        await store.hand_back([run], NOW)

        assert await store.take_queued("n1", NOW + 4, 1) == []
        [again] = await store.take_queued("n1", NOW + 5, 1)
        assert again.attempt == 1

    async def test_a_result_stores_what_its_run_waited_for(self, store):
        for name, started_us in STARTS.items():
            run = await claimed(store, await add_job(store, name))

            late = replace(run, waited_for="workers")
            await store.finish([Finish(late, "failed", started_us, finished_us=NOW)], NOW)

            assert (await store.get_run(run.key)).waited_for == "workers", name

    async def test_a_result_stores_the_latest_cause_of_waiting(self, store):
        for name, started_us in STARTS.items():
            run = await claimed(store, await add_job(store, name))
            await store.set_waited_for([replace(run, waited_for="rate")])

            late = replace(run, waited_for="workers")
            await store.finish([Finish(late, "failed", started_us, finished_us=NOW)], NOW)

            assert (await store.get_run(run.key)).waited_for == "workers", name

    async def test_many_overdue_held_runs_hide_no_other_run_from_a_poll(self, store):
        held, other = [await add_job(store, name, cursor=None) for name in ("held", "other")]
        await store.add_hold(hold("job", held.id))
        for number in range(120):  # two for each due time
            await store.enqueue(new_run(held, f"m{number}", due=NOW + number // 2), NOW)
        assert await store.next_due_us() is None

        await store.enqueue(new_run(other, due=NOW + 500), NOW)

        assert await store.next_due_us() == NOW + 500

    async def test_a_run_that_only_waited_is_recovered_with_the_same_attempt(self, store):
        jobs = [await add_job(store, name) for name in ("waits", "starts", "disabled")]
        runs = [await claimed(store, job) for job in jobs]
        waiting, started, of_disabled_job = runs
        *_, disabled_job = jobs
        await store.set_waited_for([replace(waiting, waited_for="rate")])
        await store.mark_running([(started, NOW)])
        await store.change_job(replace(disabled_job, enabled=False), disabled_job.version, NOW)

        verdicts = [Verdict(run, "queued", "node_died", has_only_waited=True) for run in runs]
        recovered_count = await store.recover(verdicts, NOW)

        assert recovered_count == 2
        assert (await store.get_run(started.key)).state == "running"
        assert (await store.get_run(of_disabled_job.key)).state == "skipped"
        recovered = await store.get_run(waiting.key)
        assert recovered.state == "queued"
        assert recovered.attempt == 1
        assert recovered.crashes == 0
        assert recovered.waited_for is None
        assert await store.attempts(waiting.key) == []

    async def test_a_thread_counts_for_overlap_while_its_node_lives(self, store):
        await store.heartbeat(node("n2"))
        job = await add_job(store)
        waiting = await store.enqueue(new_run(job), NOW)
        thread = lingering(waiting, job, node="n2", cause="thread")

        # The thread counts as one active run, even if it is reported twice.
        await store.add_lingering(thread)
        await store.add_lingering(thread)
        assert await store.list_lingering() == [thread]
        [due_job] = await store.due(NOW, limit=9)
        assert due_job.active == 1
        assert await claim_queued(store) == []

        await store.leave("n2", NOW)
        assert await store.list_lingering() == []
        assert await claim_queued(store) == [job.id]

    async def test_the_run_of_a_deleted_job_keeps_its_shared_limit(self, store):
        # Three jobs share a limit. Two have a claimed run, but only one of the nodes is alive.
        await store.heartbeat(node("alive"))
        running, orphaned, waiting = [await add_job(store, name, limits=("db",)) for name in "abc"]
        run = await claimed(store, running, node="alive")
        await claimed(store, orphaned, node="gone")
        await store.enqueue(new_run(waiting), NOW)

        # When those two are deleted, only the run on the live node lingers. It can be cancelled.
        await store.delete_job(running.id)
        await store.delete_job(orphaned.id)
        await store.cancel_lingering(run.key)
        work = lingering(run, running, node="alive", cause="job_deleted", cancel_requested=True)
        assert await store.list_lingering() == [work]

        # The third job waits until that run has ended.
        [limit] = await store.list_limits(None)
        assert limit.active == 1
        assert await claim_queued(store) == []
        await store.end_lingering([work])
        assert await claim_queued(store) == [waiting.id]
