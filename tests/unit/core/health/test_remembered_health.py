"""Whole nodes on virtual time: only a success or a person ends a job's problem.

Each test watches a job `a` with an alert. Work is overdue after 600 s. The job is then stalled,
which the alert reports as "missed". No node runs a job with `run_on="host=off"`, so the test ends
its runs. `small.script` has the seconds and the outcome of each attempt; the last one repeats.
"""

import pytest
from msgspec.structs import replace

from everbell.core.health.health import Examiner
from everbell.domain.alerts.alert_state import alert_state_scope
from everbell.domain.alerts.alerts import decode_event, scope_of
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Misfire, OnFailure
from everbell.domain.remembered import ATTENTION
from everbell.domain.rights.levels import Rights
from everbell.domain.run import NewRun, RetryDecision, RunKey
from everbell.domain.runs.keys import later_key
from everbell.domain.times import US
from everbell.ports.store import Finish, JobFilter, Page
from everbell.shapes.job_draft import Draft
from everbell.usecases import holds
from everbell.usecases.alerts import health_alerts
from everbell.usecases.alerts.alerts import report_runs
from everbell.usecases.context import LOCAL
from everbell.usecases.health import job_health
from everbell.usecases.health.doctor import examine
from everbell.usecases.jobs import job_details, job_warnings, jobs
from everbell.usecases.ledger.explain_run import why
from support.contracts import making
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

DAY_US = 86_400 * US
OVERDUE_S = 600
STATE_CHANGES = ("failure", "missed", "recovered")
HOURLY_WITHOUT_CATCH_UP = {"schedule": "@every 1h", "misfire": Misfire(policy="skip")}


async def watch(small, on=STATE_CHANGES, after=1, **job_fields):
    """Create an alert with `on` and `after`, and the job `a`."""
    node = small.cluster.lives[0]
    node.engine.dependencies.executors["notify"] = node.executor
    small.services.checks["notify"] = lambda _: None
    action = NotifyAction(to=("ops@example.com",), on=on, after=after, per_hour=3600)
    draft = Draft(definition=Definition(name="ops", action=action))
    [alert] = await jobs.create(small.services, LOCAL, [draft])
    return Watched(small, alert, await small.job("a", **job_fields))


