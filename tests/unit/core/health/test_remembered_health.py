"""Whole nodes on virtual time: only a success or a person ends a job's problem."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from everbell.core.health.health import Examiner
from everbell.domain.alerts.alert_state import alert_state_scope
from everbell.domain.alerts.alerts import decode_event, scope_of
from everbell.domain.job import US, Definition, Misfire, NotifyAction, OnFailure, Rights
from everbell.domain.remembered import ATTENTION
from everbell.domain.run import NewRun, RetryDecision, RunKey
from everbell.domain.runs.keys import later_key
from everbell.ports.store import Finish, JobFilter, Page
from everbell.shapes.job import Draft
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
STATE_CHANGES = ("failure", "missed", "recovered")


class Watched:
    """A job with an alert. A job that is bound to ``host=off`` only has the runs of ``ends``."""

    def __init__(self, small):
        self.small, self.store, self.services, self.told = small, small.store, small.services, {}
        self.now = small.clock.now_us

    async def create(self, on=STATE_CHANGES, after=1, **given):
        self.small.cluster.lives[0].engine.dependencies.executors["notify"] = (
            self.small.cluster.lives[0].executor
        )
        self.services.checks["notify"] = lambda _: None
        action = NotifyAction(to=("ops@example.com",), on=on, after=after, per_hour=3600)
        draft = Draft(definition=Definition(name="ops", action=action))
        [self.alert] = await jobs.create(self.services, LOCAL, [draft])
        self.job = await self.small.job("a", **given)
        return self

    async def enqueue(self, key, trigger="manual"):
        job = self.job
        new = NewRun(
            key=key, project_id=job.project_id, version=1, trigger=trigger, due_us=self.now()
        )
        await self.store.enqueue(new, self.now())
        return key

    async def ends(self, state, key=None, trigger="manual"):
        """End a run as a node does."""
        await passes(1)
        key = await self.enqueue(key or RunKey(self.now(), self.job.id, "m"), trigger)
        [run] = await self.store.take_queued("other", self.now(), 1, [key])
        failures = {"succeeded": "reset", "lost": "keep"}.get(state, "count")
        successors = self.small.cluster.lives[0].engine.parts.successors
        end = RetryDecision(state=state, failures=failures)
        for message in await successors.find(run, self.job, end, self.now()):
            await self.store.enqueue(message, self.now())
        times = {"started_us": self.now(), "finished_us": self.now()}
        await self.store.finish(
            [Finish(run=run, state=state, failures=failures, **times)], self.now()
        )
        return self.now()

    async def check(self):
        """Run the periodic check; return all events so far."""
        await passes(11)
        await report_runs(self.services)
        await health_alerts.report_health(self.services)
        await health_alerts.check_failing(self.services)
        scopes = {scope_of(run.key) for run in await self.small.rows(self.alert)}
        self.told |= {it: decode_event(it) for _, _, it in await self.store.recall(scopes)}
        return [it.on for it in sorted(self.told.values(), key=lambda it: it.at_us)]

    async def purge(self):
        await passes(5)
        await self.store.purge(self.now() + DAY_US, 1000)

    async def problem(self):
        """Return the job's problem, on which all views must agree."""
        job, services = await self.store.get_job(self.job.id), self.services
        own = (await Examiner(self.store, self.now()).problems(job))[:1]
        found = await job_health.search(self.store, self.now())
        listed, _ = await jobs.list_all(services, LOCAL, JobFilter(failing=True), Page())
        [shown] = await job_details.show(services, LOCAL, [job], ["attention"])
        is_named = any("1 failing: a" in it.found for it in await examine(services, LOCAL))
        assert found.total == len(own)
        assert found.problems == own
        assert bool(listed) == bool(own)
        assert bool(shown.attention) == bool(own)
        assert is_named == bool(own)
        return own[0] if own else None


