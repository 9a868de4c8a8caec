"""Whole nodes on virtual time: which messages the ends of runs cause.

An alert is a job, and each of its messages is a run. An event begins a period, here of one minute,
which queues two messages: the first event, sent at once, and a summary, sent 2 s after the period.
`report_runs` is the periodic check for long, late and skipped runs. Late means over 300 s.

The clock starts 0.5 s after BASE_US, a full hour. `small.script` has the seconds and the outcome of
each attempt of a job; the last one repeats.
"""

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
from everbell.domain.jobs.action_rules import alert_problems
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Misfire, OnFailure
from everbell.ports.store import JobFilter, Page
from everbell.shapes.job_draft import Draft
from everbell.usecases.alerts.alerts import (
    report_runs,
    sync_configured_alert,
)
from everbell.usecases.context import LOCAL
from everbell.usecases.health import unsent_alerts
from everbell.usecases.health.late_work import is_on_time
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.explain_run import why_run
from everbell.usecases.projects import projects, quotas
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import BASE_US, DONE, FAILED, on_small_cluster

PERIOD_S = 60
FIRST, SUMMARY = "1-first", "1-rest"  # the trigger ids of a period's two messages
MAILTO_TAGS = ("cron-mailto-root-1",)  # marks the jobs and the alert of an imported crontab


def send_messages_by_script(node):
    node.engine.dependencies.executors["notify"] = node.executor


