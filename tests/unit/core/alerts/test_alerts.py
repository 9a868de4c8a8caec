"""Whole nodes on virtual time: which messages the ends of runs cause."""

from __future__ import annotations

import asyncio
import dataclasses
from datetime import datetime
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from everbell.core.alerts.alerts import enqueue, messages, read_alerts
from everbell.core.alerts.periods import close_period
from everbell.domain.alerts.alerts import AlertEvent, decode_event, output_event, reports, scope_of
from everbell.domain.errors import LimitError, StoreUnavailable
from everbell.domain.job import Definition, NotifyAction, OnFailure
from everbell.domain.jobs.action_rules import alert_problems
from everbell.ports.store import JobFilter, Page
from everbell.shapes.job import Draft
from everbell.usecases.alerts.alerts import (
    report_runs,
    starts_on_time,
    sync_configured_alert,
    unsent,
)
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.explain_run import why_run
from everbell.usecases.projects import projects, quotas
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import (
    BASE_US,
    DONE,
    FAILED,
    on_small_cluster,
)

PERIOD_S = 60


async def make_alert(small, name="ops", project=None, **given):
    """Store an alert that sends at most two messages a minute."""
    for life in small.cluster.lives.values():
        life.engine.dependencies.executors["notify"] = life.executor
    small.services.checks["notify"] = lambda _: None
    action = NotifyAction(**{"to": ("ops@example.com",), "per_hour": 7200 // PERIOD_S, **given})
    draft = Draft(definition=Definition(name=name, action=action), project=project)
    return (await jobs.create(small.services, LOCAL, [draft]))[0]


async def events(small, run):
    """Return what a message reports: the job and the event."""
    found = await small.store.recall([scope_of(run.key)])
    return [(event.job, event.on) for event in (decode_event(value) for _, _, value in found)]


async def parents(small, alert):
    """Return the runs that caused an alert's messages, without summaries."""
    return [run.parent for run in await small.rows(alert) if run.key.trigger_id == "1-first"]


@on_small_cluster()
async def test_a_failing_job_is_reported_once_and_its_recovery_too(small):
    alert = await make_alert(small)
    small.script["a", "work"] = [(0, DONE), (0, FAILED), (0, FAILED), (0, DONE), (0, DONE)]
    job = await small.job("a", schedule="@every 100s")
    await passes(510)
    runs = await small.rows(job)
    assert [run.state for run in runs] == ["succeeded", "failed", "failed"] + 2 * ["succeeded"]
    assert await parents(small, alert) == [runs[1].id, runs[3].id]


@on_small_cluster()
async def test_many_failures_cause_one_message_and_one_summary(small):
    alert = await make_alert(small)
    made = []
    for number in range(100):
        small.script[f"a{number}", "work"] = [(number / 10, FAILED)]
        made.append(await small.job(f"a{number}"))
    await passes(PERIOD_S - small.clock.now_us() / 1e6 % PERIOD_S - 5)
    for job in made:
        await small.start(job)
    await passes(PERIOD_S + 5)
    first, rest = await small.rows(alert)
    assert {first.state, rest.state} == {"succeeded"}
    assert len(await events(small, first)) == 100
    assert rest.due_us - first.key.slot_us == (PERIOD_S + 2) * 1_000_000


@pytest.mark.parametrize("slow", ["request", "reply"])
@on_small_cluster()
async def test_an_event_that_is_stored_while_its_period_ends_is_counted_once(small, slow):
    alert = await make_alert(small)
    remember, scopes = small.store.remember, []

    async def slowly(scope, *args):
        if scope.startswith("alert "):
            scopes.append(scope)
        if scopes == [scope]:
            if slow == "reply":
                await remember(scope, *args)
            await passes(PERIOD_S + 5)
            await close_period(small.store, scope, small.clock.now_us())  # the summary is sent
        return await remember(scope, *args)

    small.store.remember = slowly
    event = AlertEvent(on="failure", run="9-1", job_id=9, job="a", at_us=1, failures=1)
    await messages(small.store, small.clock, alert, event, "")
    assert [it for one in scopes for it in await close_period(small.store, one, 1)] == [event]


@pytest.mark.parametrize(
    ("rules", "reported"),
    [
        ({}, True),
        ({"jobs": ("a",)}, True),
        ({"jobs": ("b",)}, False),
        ({"tags": ("nightly",)}, True),
        ({"tags": ("weekly",)}, False),
        ({"jobs": ("b",), "tags": ("nightly",)}, True),
        ({"on": ("recovered",)}, False),
        ({"after": 2}, False),
        ({"project": "other"}, False),
    ],
)
@on_small_cluster()
async def test_an_alert_reports_the_jobs_that_its_rules_select(small, rules, reported):
    await projects.create(small.services, LOCAL, "other", "")
    alert = await make_alert(small, **rules)
    small.script["a", "work"] = [(0, FAILED)]
    job = await small.job("a", tags=("nightly",))
    await small.start(job)
    await passes(5)
    assert bool(await small.rows(alert)) == reported


def test_an_empty_name_is_refused():
    for rules in ({"jobs": ("",)}, {"tags": ("a", "")}):
        [problem] = alert_problems(NotifyAction(to=("ops@example.com",), **rules))
        assert problem.message == "has an empty name"


@on_small_cluster()
async def test_a_parked_job_is_reported_as_parked(small):
    alert = await make_alert(small, after=2)
    small.script["a", "work"] = [(0, FAILED)]
    job = await small.job("a", schedule="@every 1s", on_failure=OnFailure(park_after=3))
    await passes(5)
    assert (await small.store.get_job(job.id)).parked
    [first, _] = await small.rows(alert)
    assert await events(small, first) == [("a", "failure"), ("a", "parked")]


@on_small_cluster()
async def test_a_failed_message_causes_no_message(small):
    alerts = [await make_alert(small, name) for name in ("ops", "boss")]
    small.script["ops", "work"] = [(0, FAILED)]
    small.script["a", "work"] = [(0, FAILED)]
    await small.start(await small.job("a"))
    await passes(10)
    for alert in alerts:
        assert len(await small.rows(alert)) == 2


@on_small_cluster()
async def test_missed_runs_are_reported_with_their_number(small):
    alert = await make_alert(small, on=("missed",))
    job = await small.job("a", schedule="@every 10s")
    small.cluster.crash(next(iter(small.cluster.lives.values())), "test")
    await passes(200)
    life = small.boot()
    life.engine.dependencies.executors["notify"] = life.executor
    await passes(10)
    missed = [run for run in await small.rows(job) if run.state == "missed"]
    [first, _] = await small.rows(alert)
    [value] = [value for _, _, value in await small.store.recall([scope_of(first.key)])]
    event = decode_event(value)
    assert event.job == "a"
    assert event.failures == sum(run.count for run in missed)


@on_small_cluster()
async def test_a_run_that_takes_much_longer_than_usual_is_reported_once(small):
    alert = await make_alert(small, on=("long",))
    small.script["a", "work"] = [(1, DONE), (1000, DONE)]
    job = await small.job("a")
    await small.start(job)
    await passes(5)
    run = await small.start(job)
    for _ in range(4):
        await passes(50)
        await report_runs(small.services)
    assert await parents(small, alert) == [run.id]


@on_small_cluster()
async def test_a_run_that_takes_long_and_then_fails_is_reported_twice(small):
    alert = await make_alert(small, per_hour=1)
    small.script["a", "work"] = [(1, DONE), (100, FAILED)]
    job = await small.job("a")
    await small.start(job)
    await passes(5)
    await small.start(job)
    await passes(90)
    await report_runs(small.services)
    await passes(20)
    found = await events(small, (await small.rows(alert))[0])
    assert sorted(found) == [("a", "failure"), ("a", "long")]


@on_small_cluster()
async def test_a_job_that_stays_late_is_reported_once(small):
    alert = await make_alert(small, on=("late",))
    small.script["a", "work"] = [(450, DONE), (0, DONE)]
    job = await small.job("a", schedule="@every 40s", overlap="queue")
    for _ in range(12):
        await passes(45)
        await report_runs(small.services)
    first, waited, *_ = await small.rows(job)
    assert first.state == "succeeded"
    assert waited.state == "succeeded"
    assert await parents(small, alert) == [waited.id]


@pytest.mark.parametrize("is_watched", [True, False])
@on_small_cluster()
async def test_a_run_after_an_outage_is_late_and_reported_once(small, is_watched):
    alert = await make_alert(small, on=("late",))
    job = await small.job("a", schedule="@every 400s")
    small.cluster.crash(small.cluster.lives[0], "test")
    await passes(710)
    if is_watched:
        await report_runs(small.services)
    life = small.boot()
    life.engine.dependencies.executors["notify"] = life.executor
    await passes(5)
    [run] = await small.rows(job)
    assert run.state == "succeeded"
    assert await parents(small, alert) == [run.id]


@on_small_cluster()
async def test_runs_that_are_skipped_because_of_others_are_reported_on_request(small):
    alert = await make_alert(small, on=("skipped",))
    small.script["a", "work"] = [(35, DONE), (0, DONE), (35, DONE), (0, DONE)]
    job = await small.job("a", schedule="@every 10s")
    for _ in range(5):
        await passes(21)
        await report_runs(small.services)
    assert [run.state for run in await small.rows(job)].count("skipped") == 6
    assert await parents(small, alert) == [(await small.rows(job))[1].id]


@on_small_cluster()
async def test_messages_of_an_alert_that_was_just_deleted_are_left_out(small):
    alert = await make_alert(small)
    event = AlertEvent(on="missed", run="7-1", job_id=7, job="a", at_us=0, failures=1)
    queued = await messages(small.store, small.clock, alert, event, "test")
    await jobs.delete(small.services, LOCAL, alert.id)
    await enqueue(small.store, small.clock, queued)
    assert await small.rows(alert) == []


@on_small_cluster()
async def test_an_overdue_slot_means_that_jobs_do_not_start_on_time(small):
    await small.job("a", schedule="@every 10s")
    await small.job("of a machine that is off", schedule="@every 10s", run_on="host=laptop")
    await passes(60)
    assert await starts_on_time(small.services)
    small.cluster.crash(next(iter(small.cluster.lives.values())), "test")
    await passes(60)
    assert not await starts_on_time(small.services)


@pytest.mark.parametrize(
    ("rules", "on_success", "on_failure"),
    [
        ({}, None, None),
        ({"on": ("failure", "output")}, "output", None),
        ({"on": ("failure", "output"), "tags": ("cron-mailto-root-1",)}, "output", "failure"),
    ],
)
def test_output_is_reported_on_request_and_that_of_every_failure_as_by_cron(
    rules, on_success, on_failure
):
    action = NotifyAction(to=("ops@example.com",), **rules)
    alert = SimpleNamespace(definition=Definition(name="ops", action=action))
    assert output_event(alert, "succeeded") == on_success
    assert output_event(alert, "failed") == on_failure


@on_small_cluster()
async def test_the_mailto_of_a_crontab_gets_the_output_of_every_failed_run(small):
    tags = ("cron-mailto-root-1",)
    alert = await make_alert(small, on=("output", "failure"), tags=tags, per_hour=600)

    async def complain(_work, _cancel, sink):
        sink.write("out", b"disk full")
        return FAILED

    small.cluster.lives[0].executor.run = complain
    job = await small.job("check", schedule="@every 1m", tags=tags)
    await passes(190)
    assert await parents(small, alert) == [run.id for run in await small.rows(job)]


@pytest.mark.parametrize(
    ("at", "sent"),
    [("20:30", ["20:30", "20:36"]), ("21:58", ["21:58", "07:00"]), ("23:00", ["07:00"])],
)
@on_small_cluster()
async def test_nothing_is_sent_in_quiet_hours(small, at, sent):
    rules = NotifyAction(to=("ops@example.com",), quiet="22:00-07:00")
    definition = Definition(name="ops", action=rules, timezone="Asia/Tokyo")
    small.services.checks["notify"] = lambda _: None
    [alert] = await jobs.create(small.services, LOCAL, [Draft(definition=definition)])
    now = datetime.fromisoformat(f"2026-03-01T{at}+09:00")
    now_us = int(now.timestamp()) * 1_000_000
    event = AlertEvent(on="failure", run="7-1", job_id=7, job="a", at_us=now_us, failures=1)
    clock = SimpleNamespace(now_us=lambda: now_us)
    queued = await messages(small.store, clock, alert, event, "test")
    due = [datetime.fromtimestamp(run.due_us / 1e6, now.tzinfo) for run in queued]
    assert [f"{one:%H:%M}" for one in due] == sent


@on_small_cluster()
async def test_the_alert_of_the_settings_follows_them(small):
    small.services.checks["notify"] = lambda _: None
    for to in ((), ("a@example.com",), ("b@example.com",), ()):
        rules = replace(small.services.settings.notifications, to=to)
        settings = replace(small.services.settings, notifications=rules)
        await sync_configured_alert(dataclasses.replace(small.services, settings=settings))
        found, _ = await small.store.list_jobs(JobFilter(notifies=True), Page())
        assert [job.definition.action.to for job in found if job.enabled] == [to] * bool(to)


@pytest.mark.parametrize(
    ("others", "tried"), [(["https://example.com"], 2), (["b@example.com"], 2), ([], 1)]
)
@on_small_cluster()
async def test_messages_wait_for_earlier_ones_only_if_there_is_one_address(small, others, tried):
    await make_alert(small, to=("a@example.com", *others))
    small.script["ops", "work"] = small.script["a", "work"] = [(0, FAILED)]
    await small.start(await small.job("a"))
    await passes(PERIOD_S + 10)
    assert len({work.run.id for work in small.given if work.job_name == "ops"}) == tried


@on_small_cluster()
async def test_a_new_alert_reports_a_job_that_was_already_failing_once(small):
    small.script["a", "work"] = [(0, FAILED)]
    job = await small.job("a", schedule="@every 10s")
    await passes(25)
    alert = await make_alert(small, per_hour=3600)
    await passes(30)
    assert await parents(small, alert) == [(await small.rows(job))[2].id]


@on_small_cluster()
async def test_runs_that_fail_together_do_not_hide_a_failing_job(small):
    alert = await make_alert(small, after=2, per_hour=3600)
    small.script["a", "work"] = [(1, FAILED)]
    job = await small.job("a", overlap="allow")
    for together in (9, 1, 1):
        for _ in range(together):
            await small.start(job)
        await passes(10)
    assert len(await parents(small, alert)) == 1


@on_small_cluster()
async def test_the_name_of_a_job_on_each_machine_selects_its_copies(small):
    alert = await make_alert(small, jobs=("a",))
    job = await small.job("a@web1")
    assert reports(alert, replace(job, copy_of=7))
    assert not reports(alert, job)


@on_small_cluster()
async def test_many_alerts_of_one_project_do_not_hide_those_of_another(small):
    action = NotifyAction(to=("a@example.com",))
    drafts = [Draft(definition=Definition(name=f"a{n}", action=action)) for n in range(999)]
    await make_alert(small)
    await jobs.create(small.services, LOCAL, drafts)
    await projects.create(small.services, LOCAL, "other", "")
    alert = await make_alert(small, project="other")
    assert alert.id in {it.id for it in await read_alerts(small.store, None)}


@on_small_cluster()
async def test_a_run_that_waits_for_its_retry_shows_the_last_error(small):
    alert = await make_alert(small)
    small.script["ops", "work"] = [(0, replace(FAILED, error="wrong password"))]
    await small.start(alert)
    await passes(45)
    [run] = await small.rows(alert)
    assert "wrong password" in await why_run(small.services, run, alert)
    assert await unsent(small.store) == [("ops", "wrong password")]


@pytest.mark.parametrize("outages", [0, 1])
@on_small_cluster()
async def test_all_runs_that_end_while_the_alerts_are_read_are_reported(small, outages):
    made = []
    for number in range(3):
        small.script[f"a{number}", "work"] = [(20, FAILED), (20, DONE)]
        made.append(await small.job(f"a{number}", schedule="@every 100s", anchor_us=BASE_US))
    await passes(205)
    alert = await make_alert(small)
    errors = [StoreUnavailable("away")] * outages

    async def slowly(where, *args):
        if where.notifies:
            await passes(1)
            if errors:
                raise errors.pop()
        return await small.store.list_jobs(where, *args)

    small.cluster.lives[0].engine.dependencies.store.list_jobs = slowly
    await passes(30)
    found = [it for run in await small.rows(alert) for it in await events(small, run)]
    assert set(found) == {(job.name, "recovered") for job in made}


@on_small_cluster()
async def test_the_alerts_of_a_project_are_limited_because_every_node_reads_them(
    small, monkeypatch
):
    monkeypatch.setattr(quotas, "ALERTS_MAX", 2)

    other = await projects.create(small.services, LOCAL, "other")
    first, job = await make_alert(small, "first"), await small.job("a")
    action = first.definition.action
    drafts = [Draft(definition=Definition(name=name, action=action)) for name in "bc"]
    with pytest.raises(LimitError, match="more than 2 alerts"):
        await jobs.create(small.services, LOCAL, drafts)
    await make_alert(small, "second")
    with pytest.raises(LimitError, match="more than 2 alerts"):
        await jobs.change(small.services, LOCAL, job.id, lambda _: drafts[0])
    await jobs.change(small.services, LOCAL, first.id, lambda _: drafts[0])
    await make_alert(small, "third", project=other.id)


@on_small_cluster()
async def test_simultaneous_requests_do_not_exceed_the_limit_of_alerts(small, monkeypatch):
    monkeypatch.setattr(quotas, "ALERTS_MAX", 2)

    await make_alert(small)
    add_jobs = small.store.add_jobs

    async def slowly(*args):
        await passes(1)
        return await add_jobs(*args)

    monkeypatch.setattr("everbell.usecases.jobs.jobs.audited_store", lambda *_: small.store)
    small.store.add_jobs = slowly
    await asyncio.gather(*(make_alert(small, name) for name in "abc"), return_exceptions=True)
    assert len(await read_alerts(small.store, None)) == 2


@pytest.mark.parametrize("outcome", [DONE, FAILED])
@on_small_cluster()
async def test_a_run_that_has_ended_and_waits_for_the_alerts_does_not_skip_the_next_slot(
    small, outcome
):
    small.script["a", "work"] = [(8, outcome)]
    job = await small.job("a", schedule="@every 10s", anchor_us=BASE_US)
    await passes(17)

    async def away(where, *args):
        if where.notifies and small.clock.monotonic() < 21:
            raise StoreUnavailable("away")
        return await small.store.list_jobs(where, *args)

    small.cluster.lives[0].engine.dependencies.store.list_jobs = away
    await passes(12)
    first, second, *_ = await small.rows(job)
    assert first.state == outcome.state
    assert second.started_us is not None


@on_small_cluster()
async def test_an_alert_that_is_created_just_after_the_start_reports_successful_runs(small):
    """A node stores the alert of its configuration at that moment."""

    async def prints(work, cancel, sink):
        sink.write("out", b"hello")
        return DONE

    alert = await make_alert(small, on=("output",))
    small.cluster.lives[0].executor.run = prints
    run = await small.start(await small.job("a"))
    await passes(3)
    assert [message.parent for message in await small.rows(alert)][:1] == [run.id]


@pytest.mark.parametrize("delivery", ["at_most_once", "at_least_once"])
@on_small_cluster()
async def test_a_run_that_a_shutdown_cuts_off_is_repeated_or_reported(small, delivery):
    alert = await make_alert(small)
    small.script["backup", "work"] = [(600, DONE), (0, DONE)]
    job = await small.job("backup", delivery=delivery)
    await small.start(job)
    await passes(2)
    await small.cluster.stop(small.cluster.lives[0], 1)
    small.boot()
    [run] = await small.ended(job)
    if delivery == "at_least_once":
        assert run.state == "succeeded"
        assert run.attempt == 2
        assert await small.rows(alert) == []
    else:
        assert run.state == "failed"
        assert run.error == "its node shut down before the run ended"
        assert await parents(small, alert) == [run.id]