@pytest.mark.parametrize("state", ["lost", "failed"])
@on_small_cluster()
async def test_retention_ends_no_failure_and_repeats_no_alert(small, state):
    it = await Watched(small).create(run_on="host=off")
    first_us = await it.ends(state)
    for count in (1, 2):
        assert await it.check() == ["failure"]
        await it.purge()
        problem = await it.problem()
        assert problem.code == state
        assert problem.since_us == first_us
        assert problem.failures == count
        assert problem.run is None
        assert problem.hint != f"everbell logs {it.job.name}"
        said = await why(small.services, problem.job)
        assert f"the job {problem.text}" in said.facts
        await it.ends(state if count == 1 else "succeeded")
    assert await it.check() == ["failure", "recovered"]
    assert await it.problem() is None
    await it.purge()
    assert not await small.store.recall([ATTENTION, alert_state_scope(it.job.id)])


@on_small_cluster()
async def test_a_missed_slot_outlasts_its_row_until_a_person_accepts_it(small):
    it = await Watched(small).create(schedule="@every 1h", misfire=Misfire(policy="skip"))
    missed = replace(it.job, next_slot_us=it.now() - 700 * US)
    await small.store.change_job(missed, 1, it.job.created_us)
    assert await it.check() == ["missed"]
    await it.purge()
    assert (await it.problem()).code == "missed"
    await jobs.resolve(small.services, LOCAL, it.job.id)
    assert await it.problem() is None
    assert await it.check() == ["missed"]
    await small.start(it.job)
    assert await it.check() == ["missed", "recovered"]


@on_small_cluster()
async def test_a_miss_that_release_1_0_reported_is_not_reported_again(small, monkeypatch):
    it = await Watched(small).create(schedule="@every 1h", misfire=Misfire(policy="skip"))

    async def without_alert_state(*_):
        """That release remembers nothing about its message."""

    monkeypatch.setattr("everbell.engine.run_loop.report_missed", without_alert_state)
    await passes(1)
    missed = replace(it.job, next_slot_us=it.now() - 700 * US)
    await small.store.change_job(missed, 1, it.job.created_us)
    assert await it.check() == []
    assert (await it.problem()).code == "missed"


@on_small_cluster()
async def test_missed_slots_from_before_a_recovery_are_no_news(small):
    it = await Watched(small).create(schedule="@every 1h", misfire=Misfire(policy="skip"))
    for state in ("failed", "succeeded"):
        await it.ends(state)
    job = await small.store.get_job(it.job.id)
    await small.store.change_job(replace(job, next_slot_us=it.now() - 400 * US), 1, it.now())
    assert await it.check() == ["failure", "recovered"]
    assert "missed" in {run.state for run in await small.rows(job)}


@on_small_cluster()
async def test_a_long_series_of_failures_keeps_its_beginning(small):
    it = await Watched(small).create(run_on="host=off")
    for _ in range(2):
        await it.ends("succeeded")
        first_us, *_ = [await it.ends("failed") for _ in range(25)]
        assert (await it.problem()).since_us == first_us
        await it.check()
    await it.purge()
    assert (await it.problem()).since_us == first_us


@on_small_cluster()
async def test_a_run_of_an_old_slot_counts_behind_many_newer_ones(small):
    it = await Watched(small).create(run_on="host=off")
    old_us = it.now() - 5 * US
    for _ in range(22):
        await it.ends("succeeded")
    await it.ends("lost", RunKey(old_us, it.job.id, "backfill1"), "backfill")
    assert (await it.problem()).code == "lost"
    await it.ends("lost")
    await it.ends("succeeded", RunKey(old_us, it.job.id, "backfill2"), "backfill")
    assert await it.check() == ["failure", "recovered"]
    assert await it.problem() is None


@pytest.mark.parametrize("state", ["lost", "failed"])
@pytest.mark.parametrize("how", ["resolve", "each"])
@on_small_cluster()
async def test_a_person_ends_a_failure(small, how, state):
    it = await Watched(small).create(run_on="host=off", schedule="@every 1h")
    await it.ends(state)
    await it.check()
    if how == "resolve":
        await jobs.resolve(small.services, LOCAL, it.job.id)
    for run_on in ("each", "host=off") if how == "each" else ():
        draft = Draft(definition=replace(it.job.definition, run_on=run_on))
        await jobs.change(small.services, LOCAL, it.job.id, lambda _, draft=draft: draft)
        assert await it.problem() is None
    assert await it.check() == ["failure"]
    assert await it.problem() is None
    await it.ends(state)
    assert await it.check() == ["failure"] * 2
    assert (await it.problem()).failures == 1