class Watched:
    """A job and its alert: what happens to the job, and what a person gets to see of that."""

    def __init__(self, small, alert, job):
        self.small, self.alert, self.job = small, alert, job
        self.store, self.services, self.now = small.store, small.services, small.clock.now_us
        self.events = {}  # kept here, because a purge deletes them from the store

    async def enqueue(self, key, trigger="manual"):
        project_id = self.job.project_id
        new = NewRun(key=key, project_id=project_id, version=1, trigger=trigger, due_us=self.now())
        await self.store.enqueue(new, self.now())

    async def claim_new_run(self, key=None, trigger="manual"):
        await passes(1)
        key = key or RunKey(self.now(), self.job.id, "m")
        await self.enqueue(key, trigger)
        [run] = await self.store.take_queued("other", self.now(), 1, [key])
        return run

    async def end_run(self, state, key=None, trigger="manual"):
        """End a new run as a node does, with its messages. Return the time of that end."""
        run = await self.claim_new_run(key, trigger)
        failures = {"succeeded": "reset", "lost": "keep", "failed": "count"}[state]
        successors = self.small.cluster.lives[0].engine.parts.successors
        decision = RetryDecision(state=state, failures=failures)
        for message in await successors.find(run, self.job, decision, self.now()):
            await self.store.enqueue(message, self.now())
        now_us = self.now()
        end = Finish(run=run, state=state, failures=failures, started_us=now_us, finished_us=now_us)
        await self.store.finish([end], now_us)
        return self.now()

    async def end_run_without_message(self, state, *, has_started=True, reason=""):
        """End a new run as a node does that keeps no alert states."""
        run = await self.claim_new_run()
        now_us = self.now()
        started_us = now_us if has_started else None
        end = Finish(run=run, state=state, started_us=started_us, finished_us=now_us, reason=reason)
        await self.store.finish([end], now_us)

    async def miss_a_slot(self):
        """Move the next slot so far into the past that it is overdue."""
        behind = replace(self.job, next_slot_us=self.now() - (OVERDUE_S + 100) * US)
        await self.store.change_job(behind, expected_version=1, now_us=self.job.created_us)

    async def purge_history(self):
        await passes(5)
        await self.store.purge(self.now() + DAY_US, 1000)

    async def reported(self):
        """Run the periodic checks, and return all events that the alert has reported so far."""
        await passes(11)  # the checks leave a change alone for 10 s
        await report_runs(self.services)
        await health_alerts.report_health(self.services)
        await health_alerts.check_failing(self.services)
        scopes = {scope_of(run.key) for run in await self.small.rows(self.alert)}
        self.events |= {it: decode_event(it) for _, _, it in await self.store.recall(scopes)}
        return [event.on for event in sorted(self.events.values(), key=lambda it: it.at_us)]

    async def problem(self):
        """Return the job's problem or None. The search, list, details and doctor must agree."""
        job, services = await self.store.get_job(self.job.id), self.services
        problems = (await Examiner(self.store, self.now()).problems(job))[:1]
        search = await job_health.search(self.store, self.now())
        failing_jobs, _ = await jobs.list_all(services, LOCAL, JobFilter(failing=True), Page())
        [details] = await job_details.show(services, LOCAL, [job], ["attention"])
        doctor_names_job = any("1 failing: a" in it.found for it in await examine(services, LOCAL))
        assert search.total == len(problems)
        assert search.problems == problems
        assert bool(failing_jobs) == bool(problems)
        assert bool(details.attention) == bool(problems)
        assert doctor_names_job == bool(problems)
        return problems[0] if problems else None

    async def remembered(self):
        """Return the stored health records, and the job's alert states."""
        return await self.store.recall([ATTENTION, alert_state_scope(self.job.id)])


@pytest.mark.parametrize("state", ["lost", "failed"])
@on_small_cluster()
async def test_retention_ends_no_failure_and_repeats_no_alert(small, state):
    watched = await watch(small, run_on="host=off")
    first_failure_us = await watched.end_run(state)

    async def assert_failure_outlasts_a_purge(failures):
        assert await watched.reported() == ["failure"]
        await watched.purge_history()
        problem = await watched.problem()
        assert problem.code == state
        assert problem.since_us == first_failure_us
        assert problem.failures == failures
        assert problem.run is None
        assert problem.hint != "everbell logs a"  # the logs are gone
        explanation = await why(small.services, problem.job)
        assert f"the job {problem.text}" in explanation.facts

    await assert_failure_outlasts_a_purge(failures=1)
    await watched.end_run(state)
    await assert_failure_outlasts_a_purge(failures=2)

    # A success ends the problem, and the next purge leaves nothing of it.
    await watched.end_run("succeeded")
    assert await watched.reported() == ["failure", "recovered"]
    assert await watched.problem() is None
    await watched.purge_history()
    assert not await watched.remembered()


@on_small_cluster()
async def test_a_missed_slot_outlasts_its_row_until_a_person_accepts_it(small):
    watched = await watch(small, **HOURLY_WITHOUT_CATCH_UP)
    await watched.miss_a_slot()
    assert await watched.reported() == ["missed"]

    await watched.purge_history()
    assert (await watched.problem()).code == "missed"

    # A person ends the problem, but only a success is reported as a recovery.
    await jobs.resolve(small.services, LOCAL, watched.job.id)
    assert await watched.problem() is None
    assert await watched.reported() == ["missed"]
    await small.start(watched.job)
    assert await watched.reported() == ["missed", "recovered"]


