"""Whole nodes on virtual time: what runs when a person types the advice about undone work."""

import re
from dataclasses import replace
from datetime import datetime

import pytest

from everbell.core.health.health import Examiner
from everbell.core.pipelines.repair import repair_of
from everbell.domain.alerts.alerts import AlertEvent
from everbell.domain.job import US, Misfire, Needs, OnFailure, Then
from everbell.domain.run import Outcome
from everbell.domain.run_input import RunInput
from everbell.executors.notify import incident_runs, reader, repairs
from everbell.usecases.alerts.alerts import report_stalls
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.explain_run import why
from everbell.usecases.runs import failed_work, runs
from everbell.usecases.runs.skipping import SkipRequest, skip
from everbell.usecases.runs.work_requests import Cursor, WorkSelection
from support.virtual.alert_receivers import A, Receivers, edit_alert
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.small_cluster import FAILED, on_small_cluster

LATEST = {"schedule": "* * * * *"}
EACH = {**LATEST, "misfire": Misfire(policy="all", window_s=100.0)}
IMPORTED = {**LATEST, "delivery": "at_most_once"}
TIMED_OUT = Outcome(state="timed_out")


async def alerted(small, **options):
    receivers = Receivers(small)
    await receivers.alert(A, per_hour=3600, **options)
    return receivers


async def fail_until(small, minute, *names):
    small.script = {(name, "work"): [(0, FAILED)] for name in names}
    await passes((BASE_US - small.clock.now_us()) / US + minute * 60 + 15)
    small.script = {}


async def down_until(small, minute, receivers):
    small.cluster.crash(small.cluster.lives[0], "test")
    await fail_until(small, minute)
    receivers.connect(small.boot())


async def type_command(small, text):
    """Type the one command of a text, and return its result."""
    [command] = re.findall(r"everbell (?:failed retry|run retry|job run|backfill) [^&`\n]*", text)
    assert command.startswith("everbell failed retry")
    options = dict(re.findall(r"--(\w+) (\S+)", command))
    since = options.get("since")
    from_us = since and int(datetime.fromisoformat(since).timestamp()) * US
    until = options.get("until")
    to_us = until and int(datetime.fromisoformat(until).timestamp()) * US
    selection = WorkSelection(job=options.get("job"), from_us=from_us, to_us=to_us)
    include = re.findall(r"--include (\S+)", command)
    cursor = Cursor(small.clock.now_us())
    return await failed_work.retry(small.services, LOCAL, selection, cursor, include=include)


async def named_earlier_slots(small, text):
    handled = await type_command(small, text)
    return {slots.job.name: slots.count for slots in handled.earlier}