@on_small_cluster()
async def test_the_record_of_a_deleted_job_goes_too(small):
    it = await Watched(small).create(run_on="host=off")
    await it.ends("lost")
    await it.check()
    await jobs.delete(small.services, LOCAL, it.job.id)
    await health_alerts.keep_stopped_in_view(small.store, it.now())
    assert not await small.store.recall([ATTENTION, alert_state_scope(it.job.id)])


@on_small_cluster()
async def test_a_disabled_job_is_in_every_view_while_its_run_waits(small):
    it = await Watched(small).create(run_on="host=off")
    await small.start(it.job)
    await jobs.set_enabled(small.services, LOCAL, it.job.id, enabled=False)
    await passes(310)
    assert await it.problem() is None
    assert {one.level for one in await examine(small.services, LOCAL)} <= {"ok", "warn"}
    await passes(300)
    assert await it.check() == ["missed"]
    assert (await it.problem()).code == "no_machine"
    job = await jobs.resolve(small.services, LOCAL, it.job.id)
    [warning] = await job_warnings.of_resolved(small.services, LOCAL, job)
    assert "`a` still is stalled" in warning


@on_small_cluster()
async def test_a_success_beside_hanging_runs_is_no_recovery(small):
    it = await Watched(small).create(overlap="allow")
    small.script["a", "work"] = [(0, DONE), *[(800, DONE)] * 3, (0, DONE)]
    for _ in range(4):
        await small.start(it.job)
        await passes(1)
    await passes(610)
    assert await it.check() == ["missed"]
    await small.start(it.job)
    assert await it.check() == ["missed"]
    assert (await it.problem()).code == "hanging"
    hold = await holds.add(small.services, LOCAL, "job", "a")
    assert await it.check() == ["missed"]
    await holds.release(small.services, LOCAL, hold.id, "skip")
    await passes(160)
    assert await it.check() == ["missed", "recovered"]
    assert await it.problem() is None


@on_small_cluster()
async def test_a_stall_that_changes_its_cause_is_not_reported_again(small):
    it = await Watched(small).create(run_on="host=off")
    first = await small.start(it.job)
    await passes(600)
    assert await it.check() == ["missed"]
    [run] = await small.store.take_queued("other", it.now(), 1, [first.key])
    times = {"started_us": it.now(), "finished_us": it.now(), "next_due_us": it.now() + US}
    await small.store.finish([Finish(run=run, state="failed", **times)], it.now())
    await passes(650)
    assert (await it.problem()).since_us > first.key.slot_us + 600 * US
    assert await it.check() == ["missed"]


@on_small_cluster()
async def test_cancelling_one_of_the_waiting_runs_repeats_no_alert(small):
    it = await Watched(small).create(run_on="host=off")
    first = await small.start(it.job)
    await passes(600)
    assert await it.check() == ["missed"]
    await passes(1)
    await small.start(it.job)
    await passes(600)
    await small.store.request_cancel(first.key, it.now())
    assert await it.check() == ["missed"]
    assert (await it.problem()).is_stall is True


@pytest.mark.parametrize("park_after", [1, 2])
@on_small_cluster()
async def test_a_parked_job_is_reported_once_and_works_again_only_when_it_is_resolved(
    small, park_after
):
    it = await Watched(small).create(
        ("parked", *STATE_CHANGES), on_failure=OnFailure(park_after=park_after)
    )
    ends = [FAILED, FAILED, DONE] * 2
    small.script["a", "work"] = [(0, end) for end in ends]
    told = ["failure", "parked"][-park_after:]
    for number in range(1, len(ends) + 1):
        await small.start(it.job)
        assert await it.check() == told[:number]
    await jobs.resolve(small.services, LOCAL, it.job.id)
    assert await it.check() == [*told, "recovered"]