@on_small_cluster()
async def test_a_miss_that_release_1_0_reported_is_not_reported_again(small, monkeypatch):
    watched = await watch(small, **HOURLY_WITHOUT_CATCH_UP)

    async def without_alert_state(*_):
        """That release remembers nothing about its message."""

    monkeypatch.setattr("everbell.engine.run_loop.report_missed", without_alert_state)
    await passes(1)

    await watched.miss_a_slot()

    assert await watched.reported() == []
    assert (await watched.problem()).code == "missed"


@on_small_cluster()
async def test_missed_slots_from_before_a_recovery_are_no_news(small):
    watched = await watch(small, **HOURLY_WITHOUT_CATCH_UP)
    await watched.end_run("failed")
    await watched.end_run("succeeded")
    job = await small.store.get_job(watched.job.id)

    behind = replace(job, next_slot_us=watched.now() - 400 * US)
    await small.store.change_job(behind, expected_version=1, now_us=watched.now())

    assert await watched.reported() == ["failure", "recovered"]
    assert "missed" in {run.state for run in await small.rows(job)}


@on_small_cluster()
async def test_a_long_series_of_failures_keeps_its_beginning(small):
    watched = await watch(small, run_on="host=off")

    # Two series, each longer than the 20 latest results that a check always reads.
    for _ in range(2):
        await watched.end_run("succeeded")
        first_failure_us, *_ = [await watched.end_run("failed") for _ in range(25)]
        assert (await watched.problem()).since_us == first_failure_us
        await watched.reported()  # the check records the series

    await watched.purge_history()
    assert (await watched.problem()).since_us == first_failure_us


@on_small_cluster()
async def test_a_run_of_an_old_slot_counts_behind_many_newer_ones(small):
    watched = await watch(small, run_on="host=off")
    old_slot_us = watched.now() - 5 * US
    for _ in range(22):  # a check always reads the 20 latest results
        await watched.end_run("succeeded")

    await watched.end_run("lost", RunKey(old_slot_us, watched.job.id, "backfill1"), "backfill")
    assert (await watched.problem()).code == "lost"

    await watched.end_run("lost")
    await watched.end_run("succeeded", RunKey(old_slot_us, watched.job.id, "backfill2"), "backfill")
    assert await watched.reported() == ["failure", "recovered"]
    assert await watched.problem() is None


async def resolve_the_job(watched):
    await jobs.resolve(watched.services, LOCAL, watched.job.id)


async def move_the_job_to_each_machine_and_back(watched):
    for run_on in ("each", "host=off"):
        draft = Draft(definition=replace(watched.job.definition, run_on=run_on))
        await jobs.change(watched.services, LOCAL, watched.job.id, lambda _, draft=draft: draft)
        assert await watched.problem() is None


@pytest.mark.parametrize("state", ["lost", "failed"])
@pytest.mark.parametrize("intervene", [resolve_the_job, move_the_job_to_each_machine_and_back])
@on_small_cluster()
async def test_a_person_ends_a_failure_so_that_the_next_one_is_new(small, intervene, state):
    watched = await watch(small, run_on="host=off", schedule="@every 1h")
    await watched.end_run(state)
    await watched.reported()

    await intervene(watched)
    assert await watched.reported() == ["failure"]
    assert await watched.problem() is None

    await watched.end_run(state)
    assert await watched.reported() == ["failure", "failure"]
    assert (await watched.problem()).failures == 1


@on_small_cluster()
async def test_the_record_of_a_deleted_job_goes_too(small):
    watched = await watch(small, run_on="host=off")
    await watched.end_run("lost")
    await watched.reported()

    await jobs.delete(small.services, LOCAL, watched.job.id)
    await health_alerts.keep_stopped_in_view(small.store, watched.now())

    assert not await watched.remembered()