async def make_alert(small, name="ops", project=None, **given):
    """Store an alert that sends at most two messages a minute."""
    for node in small.cluster.lives.values():
        send_messages_by_script(node)
    small.services.checks["notify"] = lambda _: None
    action = NotifyAction(**{"to": ("ops@example.com",), "per_hour": 7200 // PERIOD_S, **given})
    draft = Draft(definition=Definition(name=name, action=action), project=project)
    return (await jobs.create(small.services, LOCAL, [draft]))[0]


async def stored_events(small, message):
    """Return all events in the period of a message."""
    found = await small.store.recall([scope_of(message.key)])
    return [decode_event(value) for _, _, value in found]


async def events(small, message):
    """Return the job and the kind of each event in the period of a message."""
    return [(event.job, event.on) for event in await stored_events(small, message)]


async def reported_runs(small, alert):
    """Return the ids of the runs that caused an alert's messages, without summaries."""
    return [run.parent for run in await small.rows(alert) if run.key.trigger_id == FIRST]


async def check_repeatedly(small, *, times, every_s):
    for _ in range(times):
        await passes(every_s)
        await report_runs(small.services)


def crash_node(small):
    small.cluster.crash(small.cluster.lives[0], "test")


def always_print(small, output, outcome):
    async def run(_work, _cancel, sink):
        sink.write("out", output)
        return outcome

    small.cluster.lives[0].executor.run = run


@on_small_cluster()
async def test_a_failing_job_is_reported_once_and_its_recovery_too(small):
    alert = await make_alert(small)
    small.script["a", "work"] = [(0, DONE), (0, FAILED), (0, FAILED), (0, DONE), (0, DONE)]
    job = await small.job("a", schedule="@every 100s")

    await passes(510)

    runs = await small.rows(job)
    assert [run.state for run in runs] == ["succeeded", "failed", "failed"] + 2 * ["succeeded"]
    _, first_failure, _, recovery, _ = runs
    assert await reported_runs(small, alert) == [first_failure.id, recovery.id]


@on_small_cluster()
async def test_many_failures_cause_one_message_and_one_summary(small):
    alert = await make_alert(small)
    failing = []
    for number in range(100):
        small.script[f"a{number}", "work"] = [(number / 10, FAILED)]
        failing.append(await small.job(f"a{number}"))
    # The failures take 10 s. They begin 5 s before a full minute, which must not split the period.
    to_full_minute_s = PERIOD_S - small.clock.now_us() / 1e6 % PERIOD_S
    await passes(to_full_minute_s - 5)

    for job in failing:
        await small.start(job)
    await passes(PERIOD_S + 5)

    first, summary = await small.rows(alert)
    assert {first.state, summary.state} == {"succeeded"}
    assert len(await events(small, first)) == 100
    assert summary.due_us - first.key.slot_us == (PERIOD_S + 2) * 1_000_000


@pytest.mark.parametrize("is_stored_in_time", [False, True], ids=["slow request", "slow reply"])
@on_small_cluster()
async def test_an_event_that_is_stored_while_its_period_ends_is_counted_once(
    small, is_stored_in_time
):
    alert = await make_alert(small)
    event = AlertEvent(on="failure", run="9-1", job_id=9, job="a", at_us=1, failures=1)
    remember_many = small.store.remember_many
    periods = []  # the scope of each period to which the event is written

    # The first write of the event takes so long that the period's summary is sent meanwhile.
    async def remember_slowly(entries):
        scope = entries[0].scope
        if scope.startswith("alert "):
            periods.append(scope)
        if periods == [scope]:
            if is_stored_in_time:
                await remember_many(entries)
            await passes(PERIOD_S + 5)
            await close_period(small.store, scope, small.clock.now_us())
        return await remember_many(entries)

    small.store.remember_many = remember_slowly

    await messages(small.store, small.clock, alert, event, reason="")

    in_summaries = []
    for period in periods:
        in_summaries += await close_period(small.store, period, now_us=1)
    assert in_summaries == [event]


@pytest.mark.parametrize(
    ("rules", "is_reported"),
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
    ids=str,
)
@on_small_cluster()
async def test_an_alert_reports_the_jobs_that_its_rules_select(small, rules, is_reported):
    await projects.create(small.services, LOCAL, "other", "")
    alert = await make_alert(small, **rules)
    small.script["a", "work"] = [(0, FAILED)]
    job = await small.job("a", tags=("nightly",))

    await small.start(job)
    await passes(5)

    assert bool(await small.rows(alert)) == is_reported


@pytest.mark.parametrize("rules", [{"jobs": ("",)}, {"tags": ("a", "")}], ids=["job", "tag"])
def test_an_empty_name_is_refused(rules):
    [problem] = alert_problems(NotifyAction(to=("ops@example.com",), **rules))

    assert problem.message == "has an empty name"


@on_small_cluster()
async def test_a_parked_job_is_reported_as_parked(small):
    alert = await make_alert(small, after=2)
    small.script["a", "work"] = [(0, FAILED)]
    job = await small.job("a", schedule="@every 1s", on_failure=OnFailure(park_after=3))

    await passes(5)

    assert (await small.store.get_job(job.id)).parked
    first, _summary = await small.rows(alert)
    assert await events(small, first) == [("a", "failure"), ("a", "parked")]


@on_small_cluster()
async def test_a_failed_message_causes_no_message(small):
    ops, boss = await make_alert(small, "ops"), await make_alert(small, "boss")
    small.script["ops", "work"] = [(0, FAILED)]  # the messages of `ops` fail
    small.script["a", "work"] = [(0, FAILED)]

    await small.start(await small.job("a"))
    await passes(10)

    # Each alert has only the two messages that the failure of `a` has queued.
    for alert in (ops, boss):
        queued = [message.key.trigger_id for message in await small.rows(alert)]
        assert sorted(queued) == [FIRST, SUMMARY]


@on_small_cluster()
async def test_missed_runs_of_a_short_outage_are_reported_with_their_number(small):
    alert = await make_alert(small, on=("missed",))
    job = await small.job("a", schedule="@every 10s", misfire=Misfire(policy="skip"))
    crash_node(small)
    await passes(105)

    send_messages_by_script(small.boot())
    await passes(10)

    missed_slots = sum(run.count for run in await small.rows(job) if run.state == "missed")
    first, _summary = await small.rows(alert)
    [event] = await stored_events(small, first)
    assert event.job == "a"
    assert event.failures == missed_slots


@on_small_cluster()
async def test_a_run_that_takes_much_longer_than_usual_is_reported_once(small):
    alert = await make_alert(small, on=("long",))
    small.script["a", "work"] = [(1, DONE), (1000, DONE)]
    job = await small.job("a")
    await small.start(job)
    await passes(5)

    long_run = await small.start(job)
    await check_repeatedly(small, times=4, every_s=50)

    assert await reported_runs(small, alert) == [long_run.id]


@on_small_cluster()
async def test_a_run_that_takes_long_and_then_fails_is_reported_twice(small):
    alert = await make_alert(small, per_hour=1)  # so that one period has both events
    small.script["a", "work"] = [(1, DONE), (100, FAILED)]
    job = await small.job("a")
    await small.start(job)
    await passes(5)

    await small.start(job)
    await passes(90)
    await report_runs(small.services)
    await passes(20)

    first, *_ = await small.rows(alert)
    assert sorted(await events(small, first)) == [("a", "failure"), ("a", "long")]


@on_small_cluster()
async def test_a_job_that_stays_late_is_reported_once(small):
    alert = await make_alert(small, on=("late",))
    small.script["a", "work"] = [(450, DONE), (0, DONE)]  # later runs queue up behind the first
    job = await small.job("a", schedule="@every 40s", overlap="queue")

    await check_repeatedly(small, times=12, every_s=45)

    slow, first_late, *_ = await small.rows(job)
    assert slow.state == "succeeded"
    assert first_late.state == "succeeded"
    assert await reported_runs(small, alert) == [first_late.id]


@on_small_cluster()
async def test_a_run_that_was_reported_as_late_during_an_outage_is_not_reported_again(small):
    alert = await make_alert(small, on=("late",))
    job = await small.job("a", schedule="@every 400s")
    crash_node(small)
    await passes(400 + 310)
    await report_runs(small.services)

    send_messages_by_script(small.boot())
    await passes(5)

    [run] = await small.rows(job)
    assert run.state == "succeeded"
    assert await reported_runs(small, alert) == [run.id]


@on_small_cluster()
async def test_of_runs_that_are_skipped_because_of_others_the_first_is_reported(small):
    alert = await make_alert(small, on=("skipped",))
    small.script["a", "work"] = [(35, DONE), (0, DONE), (35, DONE), (0, DONE)]
    job = await small.job("a", schedule="@every 10s")

    await check_repeatedly(small, times=5, every_s=21)

    runs = await small.rows(job)
    _slow, first_skipped, *_ = runs
    states = [run.state for run in runs]
    assert states.count("skipped") == 6  # three for each run of 35 s
    assert await reported_runs(small, alert) == [first_skipped.id]


@on_small_cluster()
async def test_messages_of_an_alert_that_was_just_deleted_are_left_out(small):
    alert = await make_alert(small)
    event = AlertEvent(on="missed", run="7-1", job_id=7, job="a", at_us=0, failures=1)
    prepared = await messages(small.store, small.clock, alert, event, "test")
    await jobs.delete(small.services, LOCAL, alert.id)

    await enqueue(small.store, small.clock, prepared)

    assert await small.rows(alert) == []


@on_small_cluster()
async def test_an_overdue_slot_means_that_jobs_do_not_start_on_time(small):
    await small.job("a", schedule="@every 10s")
    await small.job("of a machine that is off", schedule="@every 10s", run_on="host=laptop")
    await passes(60)
    assert await is_on_time(small.store, small.services.clock.now_us())

    crash_node(small)
    await passes(60)

    assert not await is_on_time(small.store, small.services.clock.now_us())


@pytest.mark.parametrize(
    ("rules", "on_success", "on_failure"),
    [
        pytest.param({}, None, None, id="default"),
        pytest.param({"on": ("failure", "output")}, "output", None, id="on request"),
        pytest.param(
            {"on": ("failure", "output"), "tags": MAILTO_TAGS}, "output", "failure", id="MAILTO"
        ),
        pytest.param({"on": ("output",), "tags": MAILTO_TAGS}, "output", "failure", id="no MAILTO"),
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
    alert = await make_alert(small, on=("output", "failure"), tags=MAILTO_TAGS, per_hour=600)
    always_print(small, b"disk full", FAILED)
    job = await small.job("check", schedule="@every 1m", tags=MAILTO_TAGS)

    await passes(190)

    all_runs = [run.id for run in await small.rows(job)]
    assert await reported_runs(small, alert) == all_runs


@pytest.mark.parametrize(
    ("event_at", "sent_at"),
    [
        pytest.param("20:30", ["20:30", "20:36"], id="the default period of 6 minutes"),
        pytest.param("21:58", ["21:58", "07:00"], id="the summary waits"),
        pytest.param("23:00", ["07:00"], id="only a summary"),
    ],
)
@on_small_cluster()
async def test_nothing_is_sent_in_quiet_hours(small, event_at, sent_at):
    rules = NotifyAction(to=("ops@example.com",), quiet="22:00-07:00")
    definition = Definition(name="ops", action=rules, timezone="Asia/Tokyo")
    small.services.checks["notify"] = lambda _: None
    [alert] = await jobs.create(small.services, LOCAL, [Draft(definition=definition)])
    now = datetime.fromisoformat(f"2026-03-01T{event_at}+09:00")
    now_us = int(now.timestamp()) * 1_000_000
    event = AlertEvent(on="failure", run="7-1", job_id=7, job="a", at_us=now_us, failures=1)
    clock = SimpleNamespace(now_us=lambda: now_us)

    queued = await messages(small.store, clock, alert, event, "test")

    due_at = [f"{datetime.fromtimestamp(run.due_us / 1e6, now.tzinfo):%H:%M}" for run in queued]
    assert due_at == sent_at


@on_small_cluster()
async def test_the_alert_of_the_settings_follows_them(small):
    small.services.checks["notify"] = lambda _: None

    async def addresses_of_alerts_with_setting(*to):
        rules = replace(small.services.settings.notifications, to=to)
        settings = replace(small.services.settings, notifications=rules)
        await sync_configured_alert(dataclasses.replace(small.services, settings=settings))
        alerts, _ = await small.store.list_jobs(JobFilter(notifies=True), Page())
        return [alert.definition.action.to for alert in alerts if alert.enabled]

    assert await addresses_of_alerts_with_setting() == []
    assert await addresses_of_alerts_with_setting("a@example.com") == [("a@example.com",)]
    assert await addresses_of_alerts_with_setting("b@example.com") == [("b@example.com",)]
    assert await addresses_of_alerts_with_setting() == []


@pytest.mark.parametrize(
    ("other_addresses", "tried_count"),
    [(["https://example.com"], 2), (["b@example.com"], 2), ([], 1)],
)
@on_small_cluster()
async def test_a_summary_waits_for_a_failing_first_message_only_if_there_is_one_address(
    small, other_addresses, tried_count
):
    await make_alert(small, to=("a@example.com", *other_addresses))
    small.script["ops", "work"] = small.script["a", "work"] = [(0, FAILED)]

    await small.start(await small.job("a"))
    await passes(PERIOD_S + 10)

    tried_messages = {work.run.id for work in small.given if work.job_name == "ops"}
    assert len(tried_messages) == tried_count


@on_small_cluster()
async def test_a_new_alert_reports_a_job_that_was_already_failing_once(small):
    small.script["a", "work"] = [(0, FAILED)]
    job = await small.job("a", schedule="@every 10s")
    await passes(25)  # two runs fail

    alert = await make_alert(small, per_hour=3600)
    await passes(30)

    _, _, third_run, *_ = await small.rows(job)
    assert await reported_runs(small, alert) == [third_run.id]


@on_small_cluster()
async def test_runs_that_fail_together_do_not_hide_a_failing_job(small):
    alert = await make_alert(small, after=2, per_hour=3600)
    small.script["a", "work"] = [(1, FAILED)]
    job = await small.job("a", overlap="allow")

    for simultaneous_runs in (9, 1, 1):
        for _ in range(simultaneous_runs):
            await small.start(job)
        await passes(10)

    assert len(await reported_runs(small, alert)) == 1


@on_small_cluster()
async def test_the_name_of_a_job_on_each_machine_selects_its_copies(small):
    alert = await make_alert(small, jobs=("a",))
    unrelated = await small.job("a@web1")
    copy = replace(unrelated, copy_of=7)

    assert reports(alert, copy)
    assert not reports(alert, unrelated)


@on_small_cluster()
async def test_1000_alerts_of_one_project_do_not_hide_those_of_another(small):
    action = NotifyAction(to=("a@example.com",))
    drafts = [Draft(definition=Definition(name=f"a{n}", action=action)) for n in range(999)]
    await make_alert(small)
    await jobs.create(small.services, LOCAL, drafts)
    await projects.create(small.services, LOCAL, "other", "")
    of_other_project = await make_alert(small, project="other")

    found_ids = {alert.id for alert in await read_alerts(small.store, project_ids=None)}

    assert of_other_project.id in found_ids


@on_small_cluster()
async def test_a_message_that_waits_for_its_retry_shows_the_last_error(small):
    alert = await make_alert(small)
    small.script["ops", "work"] = [(0, replace(FAILED, error="wrong password"))]

    await small.start(alert)
    await passes(45)

    [message] = await small.rows(alert)
    assert "wrong password" in await why_run(small.services, message, alert)
    [unsent] = await unsent_alerts.find(small.services, LOCAL)
    assert unsent.job.name == "ops"
    assert unsent.error == "wrong password"


def intercept_reads_of_alerts(small, before_read):
    """Let the node await `before_read()` whenever it reads the list of alerts."""

    async def list_jobs(where, *args):
        if where.notifies:
            await before_read()
        return await small.store.list_jobs(where, *args)

    small.cluster.lives[0].engine.dependencies.store.list_jobs = list_jobs


@pytest.mark.parametrize("failed_reads", [0, 1])
@on_small_cluster()
async def test_all_runs_that_end_while_the_alerts_are_read_are_reported(small, failed_reads):
    # Three jobs fail at 120 s, and recover together at 220 s. By then there is an alert, and the
    # node's cache of alerts has expired, so it reads them again.
    for name in ("a0", "a1", "a2"):
        small.script[name, "work"] = [(20, FAILED), (20, DONE)]
        await small.job(name, schedule="@every 100s", anchor_us=BASE_US)
    await passes(205)
    alert = await make_alert(small)
    errors = [StoreUnavailable("away")] * failed_reads

    async def take_a_second_and_maybe_fail():
        await passes(1)
        if errors:
            raise errors.pop()

    intercept_reads_of_alerts(small, take_a_second_and_maybe_fail)
    await passes(30)

    reported = set()
    for message in await small.rows(alert):
        reported.update(await events(small, message))
    assert reported == {("a0", "recovered"), ("a1", "recovered"), ("a2", "recovered")}


@pytest.mark.parametrize("outcome", [DONE, FAILED], ids=["succeeded", "failed"])
@on_small_cluster()
async def test_a_run_that_has_ended_and_waits_for_the_alerts_does_not_skip_the_next_slot(
    small, outcome
):
    # The first run ends at 18 s. The next slot is at 20 s, while the alerts still can't be read.
    small.script["a", "work"] = [(8, outcome)]
    job = await small.job("a", schedule="@every 10s", anchor_us=BASE_US)
    await passes(17)

    async def fail_until_21_s():
        if small.clock.monotonic() < 21:
            raise StoreUnavailable("away")

    intercept_reads_of_alerts(small, fail_until_21_s)
    await passes(12)

    first, second, *_ = await small.rows(job)
    assert first.state == outcome.state
    assert second.started_us is not None


@on_small_cluster()
async def test_the_alerts_of_a_project_are_limited_because_every_node_reads_them(
    small, monkeypatch
):
    monkeypatch.setattr(quotas, "ALERTS_MAX", 2)
    other = await projects.create(small.services, LOCAL, "other")
    first, job = await make_alert(small, "first"), await small.job("a")
    action = first.definition.action
    alert_b, alert_c = (Draft(definition=Definition(name=name, action=action)) for name in "bc")

    # There is room for one more alert, but not for two.
    with pytest.raises(LimitError, match="more than 2 alerts"):
        await jobs.create(small.services, LOCAL, [alert_b, alert_c])
    await make_alert(small, "second")

    # At the limit, an ordinary job can't become an alert.
    with pytest.raises(LimitError, match="more than 2 alerts"):
        await jobs.change(small.services, LOCAL, job.id, lambda _: alert_b)

    # An alert can still be edited, and another project can still get one.
    await jobs.change(small.services, LOCAL, first.id, lambda _: alert_b)
    await make_alert(small, "third", project=other.id)


@on_small_cluster()
async def test_simultaneous_requests_do_not_exceed_the_limit_of_alerts(small, monkeypatch):
    monkeypatch.setattr(quotas, "ALERTS_MAX", 2)
    await make_alert(small)
    add_jobs = small.store.add_jobs

    async def add_jobs_slowly(*args):
        await passes(1)
        return await add_jobs(*args)

    monkeypatch.setattr("everbell.usecases.jobs.jobs.audited_store", lambda *_, **__: small.store)
    small.store.add_jobs = add_jobs_slowly

    await asyncio.gather(*(make_alert(small, name) for name in "abc"), return_exceptions=True)

    assert len(await read_alerts(small.store, project_ids=None)) == 2


@on_small_cluster()
async def test_an_alert_that_is_created_just_after_the_start_reports_successful_runs(small):
    """A node stores the alert of its configuration at that moment."""
    alert = await make_alert(small, on=("output",))
    always_print(small, b"hello", DONE)

    run = await small.start(await small.job("a"))
    await passes(3)

    first, *_ = await small.rows(alert)
    assert first.parent == run.id


async def cut_off_by_a_shutdown(small, delivery):
    """Restart the node during a run of 600 s. Return that run once it has ended."""
    small.script["backup", "work"] = [(600, DONE), (0, DONE)]
    job = await small.job("backup", delivery=delivery)
    await small.start(job)
    await passes(2)
    await small.cluster.stop(small.cluster.lives[0], 1)
    small.boot()
    [run] = await small.ended(job)
    return run


@on_small_cluster()
async def test_a_run_that_a_shutdown_cuts_off_is_repeated_or_reported(small):
    """This run must not be repeated, so it is reported. The next test has the other case."""
    alert = await make_alert(small)

    run = await cut_off_by_a_shutdown(small, delivery="at_most_once")

    assert run.state == "failed"
    assert run.error == "its node shut down before the run ended"
    assert await reported_runs(small, alert) == [run.id]


@on_small_cluster()
async def test_a_run_that_is_repeated_after_a_shutdown_is_not_reported(small):
    alert = await make_alert(small)

    run = await cut_off_by_a_shutdown(small, delivery="at_least_once")

    assert run.state == "succeeded"
    assert run.attempt == 2
    assert await small.rows(alert) == []