@pytest.mark.parametrize(("then", "since_s"), [("once", 4000), ("skip", 7200)])
@on_small_cluster()
async def test_a_hold_that_no_node_ends_hides_no_stall(small, then, since_s):
    job = await small.job("a", schedule="0 * * * *")
    start_us = job.next_slot_us - 3600 * US
    hold = replace(making.hold("job", job.id), created_us=start_us, then=then)
    await small.store.add_hold(replace(hold, until_us=start_us + 4000 * US))
    for after_s, wanted in ((599, []), (600, [start_us + since_s * US])):
        found = await job_health.search(small.store, start_us + (since_s + after_s) * US)
        assert [it.since_us for it in found.problems] == wanted


@on_small_cluster()
async def test_a_slow_search_is_repeated_before_its_old_result_is_shown(small, monkeypatch):
    search = job_health.search

    async def slowly(*args):
        await passes(0.7)
        return await search(*args)

    monkeypatch.setattr(job_health, "search", slowly)

    it = await Watched(small).create(run_on="host=off")
    assert await job_health.attention(small.services, LOCAL) is None
    await passes(1)
    assert (await job_health.attention(small.services, LOCAL)).total == 0
    await it.ends("failed")
    await passes(10)
    assert (await job_health.attention(small.services, LOCAL)).total == 1


@on_small_cluster()
async def test_lateness_counts_from_the_release_of_a_hold(small):
    it = await Watched(small).create(on=("late",), schedule="@every 1m")
    hold = await holds.add(small.services, LOCAL, "job", "a")
    await passes(420)
    await holds.release(small.services, LOCAL, hold.id, "each")
    assert await it.check() == []
    assert [run.state for run in await small.rows(it.job)][:6] == ["succeeded"] * 6


@pytest.mark.system
@on_small_cluster()
async def test_requested_runs_that_take_turns_are_late_once(small):
    it = await Watched(small).create(on=("late",))
    small.script["a", "work"] = [(110, DONE)]
    for number in range(6):
        await it.enqueue(later_key(it.now(), it.job.id, Rights.ANY_USER, f"{number:08}"))
    await passes(680)
    assert await it.check() == ["late"]


async def end_without_message(watched, state, *, has_started=True, reason=""):
    """End a run as a node does that keeps no alert states."""
    await passes(1)
    key = await watched.enqueue(RunKey(watched.now(), watched.job.id, "m"))
    now_us = watched.now()
    [run] = await watched.store.take_queued("other", now_us, 1, [key])
    started_us = now_us if has_started else None
    end = Finish(run=run, state=state, started_us=started_us, finished_us=now_us, reason=reason)
    await watched.store.finish([end], now_us)


@on_small_cluster()
async def test_the_check_reports_only_the_recovery_of_a_run_that_gave_up(small):
    watched = await Watched(small).create(run_on="host=off")
    await end_without_message(watched, "failed", has_started=False, reason="needs")
    assert await watched.check() == []

    await end_without_message(watched, "succeeded")

    assert await watched.check() == ["recovered"]


@on_small_cluster()
async def test_the_check_waits_for_as_many_lost_runs_as_the_alert_asks_for(small):
    watched = await Watched(small).create(run_on="host=off", after=2)
    await end_without_message(watched, "lost")
    assert await watched.check() == []

    await end_without_message(watched, "lost")

    assert await watched.check() == ["failure"]


@on_small_cluster()
async def test_the_check_reports_the_recovery_from_a_recorded_miss(small):
    watched = await Watched(small).create(schedule="@every 1h", misfire=Misfire(policy="skip"))
    missed = replace(watched.job, next_slot_us=watched.now() - 700 * US)
    await small.store.change_job(missed, 1, watched.job.created_us)
    assert await watched.check() == ["missed"]

    await end_without_message(watched, "succeeded")

    assert await watched.check() == ["missed", "recovered"]