@on_small_cluster()
async def test_a_disabled_job_is_in_every_view_once_its_waiting_run_is_overdue(small):
    watched = await watch(small, run_on="host=off")
    await small.start(watched.job)
    await jobs.set_enabled(small.services, LOCAL, watched.job.id, enabled=False)

    await passes(310)  # not overdue yet
    assert await watched.problem() is None
    assert {finding.level for finding in await examine(small.services, LOCAL)} <= {"ok", "warn"}

    await passes(300)
    assert await watched.reported() == ["missed"]
    assert (await watched.problem()).code == "no_machine"

    job = await jobs.resolve(small.services, LOCAL, watched.job.id)
    [warning] = await job_warnings.of_resolved(small.services, LOCAL, job)
    assert "`a` still is stalled" in warning


@on_small_cluster()
async def test_a_success_beside_hanging_runs_is_no_recovery(small):
    # After a quick run, three runs hang for 800 s.
    watched = await watch(small, overlap="allow")
    small.script["a", "work"] = [(0, DONE), (800, DONE), (800, DONE), (800, DONE), (0, DONE)]
    for _ in range(4):
        await small.start(watched.job)
        await passes(1)
    await passes(OVERDUE_S + 10)
    assert await watched.reported() == ["missed"]

    # Neither a success nor a hold is a recovery.
    await small.start(watched.job)
    assert await watched.reported() == ["missed"]
    assert (await watched.problem()).code == "hanging"
    hold = await holds.add(small.services, LOCAL, "job", "a")
    assert await watched.reported() == ["missed"]
    await holds.release(small.services, LOCAL, hold.id, "skip")

    await passes(160)  # the three runs end
    assert await watched.reported() == ["missed", "recovered"]
    assert await watched.problem() is None


@on_small_cluster()
async def test_a_stall_that_changes_its_cause_is_not_reported_again(small):
    watched = await watch(small, run_on="host=off")
    first = await small.start(watched.job)
    await passes(OVERDUE_S)
    assert await watched.reported() == ["missed"]

    # An attempt fails at last. Its retry then waits until it is overdue too.
    now_us = watched.now()
    [run] = await small.store.take_queued("other", now_us, 1, [first.key])
    times = {"started_us": now_us, "finished_us": now_us, "next_due_us": now_us + US}
    await small.store.finish([Finish(run=run, state="failed", **times)], now_us)
    await passes(OVERDUE_S + 50)

    assert (await watched.problem()).since_us > first.key.slot_us + OVERDUE_S * US
    assert await watched.reported() == ["missed"]


@on_small_cluster()
async def test_cancelling_one_of_the_waiting_runs_repeats_no_alert(small):
    watched = await watch(small, run_on="host=off")
    first = await small.start(watched.job)
    await passes(OVERDUE_S)
    assert await watched.reported() == ["missed"]
    await passes(1)
    await small.start(watched.job)
    await passes(OVERDUE_S)

    await small.store.request_cancel(first.key, watched.now())

    assert await watched.reported() == ["missed"]
    assert (await watched.problem()).is_stall is True


@pytest.mark.parametrize(
    ("park_after", "after_first_failure", "once_parked"),
    [(1, ["parked"], ["parked"]), (2, ["failure"], ["failure", "parked"])],
)
@on_small_cluster()
async def test_a_parked_job_is_reported_once_and_works_again_only_when_it_is_resolved(
    small, park_after, after_first_failure, once_parked
):
    parking = OnFailure(park_after=park_after)
    watched = await watch(small, on=("parked", *STATE_CHANGES), on_failure=parking)
    small.script["a", "work"] = [(0, FAILED), (0, FAILED), (0, DONE)] * 2

    await small.start(watched.job)
    assert await watched.reported() == after_first_failure

    # The second run leaves the job parked. No later failure or success is news.
    for run_number in (2, 3, 4, 5, 6):
        await small.start(watched.job)
        assert await watched.reported() == once_parked, run_number

    await jobs.resolve(small.services, LOCAL, watched.job.id)
    assert await watched.reported() == [*once_parked, "recovered"]