async def type_twice(small, text):
    """Type the one command of a text twice. Return the minutes that each job has received."""
    small.given.clear()
    for _ in range(2):
        await type_command(small, text)
        await passes(8)
    received = {}
    for work in small.given:
        received.setdefault(work.job_name, []).append((work.slot_us - BASE_US) // (60 * US))
    return received


@pytest.mark.parametrize("name", ["export", "mail"])
@pytest.mark.parametrize("on", ["failure", "recovered"])
@on_small_cluster()
async def test_an_alert_repairs_its_whole_incident_and_no_earlier_one(small, on, name):
    receivers = await alerted(small, after=2, on=(on,))
    await edit_alert(small, timezone="Asia/Tokyo")
    await small.job("mail")
    await small.job("export", **EACH, then=(Then(job="mail"),))
    await fail_until(small, 1, name)
    await fail_until(small, 2)
    await fail_until(small, 5, name)
    await fail_until(small, 6)

    [text] = receivers.texts(A)
    assert "T17:03:00+09:00" in text
    assert "never_ran" not in text
    assert await type_twice(small, text) == {name: [3, 4, 5], "mail": [3, 4, 5]}


@pytest.mark.parametrize("minutes", [5, 20], ids=["single rows", "a range"])
@pytest.mark.parametrize("on", ["missed", "failure", "recovered"])
@on_small_cluster()
async def test_a_incident_can_begin_with_missed_slots(small, on, minutes):
    receivers = await alerted(small, on=(on,))
    await small.job("export", **EACH)
    await fail_until(small, 1)
    await down_until(small, minutes, receivers)
    await fail_until(small, minutes + 1, "export")
    await fail_until(small, minutes + 2)

    assert await type_twice(small, receivers.texts(A)[0]) == {"export": [*range(2, minutes + 2)]}


@on_small_cluster()
async def test_the_advice_for_a_job_that_catches_up_only_names_its_missed_slots(small):
    receivers = await alerted(small, on=("missed",))
    job = await small.job("sync", **LATEST)
    await down_until(small, 6, receivers)
    await passes(20)

    [text] = receivers.texts(A)
    assert "Retry" not in text
    assert "If each run covers its own period" in text
    assert await named_earlier_slots(small, text) == {job.name: 5}
    assert await type_twice(small, text) == {}


@on_small_cluster()
async def test_a_summary_names_the_missed_slots_of_all_jobs_that_caught_up(small):
    receivers = Receivers(small)
    await receivers.alert(A, on=("missed", "recovered"))
    names = ["sync", "export", "mail"]
    for name in names:
        await small.job(name, schedule="*/10 * * * *")
    await down_until(small, 31, receivers)
    await passes(400)

    summary = receivers.texts(A)[-1]
    assert await named_earlier_slots(small, summary) == dict.fromkeys(names, 2)


@pytest.mark.parametrize("streak_max", [2000, 1], ids=["short", "too long to read"])
@on_small_cluster()
async def test_a_recovery_counts_what_its_command_runs(small, monkeypatch, streak_max):
    for module in (repairs, incident_runs):
        monkeypatch.setattr(module, "STREAK_MAX", streak_max)
    receivers = await alerted(small, on=("recovered",))
    await small.job("export", **EACH)
    await fail_until(small, 3, "export")
    await fail_until(small, 4)
    await fail_until(small, 6, "export")
    await fail_until(small, 7)

    assert receivers.titles(A)[-1] == "export works again, but 2 scheduled runs are not done"
    assert await type_twice(small, receivers.texts(A)[-1]) == {"export": [5, 6]}


async def fail_in_streaks(small, *streaks):
    """Let `export` fail so many times in a row, with one success after each streak."""
    minute = 0
    for failures in streaks:
        minute += failures + 1
        await fail_until(small, minute - 1, "export")
        await fail_until(small, minute)


def older_slots_in(text):
    return re.findall(r"Before that:? +(.*)", text)


@pytest.mark.parametrize(
    ("streaks", "rows", "expected"),
    [
        ((2, 2, 1, 3), 100, ["at least 5 more are not done"]),
        ((2, 2, 1, 3), 4, ["at least 1 more is not done"]),
        ((3,), 100, []),
    ],
)
@on_small_cluster()
async def test_a_recovery_counts_older_slots_among_the_rows_that_it_reads(
    small, monkeypatch, streaks, rows, expected
):
    monkeypatch.setattr(incident_runs, "OTHERS_MAX", rows)
    receivers = await alerted(small, after=3, on=("recovered",))
    await small.job("export", **EACH)

    await fail_in_streaks(small, *streaks)

    [text] = receivers.texts(A)
    assert receivers.titles(A) == ["export works again, but 3 scheduled runs are not done"]
    assert older_slots_in(text) == expected


@on_small_cluster()
async def test_a_recovery_counts_older_slots_that_were_missed(small):
    receivers = await alerted(small, on=("recovered",))
    await small.job("export", **EACH)
    await down_until(small, 4, receivers)  # only the slots 3 and 4 are caught up
    await fail_until(small, 5)

    await fail_until(small, 6, "export")
    await fail_until(small, 7)

    assert older_slots_in(receivers.texts(A)[-1]) == ["at least 2 more are not done"]


@on_small_cluster()
async def test_a_recovery_leaves_out_older_slots_that_were_repaired(small):
    receivers = await alerted(small, on=("recovered",))
    await small.job("export", **EACH)
    await fail_in_streaks(small, 2)
    await type_twice(small, receivers.texts(A)[0])

    await fail_until(small, 4, "export")
    await fail_until(small, 5)

    assert older_slots_in(receivers.texts(A)[1]) == []


@on_small_cluster()
async def test_the_recovery_of_a_repaired_incident_points_to_older_slots(small):
    receivers = await alerted(small, after=2)
    await small.job("export", **EACH)
    await fail_in_streaks(small, 1)
    await fail_until(small, 4, "export")

    await type_twice(small, receivers.texts(A)[0])
    await fail_until(small, 5)

    text = receivers.texts(A)[-1]
    assert older_slots_in(text) == ["at least 1 scheduled run is not done"]
    assert "everbell failed list" in text
    assert "everbell failed retry" not in text


@pytest.mark.parametrize(("listed", "of_last"), [(2, [2]), (20, [1, 2])])
@on_small_cluster()
async def test_a_summary_has_one_command_for_all_events(small, monkeypatch, listed, of_last):
    monkeypatch.setattr(reader, "LISTED", listed)
    receivers = await alerted(small, quiet="07:00-08:04", on=("recovered",))
    for name in "abc":
        await small.job(name, **EACH)
    await fail_until(small, 1, "c")
    await fail_until(small, 2, *"abc")
    await fail_until(small, 4)

    [text] = receivers.texts(A)
    assert await type_twice(small, text) == {"a": [2], "b": [2], "c": of_last}
    # The incident of an unlisted event isn't read, so only the list has its older slots.
    assert "everbell failed list --include scheduled" in text


@on_small_cluster()
async def test_a_long_summary_of_failures_leaves_earlier_incidents_alone(small, monkeypatch):
    monkeypatch.setattr(reader, "LISTED", 2)
    for name in "abc":
        await small.job(name, **EACH)
    await fail_until(small, 1, "c")
    await fail_until(small, 2)
    receivers = await alerted(small, quiet="07:00-08:04", on=("failure",))
    await fail_until(small, 3, *"abc")
    await fail_until(small, 4)

    [text] = receivers.texts(A)
    assert await type_twice(small, text) == {"a": [3], "b": [3], "c": [3]}


@on_small_cluster()
async def test_a_parked_job_is_resolved_first(small):
    receivers = await alerted(small, on=("parked",))
    await small.job("export", **EACH, on_failure=OnFailure(park_after=2))
    await fail_until(small, 2, "export")

    _, rest = receivers.texts(A)[0].split("everbell job resolve export")
    await jobs.resolve(small.services, LOCAL, "export")

    assert await type_twice(small, rest) == {"export": [1, 2]}


@on_small_cluster()
async def test_work_with_input_is_sent_once(small):
    receivers = await alerted(small)
    await runs.trigger(small.services, await small.job("remind"), given=RunInput(data=1))
    await fail_until(small, 0, "remind")

    assert await type_twice(small, receivers.texts(A)[0]) == {"remind": [0]}


@on_small_cluster()
async def test_a_follower_on_failure_is_run_manually(small):
    receivers = await alerted(small, jobs=("cleanup",))
    await small.job("cleanup")
    await small.job("export", **EACH, then=(Then(job="cleanup", on="failure"),))
    await fail_until(small, 1, "export", "cleanup")

    assert "everbell job run cleanup" in receivers.texts(A)[0]


@on_small_cluster()
async def test_a_moved_run_is_retried_by_its_id_before_its_slot(small):
    receivers = await alerted(small)
    await skip(small.services, LOCAL, await small.job("export", **EACH), SkipRequest(instead=True))
    await fail_until(small, 0, "export")

    assert f"everbell run retry {small.given[0].run.id}" in receivers.texts(A)[0]


@pytest.mark.parametrize("source", ["alert", "why"])
@pytest.mark.parametrize("name", ["orders", "report"])
@pytest.mark.parametrize("wait_s", [5.0, 50.0])
@on_small_cluster()
async def test_one_command_repairs_all_slots_of_a_pipeline(small, source, name, wait_s):
    receivers = await alerted(small, jobs=(name,))
    needs = {"orders": None, "stock": None, "report": Needs(("orders", "stock"), wait_s)}
    steps = {step: await small.job(step, **EACH, needs=needs[step]) for step in needs}
    await fail_until(small, 3, "orders", "stock")

    answer = await why(small.services, steps[name])
    text = answer.hint if source == "why" else receivers.texts(A)[0]

    assert await type_twice(small, text) == {step: [1, 2, 3] for step in steps}


@on_small_cluster()
async def test_the_hint_of_a_pipeline_leaves_earlier_incidents_alone(small):
    await small.job("orders", **EACH)
    report = await small.job("report", **EACH, needs=Needs(("orders",), 5.0))
    await fail_until(small, 1, "orders")
    await fail_until(small, 2)
    await fail_until(small, 4, "orders")

    answer = await why(small.services, report)

    assert await type_twice(small, answer.hint) == {"orders": [3, 4], "report": [3, 4]}


@on_small_cluster()
async def test_the_hint_for_an_old_slot_of_a_pipeline_runs_that_slot(small):
    await small.job("orders", **LATEST)
    report = await small.job("report", **LATEST, needs=Needs(("orders",), 5.0))
    await fail_until(small, 1, "orders")
    [gave_up] = await small.rows(report)
    await fail_until(small, 2)
    small.given.clear()

    hint = (await repair_of(small.store, report, gave_up)).hint
    [run_id] = re.findall(r"run retry (\S+) --downstream", hint)
    await runs.retry_downstream(small.services, LOCAL, run_id)
    await passes(8)

    assert [work.slot_us for work in small.given] == [gave_up.key.slot_us] * 2


@on_small_cluster()
async def test_the_advice_after_a_cancellation_leaves_earlier_slots_alone(small):
    job = await small.job("export", **EACH, overlap="skip")
    await fail_until(small, 1, "export")
    small.script = {("export", "work"): [(1000, FAILED)]}
    manual = await small.start(job)
    await passes(50)
    small.script = {}
    warnings = []

    await runs.cancel(replace(small.services, warn=warnings.append), LOCAL, manual.id)
    await passes(3)

    assert await type_twice(small, warnings[0].rstrip("`")) == {"export": [2]}


@on_small_cluster()
async def test_a_long_summary_of_recoveries_that_owe_nothing_has_no_command(small, monkeypatch):
    monkeypatch.setattr(reader, "LISTED", 2)
    receivers = await alerted(small, quiet="07:00-08:04", on=("recovered",))
    for name in "abc":
        await small.job(name, **LATEST)
    await fail_until(small, 1, *"abc")
    await fail_until(small, 4)

    [text] = receivers.texts(A)
    assert "failed retry" not in text


@on_small_cluster()
async def test_why_advises_the_repair_of_all_failed_slots(small):
    job = await small.job("export", **EACH)
    await fail_until(small, 2, "export")

    answer = await why(small.services, job)

    assert await type_twice(small, "\n".join(answer.facts)) == {"export": [1, 2]}


@pytest.mark.parametrize("source", ["alert", "why", "health"])
@on_small_cluster()
async def test_the_advice_about_a_missed_slot_runs_that_slot(small, source):
    receivers = await alerted(small)
    job = await small.job("invoice", schedule="1 8 * * *", misfire=Misfire(policy="skip"))
    await down_until(small, 15, receivers)
    await passes(20)

    job = await small.store.get_job(job.id)
    [problem] = await Examiner(small.store, small.clock.now_us()).problems(job)
    answer = await why(small.services, job)
    texts = {"alert": receivers.texts(A)[0], "why": answer.hint, "health": problem.hint}

    assert await type_twice(small, texts[source]) == {"invoice": [1]}


async def advice_from(source, small, receivers, job):
    if source == "alert":
        text = receivers.texts(A)[0]
    else:
        answer = await why(small.services, job)
        text = "\n".join([*answer.facts, answer.hint])
    return re.search("everbell failed retry.*", text)[0]


@pytest.mark.parametrize("source", ["alert", "why"])
@pytest.mark.parametrize("name", ["backup", "upload"])
@pytest.mark.parametrize("outcome", [FAILED, TIMED_OUT], ids=lambda outcome: outcome.state)
@on_small_cluster()
async def test_an_imported_line_runs_again_only_if_it_surely_failed(small, source, name, outcome):
    receivers = await alerted(small)
    steps = {"upload": await small.job("upload", delivery="at_most_once")}
    steps["backup"] = await small.job("backup", **IMPORTED, then=(Then(job="upload"),))
    small.script = {(name, "work"): [(0, outcome)]}
    await passes(75)
    small.script = {}

    received = await type_twice(small, await advice_from(source, small, receivers, steps[name]))

    assert received == ({name: [1], "upload": [1]} if outcome is FAILED else {})


@on_small_cluster()
async def test_the_advice_about_a_sure_failure_repeats_no_doubtful_slot_beside_it(small):
    receivers = await alerted(small, after=2)
    await small.job("pay", **EACH, delivery="at_most_once")
    await passes(15)
    for outcome in (TIMED_OUT, FAILED, TIMED_OUT):
        small.script = {("pay", "work"): [(0, outcome)]}
        await passes(60)
    small.script = {}

    commands = re.findall("everbell failed retry.*", receivers.texts(A)[0])

    assert [await type_twice(small, command) for command in commands] == [{"pay": [2]}, {}]


@on_small_cluster()
async def test_a_summary_runs_only_the_imported_lines_that_surely_failed(small):
    receivers = await alerted(small, quiet="07:00-08:02")
    for name in ("backup", "pay"):
        await small.job(name, schedule="1 8 * * *", delivery="at_most_once")
    small.script = {("backup", "work"): [(0, FAILED)], ("pay", "work"): [(0, TIMED_OUT)]}
    await passes(135)
    small.script = {}

    commands = re.findall("everbell failed retry.*", receivers.texts(A)[0])

    assert [await type_twice(small, command) for command in commands] == [{"backup": [1]}, {}]


@pytest.mark.parametrize("source", ["alert", "why"])
@on_small_cluster()
async def test_the_advice_about_a_sure_failure_repeats_no_doubtful_job_of_its_pipeline(
    small, source
):
    receivers = await alerted(small, jobs=("backup",))
    job = await small.job("backup", **IMPORTED)
    await small.job("pay", **IMPORTED)
    await small.job("report", **LATEST, needs=Needs(("backup", "pay"), 5.0))
    small.script = {("backup", "work"): [(0, FAILED)], ("pay", "work"): [(0, TIMED_OUT)]}
    await passes(75)
    small.script = {}

    text = await advice_from(source, small, receivers, job)

    assert "--include at_most_once" not in text
    assert "pay" not in await type_twice(small, text)


@on_small_cluster()
async def test_a_summary_has_commands_in_the_order_of_their_slots(small):
    receivers = Receivers(small)
    await receivers.alert(A, on=("missed",))
    for name, minute in (("copy", 4), ("reboot", 5), ("dump", 3)):
        await small.job(name, schedule=f"{minute} * * * *", misfire=Misfire(policy="skip"))
    await down_until(small, 12, receivers)
    await passes(500)

    text = "".join(receivers.texts(A))
    assert re.findall(r"one by one .*--job (\w+)", text) == ["copy", "reboot"]
    warnings = []
    services = replace(small.services, warn=warnings.append)
    cursor = Cursor(small.clock.now_us())
    include = ("scheduled", "never_ran")
    await failed_work.retry(services, LOCAL, WorkSelection(), cursor, include=include, dry_run=True)
    assert "start together" in warnings[0]


@on_small_cluster()
async def test_a_summary_has_a_separate_command_for_failed_requests(small):
    receivers = Receivers(small)
    await receivers.alert(A, per_hour=120, on=("recovered",))
    reminders = [await small.job(name) for name in "abc"]
    for job in reminders:
        await runs.trigger(small.services, job, given=RunInput(data=1))
    await fail_until(small, 0, *"abc")
    for job in reminders:
        await small.start(job)
    await passes(70)

    assert "Retry requests  everbell failed retry\n" in receivers.texts(A)[-1]


@on_small_cluster()
async def test_a_failure_whose_start_is_unknown_is_retried_from_its_own_slot(small, monkeypatch):
    monkeypatch.setattr(incident_runs, "STREAK_MAX", 1)
    receivers = await alerted(small, after=2)
    await small.job("export", **EACH)
    await fail_until(small, 2, "export")

    [text] = receivers.texts(A)

    assert "everbell failed list --include scheduled --job export" in text
    assert await type_twice(small, text) == {"export": [2]}


@on_small_cluster()
async def test_a_needed_slot_that_was_cancelled_gets_only_its_own_command(small):
    receivers = await alerted(small, jobs=("report",))
    load = await small.job("load", **LATEST)
    await small.job("report", **LATEST, needs=Needs(jobs=("load",), wait_s=10.0))
    small.script = {("load", "work"): [(1000, FAILED)]}
    await passes(62)
    [running] = await small.rows(load)
    await runs.cancel(small.services, LOCAL, running.id)
    await passes(20)

    [text] = receivers.texts(A)

    assert "To continue" in text
    assert "failed retry" not in text


@pytest.mark.parametrize("on", ["skipped", "late"])
@on_small_cluster()
async def test_a_skipped_or_late_slot_outside_a_pipeline_has_no_repair(small, on):
    job = await small.job("a", **LATEST, overlap="skip")
    small.script = {("a", "work"): [(1000, FAILED)]}
    await passes(130)
    run = max(await small.rows(job), key=lambda row: row.key)
    event = AlertEvent(on=on, run=run.id, job_id=job.id, job="a", at_us=run.due_us, failures=0)
    report = reader.Report(event, run)

    adviser = repairs.Adviser(small.services.store, "")

    assert await adviser.with_repair(report, job, incident_runs.IncidentRuns()) == report


@on_small_cluster()
async def test_the_message_about_a_stall_says_why_and_has_no_repair(small):
    receivers = await alerted(small, on=("missed",))
    await small.start(await small.job("a", run_on="host=off"))
    await passes(601)
    await report_stalls(small.services)
    await passes(2)

    [text] = receivers.texts(A)

    assert re.search("Why +no .*host=off", text)
    assert "failed retry" not in text