@pytest.mark.parametrize(
    ("then", "due_s"),
    [
        pytest.param("once", 4000, id="the held slot is due at the end of the hold"),
        pytest.param("skip", 7200, id="the held slot is skipped, so the next one is due"),
    ],
)
@on_small_cluster()
async def test_a_hold_that_no_node_ends_hides_no_stall(small, then, due_s):
    # Slots are at 3600 s and 7200 s. A hold from 0 s should end at 4000 s, but stays in the store.
    job = await small.job("a", schedule="0 * * * *")
    start_us = job.next_slot_us - 3600 * US
    hold = replace(making.hold("job", job.id), created_us=start_us, then=then)
    await small.store.add_hold(replace(hold, until_us=start_us + 4000 * US))
    due_us = start_us + due_s * US

    almost_overdue = await job_health.search(small.store, due_us + (OVERDUE_S - 1) * US)
    overdue = await job_health.search(small.store, due_us + OVERDUE_S * US)

    assert almost_overdue.problems == []
    [stall] = overdue.problems
    assert stall.since_us == due_us


@on_small_cluster()
async def test_a_slow_search_is_repeated_before_its_old_result_is_shown(small, monkeypatch):
    search = job_health.search

    async def search_slowly(*args):
        await passes(0.7)
        return await search(*args)

    monkeypatch.setattr(job_health, "search", search_slowly)
    watched = await watch(small, run_on="host=off")

    # The first caller doesn't wait for the end of the search. A later one gets its result.
    assert await job_health.attention(small.services, LOCAL) is None
    await passes(1)
    assert (await job_health.attention(small.services, LOCAL)).total == 0

    await watched.end_run("failed")
    await passes(10)  # an older result is never shown
    assert (await job_health.attention(small.services, LOCAL)).total == 1


@on_small_cluster()
async def test_lateness_counts_from_the_release_of_a_hold(small):
    watched = await watch(small, on=("late",), schedule="@every 1m")
    hold = await holds.add(small.services, LOCAL, "job", "a")
    await passes(420)  # without a hold, a run is late after 300 s

    await holds.release(small.services, LOCAL, hold.id, "each")

    assert await watched.reported() == []
    states = [run.state for run in await small.rows(watched.job)]
    assert states[:6] == ["succeeded"] * 6


@pytest.mark.system
@on_small_cluster()
async def test_requested_runs_that_take_turns_are_late_once(small):
    watched = await watch(small, on=("late",))
    small.script["a", "work"] = [(110, DONE)]

    # Six runs are requested for the same time. The last three wait over 300 s, so they are late.
    for number in range(6):
        key = later_key(watched.now(), watched.job.id, Rights.ANY_USER, unique=f"{number:08}")
        await watched.enqueue(key)
    await passes(680)

    assert await watched.reported() == ["late"]


@on_small_cluster()
async def test_the_check_reports_only_the_recovery_of_a_run_that_gave_up(small):
    watched = await watch(small, run_on="host=off")
    await watched.end_run_without_message("failed", has_started=False, reason="needs")
    assert await watched.reported() == []

    await watched.end_run_without_message("succeeded")

    assert await watched.reported() == ["recovered"]


@on_small_cluster()
async def test_the_check_waits_for_as_many_lost_runs_as_the_alert_asks_for(small):
    watched = await watch(small, run_on="host=off", after=2)
    await watched.end_run_without_message("lost")
    assert await watched.reported() == []

    await watched.end_run_without_message("lost")

    assert await watched.reported() == ["failure"]


@on_small_cluster()
async def test_the_check_reports_the_recovery_from_a_recorded_miss(small):
    watched = await watch(small, **HOURLY_WITHOUT_CATCH_UP)
    await watched.miss_a_slot()
    assert await watched.reported() == ["missed"]

    await watched.end_run_without_message("succeeded")

    assert await watched.reported() == ["missed", "recovered"]
