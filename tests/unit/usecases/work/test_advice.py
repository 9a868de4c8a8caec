"""What runs when a person types the advice about undone work, from an alert or from `why`.

Whole nodes run on a virtual clock that starts at 08:00 UTC. Most jobs are due every minute, and a
slot is named by its minute: slot 3 is 08:03. A job with `OWES_LATEST` owes only its latest slot,
and one with `OWES_EACH` each slot that failed or was missed. An *incident* is the failed and missed
slots since a job last worked. Quiet hours make an alert collect its events in one *summary*.

`type_twice` types the command in a text, and returns what has run, such as `{"export": [1, 2]}`.
"""

import re
from dataclasses import replace
from datetime import datetime

import msgspec
import pytest

from everbell.core.health.health import Examiner
from everbell.core.pipelines.advice import remedies_of
from everbell.domain.alerts.alerts import AlertEvent
from everbell.domain.cluster.formats import OLDEST_NODE_FORMAT
from everbell.domain.jobs.policies import Misfire, Needs, OnFailure, Then
from everbell.domain.run import Outcome
from everbell.domain.run_input import RunInput
from everbell.domain.times import US
from everbell.executors.notify import incident_runs, reader, work_advice
from everbell.usecases.alerts.health_alerts import report_health
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.explain_run import why
from everbell.usecases.runs import runs
from everbell.usecases.runs.skipping import SkipRequest, skip
from everbell.usecases.work import undone_work
from everbell.usecases.work.selection import Cursor, WorkSelection
from support.virtual.alert_receivers import A, Receivers, edit_alert
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.small_cluster import FAILED, on_small_cluster

OWES_LATEST = {"schedule": "* * * * *"}
OWES_EACH = {**OWES_LATEST, "misfire": Misfire(policy="all", window_s=100.0)}
"""After an outage, it catches up only the last 100 seconds, which have two slots."""
AT_MOST_ONCE = {**OWES_LATEST, "delivery": "at_most_once"}
TIMED_OUT = Outcome(state="timed_out")


async def add_alert(small, per_hour=3600, **options):
    """Create an alert for the webhook `A`. At the default rate, it hardly delays a message."""
    receivers = Receivers(small)
    await receivers.alert(A, per_hour=per_hour, **options)
    return receivers


async def run_through(small, slot, failing=(), timing_out=()):
    """Wait until 15 seconds after a slot. Meanwhile, all jobs succeed except those named."""
    small.script = {(name, "work"): [(0, FAILED)] for name in failing}
    small.script |= {(name, "work"): [(0, TIMED_OUT)] for name in timing_out}
    await passes((BASE_US - small.clock.now_us()) / US + slot * 60 + 15)
    small.script = {}


async def outage_through(small, receivers, slot):
    """Crash the node, and start a new one 15 seconds after a slot."""
    small.cluster.crash(small.cluster.lives[0], "test")
    await run_through(small, slot)
    receivers.connect(small.boot())


async def add_node_of_2_0(small):
    """Beside such a node, alerts report each job's missed runs, and not the outage."""
    [node] = await small.store.list_nodes()
    old = msgspec.structs.replace(node, id="old", name="old", format=OLDEST_NODE_FORMAT)
    await small.store.heartbeat(old)


def retry_commands_in(text):
    return re.findall("everbell failed retry.*", text)


async def type_command(small, text):
    """Type the one command of a text, and return its result."""
    [command] = re.findall(
        r"everbell (?:failed retry|run retry|job run|backfill) [^&`\n]*", str(text)
    )
    assert command.startswith("everbell failed retry")
    options = dict(re.findall(r"--(\w+) (\S+)", command))
    since = options.get("since")
    from_us = since and int(datetime.fromisoformat(since).timestamp()) * US
    until = options.get("until")
    to_us = until and int(datetime.fromisoformat(until).timestamp()) * US
    selection = WorkSelection(job=options.get("job"), from_us=from_us, to_us=to_us)
    include = re.findall(r"--include (\S+)", command)
    include += ["scheduled"] if "job" in options else []
    cursor = Cursor(small.clock.now_us())
    return await undone_work.retry(small.services, LOCAL, selection, cursor, include=include)


async def count_earlier_slots(small, text):
    """Type the command of a text. Return how many slots of each job it names without a retry."""
    handled = await type_command(small, text)
    return {slots.job.name: slots.count for slots in handled.earlier}


async def type_twice(small, text):
    """Return the slots that each job receives. The second time must not repeat any of them."""
    small.given.clear()
    for _ in range(2):
        await type_command(small, text)
        await passes(8)
    received = {}
    for work in small.given:
        received.setdefault(work.job_name, []).append((work.slot_us - BASE_US) // (60 * US))
    return received


# --- the incident of one job ----------------------------------------------------------------------


@pytest.mark.parametrize(
    ("name", "repaired"),
    [("export", {"export": [3, 4, 5], "mail": [3, 4, 5]}), ("mail", {"mail": [3, 4, 5]})],
)
@pytest.mark.parametrize("on", ["failure", "recovered"])
@on_small_cluster()
async def test_an_alert_repairs_its_whole_incident_and_no_earlier_one(small, on, name, repaired):
    receivers = await add_alert(small, after=2, on=(on,))
    await edit_alert(small, timezone="Asia/Tokyo")
    await small.job("mail")
    await small.job("export", **OWES_EACH, then=(Then(job="mail"),))
    await run_through(small, slot=1, failing=[name])  # too few failures for a message
    await run_through(small, slot=2)
    await run_through(small, slot=5, failing=[name])
    await run_through(small, slot=6)

    [text] = receivers.texts(A)
    assert "T17:03:00+09:00" in text  # slot 3, in the alert's time zone
    assert "never_ran" not in text
    assert await type_twice(small, text) == repaired


@pytest.mark.parametrize("last_slot", [6, 21], ids=["missed as single rows", "missed as a range"])
@pytest.mark.parametrize("on", ["missed", "failure", "recovered"])
@on_small_cluster()
async def test_an_incident_can_begin_with_missed_slots(small, on, last_slot):
    receivers = await add_alert(small, on=(on,))
    await small.job("export", **OWES_EACH)
    await run_through(small, slot=1)
    await outage_through(small, receivers, slot=last_slot - 1)
    await run_through(small, slot=last_slot, failing=["export"])
    await run_through(small, slot=last_slot + 1)

    received = await type_twice(small, receivers.texts(A)[0])

    assert received == {"export": list(range(2, last_slot + 1))}


@on_small_cluster()
async def test_the_advice_after_an_outage_runs_the_slots_that_a_catch_up_has_left_out(small):
    receivers = await add_alert(small, on=("missed",))
    await small.job("sync", **OWES_LATEST)
    await outage_through(small, receivers, slot=6)
    await passes(20)  # slot 6 is caught up, and makes up for the five before it

    [text] = receivers.texts(A)
    assert "Retry" not in text
    assert "If each slot counts" in text
    assert await type_twice(small, text) == {"sync": [1, 2, 3, 4, 5]}


@on_small_cluster()
async def test_a_failure_whose_start_is_unknown_is_retried_from_its_own_slot(small, monkeypatch):
    monkeypatch.setattr(incident_runs, "STREAK_MAX", 1)  # two failures are too many to read
    receivers = await add_alert(small, after=2)
    await small.job("export", **OWES_EACH)
    await run_through(small, slot=2, failing=["export"])

    [text] = receivers.texts(A)
    assert "everbell failed list --job export" in text
    assert await type_twice(small, text) == {"export": [2]}


@on_small_cluster()
async def test_a_parked_job_is_resolved_first(small):
    receivers = await add_alert(small, on=("parked",))
    await small.job("export", **OWES_EACH, on_failure=OnFailure(park_after=2))
    await run_through(small, slot=2, failing=["export"])

    _, text_after_resolve = receivers.texts(A)[0].split("everbell job resolve export")
    await jobs.resolve(small.services, LOCAL, "export")

    assert await type_twice(small, text_after_resolve) == {"export": [1, 2]}


@on_small_cluster()
async def test_work_with_input_is_sent_once(small):
    receivers = await add_alert(small)
    await runs.trigger(small.services, await small.job("remind"), given=RunInput(data=1))
    await run_through(small, slot=0, failing=["remind"])

    assert await type_twice(small, receivers.texts(A)[0]) == {"remind": [0]}


@on_small_cluster()
async def test_a_moved_run_is_retried_by_its_id_before_its_slot(small):
    receivers = await add_alert(small)
    job = await small.job("export", **OWES_EACH)
    await skip(small.services, LOCAL, job, SkipRequest(instead=True))  # moves slot 1 to now
    await run_through(small, slot=0, failing=["export"])

    moved_run = small.given[0].run
    assert f"everbell run retry {moved_run.id}" in receivers.texts(A)[0]


@on_small_cluster()
async def test_the_advice_after_a_cancellation_leaves_earlier_slots_alone(small):
    job = await small.job("export", **OWES_EACH, overlap="skip")
    await run_through(small, slot=1, failing=["export"])
    # Slot 2 is skipped, because a long manual run is active.
    small.script = {("export", "work"): [(1000, FAILED)]}
    manual = await small.start(job)
    await passes(50)
    small.script = {}
    warnings = []

    await runs.cancel(replace(small.services, warn=warnings.append), LOCAL, manual.id)
    await passes(3)

    assert await type_twice(small, warnings[0]) == {"export": [2]}


@on_small_cluster()
async def test_why_advises_the_repair_of_all_failed_slots(small):
    job = await small.job("export", **OWES_EACH)
    await run_through(small, slot=2, failing=["export"])

    answer = await why(small.services, job)

    assert await type_twice(small, "\n".join(map(str, answer.facts))) == {"export": [1, 2]}


@pytest.mark.parametrize("source", ["alert", "why", "health"])
@on_small_cluster()
async def test_the_advice_about_a_missed_slot_runs_that_slot(small, source):
    receivers = await add_alert(small)
    job = await small.job("invoice", schedule="1 8 * * *", misfire=Misfire(policy="skip"))
    await outage_through(small, receivers, slot=15)
    await passes(20)

    job = await small.store.get_job(job.id)
    [problem] = await Examiner(small.store, small.clock.now_us()).problems(job)
    answer = await why(small.services, job)
    texts = {"alert": receivers.texts(A)[0], "why": answer.hint, "health": problem.hint}

    assert await type_twice(small, texts[source]) == {"invoice": [1]}


@pytest.mark.parametrize("on", ["skipped", "late"])
@on_small_cluster()
async def test_a_skipped_or_late_slot_outside_a_pipeline_has_no_repair(small, on):
    job = await small.job("a", **OWES_LATEST, overlap="skip")
    small.script = {("a", "work"): [(1000, FAILED)]}
    await passes(130)  # slot 1 is still running, so slot 2 is skipped
    run = max(await small.rows(job), key=lambda row: row.key)
    event = AlertEvent(on=on, run=run.id, job_id=job.id, job="a", at_us=run.due_us, failures=0)
    report = reader.Report(event, run)

    adviser = work_advice.Adviser(small.services.store, "")
    advised = await adviser.with_repair(report, job, incident_runs.IncidentRuns())

    assert advised == report


@on_small_cluster()
async def test_the_message_about_a_stall_says_why_and_has_no_repair(small):
    receivers = await add_alert(small, on=("missed",))
    await small.start(await small.job("a", run_on="host=off"))
    await passes(601)  # a run that has waited for 600 seconds is a stall

    await report_health(small.services)
    await passes(2)

    [text] = receivers.texts(A)
    assert re.search("Why +no .*host=off", text)
    assert "failed retry" not in text


# --- what a recovery counts -----------------------------------------------------------------------


async def export_fails_in(small, slots):
    """Let `export` fail in these slots, and succeed in the others, up to the one after the last."""
    for slot in range(1, max(slots) + 2):
        await run_through(small, slot, failing=["export"] if slot in slots else [])


def older_slots_in(text):
    """Return what a recovery says about undone slots from before its incident."""
    return re.findall(r"Before that:? +(.*)", text)


@pytest.mark.parametrize("streak_max", [2000, 1], ids=["short", "too long to read"])
@on_small_cluster()
async def test_a_recovery_counts_what_its_command_runs(small, monkeypatch, streak_max):
    for module in (work_advice, incident_runs):
        monkeypatch.setattr(module, "STREAK_MAX", streak_max)  # failures in a row that are read
    receivers = await add_alert(small, on=("recovered",))
    await small.job("export", **OWES_EACH)

    await export_fails_in(small, slots=[1, 2, 3, 5, 6])

    assert receivers.titles(A)[-1] == "export works again, but 2 scheduled runs are not done"
    assert await type_twice(small, receivers.texts(A)[-1]) == {"export": [5, 6]}


async def recovery_from_three_failures(small, failed_slots):
    """Return the only message. It is about the last three slots; shorter incidents get none."""
    receivers = await add_alert(small, after=3, on=("recovered",))
    await small.job("export", **OWES_EACH)
    await export_fails_in(small, failed_slots)
    assert receivers.titles(A) == ["export works again, but 3 scheduled runs are not done"]
    [text] = receivers.texts(A)
    return text


@on_small_cluster()
async def test_a_recovery_counts_the_slots_of_older_incidents(small):
    older = [1, 2, 4, 5, 7]

    text = await recovery_from_three_failures(small, failed_slots=[*older, 9, 10, 11])

    assert older_slots_in(text) == ["at least 5 more are not done"]


@on_small_cluster()
async def test_a_recovery_counts_older_slots_only_among_the_rows_that_it_reads(small, monkeypatch):
    # It reads as many rows as its three failures, and four more: the slots 6 to 12.
    monkeypatch.setattr(incident_runs, "OTHERS_MAX", 4)
    older = [1, 2, 4, 5, 7]

    text = await recovery_from_three_failures(small, failed_slots=[*older, 9, 10, 11])

    assert older_slots_in(text) == ["at least 1 more is not done"]


@on_small_cluster()
async def test_the_recovery_of_a_first_incident_names_no_older_slots(small):
    text = await recovery_from_three_failures(small, failed_slots=[1, 2, 3])

    assert older_slots_in(text) == []


@on_small_cluster()
async def test_a_recovery_counts_older_slots_that_were_missed(small):
    receivers = await add_alert(small, on=("recovered",))
    await small.job("export", **OWES_EACH)
    await outage_through(small, receivers, slot=4)  # only the slots 3 and 4 are caught up
    await run_through(small, slot=5)

    await run_through(small, slot=6, failing=["export"])
    await run_through(small, slot=7)

    assert older_slots_in(receivers.texts(A)[-1]) == ["at least 2 more are not done"]


@on_small_cluster()
async def test_a_recovery_leaves_out_older_slots_that_were_repaired(small):
    receivers = await add_alert(small, on=("recovered",))
    await small.job("export", **OWES_EACH)
    await export_fails_in(small, slots=[1, 2])
    await type_twice(small, receivers.texts(A)[0])

    await run_through(small, slot=4, failing=["export"])
    await run_through(small, slot=5)

    second_recovery = receivers.texts(A)[1]
    assert older_slots_in(second_recovery) == []


@on_small_cluster()
async def test_the_recovery_of_a_repaired_incident_points_to_older_slots(small):
    receivers = await add_alert(small, after=2)
    await small.job("export", **OWES_EACH)
    await export_fails_in(small, slots=[1])  # too few failures for a message
    await run_through(small, slot=4, failing=["export"])

    await type_twice(small, receivers.texts(A)[0])  # repairs the slots 3 and 4
    await run_through(small, slot=5)

    recovery = receivers.texts(A)[-1]
    assert older_slots_in(recovery) == ["at least 1 scheduled run is not done"]
    assert "everbell failed list" in recovery
    assert "everbell failed retry" not in recovery


# --- summaries ------------------------------------------------------------------------------------


@pytest.fixture
def summaries_list_two_events(monkeypatch):
    """A summary only counts further events, and doesn't read their incidents."""
    monkeypatch.setattr(reader, "LISTED", 2)


async def summary_of_three_recoveries(small):
    """`c` fails in slot 1, and `a`, `b` and `c` in slot 2. All recover in slot 3."""
    receivers = await add_alert(small, quiet="07:00-08:04", on=("recovered",))
    for name in "abc":
        await small.job(name, **OWES_EACH)
    await run_through(small, slot=1, failing=["c"])
    await run_through(small, slot=2, failing=["a", "b", "c"])
    await run_through(small, slot=4)
    [summary] = receivers.texts(A)
    return summary


@on_small_cluster()
async def test_a_summary_has_one_command_for_all_events(small):
    summary = await summary_of_three_recoveries(small)

    assert await type_twice(small, summary) == {"a": [2], "b": [2], "c": [1, 2]}
    assert "everbell failed list" in summary


@on_small_cluster()
async def test_a_long_summary_leaves_older_slots_of_an_unlisted_job_to_the_list_command(
    small, summaries_list_two_events
):
    summary = await summary_of_three_recoveries(small)

    # The command begins with the incidents of `a` and `b`, so it doesn't reach slot 1 of `c`.
    assert await type_twice(small, summary) == {"a": [2], "b": [2], "c": [2]}
    assert "everbell failed list" in summary


@on_small_cluster()
async def test_a_long_summary_of_failures_leaves_earlier_incidents_alone(
    small, summaries_list_two_events
):
    for name in "abc":
        await small.job(name, **OWES_EACH)
    await run_through(small, slot=1, failing=["c"])
    await run_through(small, slot=2)
    receivers = await add_alert(small, quiet="07:00-08:04", on=("failure",))
    await run_through(small, slot=3, failing=["a", "b", "c"])
    await run_through(small, slot=4)

    [summary] = receivers.texts(A)
    assert await type_twice(small, summary) == {"a": [3], "b": [3], "c": [3]}


@on_small_cluster()
async def test_a_long_summary_of_recoveries_that_owe_nothing_has_no_command(
    small, summaries_list_two_events
):
    receivers = await add_alert(small, quiet="07:00-08:04", on=("recovered",))
    for name in "abc":
        await small.job(name, **OWES_LATEST)
    await run_through(small, slot=1, failing=["a", "b", "c"])
    await run_through(small, slot=4)

    [summary] = receivers.texts(A)
    assert "failed retry" not in summary


@on_small_cluster()
async def test_a_summary_names_the_missed_slots_of_all_jobs_that_caught_up(small):
    receivers = await add_alert(small, per_hour=30, on=("missed", "recovered"))
    for name in ("sync", "export", "mail"):
        await small.job(name, schedule="*/10 * * * *")
    await add_node_of_2_0(small)
    await outage_through(small, receivers, slot=31)  # 10 and 20 are missed, and 30 is caught up
    await passes(400)  # at this rate, the summary follows after six minutes

    summary = receivers.texts(A)[-1]
    assert await count_earlier_slots(small, summary) == {"sync": 2, "export": 2, "mail": 2}


async def miss_dump_copy_and_reboot(small):
    """Let three commands miss their slots 3, 4 and 5, and wait for the alert's summary."""
    receivers = await add_alert(small, per_hour=30, on=("missed",))
    for name, minute in (("copy", 4), ("reboot", 5), ("dump", 3)):
        await small.job(name, schedule=f"{minute} * * * *", misfire=Misfire(policy="skip"))
    await add_node_of_2_0(small)
    await outage_through(small, receivers, slot=12)
    await passes(500)
    return receivers


@on_small_cluster()
async def test_a_summary_has_one_retry_for_commands_with_different_schedules(small):
    receivers = await miss_dump_copy_and_reboot(small)

    # The first event, that of `dump`, is sent at once. So the summary has only the other two.
    summary = receivers.texts(A)[-1]
    assert "copy" in summary
    assert "reboot" in summary
    [retry] = re.findall("everbell failed retry.*", summary)
    assert "--job" not in retry


@on_small_cluster()
async def test_a_summary_has_a_separate_command_for_failed_requests(small):
    receivers = await add_alert(small, per_hour=120, on=("recovered",))
    reminders = [await small.job(name) for name in "abc"]
    for job in reminders:
        await runs.trigger(small.services, job, given=RunInput(data=1))
    await run_through(small, slot=0, failing=["a", "b", "c"])

    for job in reminders:
        await small.start(job)
    await passes(70)  # at this rate, the summary follows after a minute

    summary = receivers.texts(A)[-1]
    assert "Retry requests  everbell failed retry\n" in summary


# --- pipelines ------------------------------------------------------------------------------------


@on_small_cluster()
async def test_a_follower_on_failure_is_run_manually(small):
    receivers = await add_alert(small, jobs=("cleanup",))
    await small.job("cleanup")
    await small.job("export", **OWES_EACH, then=(Then(job="cleanup", on="failure"),))
    await run_through(small, slot=1, failing=["export", "cleanup"])

    assert "everbell job run cleanup" in receivers.texts(A)[0]


@pytest.mark.parametrize("source", ["alert", "why"])
@pytest.mark.parametrize("name", ["orders", "report"])
@pytest.mark.parametrize("wait_s", [5.0, 50.0], ids=["report gave up", "report still waits"])
@on_small_cluster()
async def test_one_command_repairs_all_slots_of_a_pipeline(small, source, name, wait_s):
    receivers = await add_alert(small, jobs=(name,))
    needs = {"orders": None, "stock": None, "report": Needs(("orders", "stock"), wait_s)}
    steps = {step: await small.job(step, **OWES_EACH, needs=needs[step]) for step in needs}
    await run_through(small, slot=3, failing=["orders", "stock"])

    answer = await why(small.services, steps[name])
    texts = {"alert": receivers.texts(A)[0], "why": answer.hint}
    received = await type_twice(small, texts[source])

    assert received == {"orders": [1, 2, 3], "stock": [1, 2, 3], "report": [1, 2, 3]}


@on_small_cluster()
async def test_the_hint_of_a_pipeline_leaves_earlier_incidents_alone(small):
    await small.job("orders", **OWES_EACH)
    report = await small.job("report", **OWES_EACH, needs=Needs(("orders",), wait_s=5.0))
    await run_through(small, slot=1, failing=["orders"])
    await run_through(small, slot=2)
    await run_through(small, slot=4, failing=["orders"])

    answer = await why(small.services, report)

    assert await type_twice(small, answer.hint) == {"orders": [3, 4], "report": [3, 4]}


@on_small_cluster()
async def test_the_hint_for_an_old_slot_of_a_pipeline_runs_that_slot_of_both_jobs(small):
    await small.job("orders", **OWES_LATEST)
    report = await small.job("report", **OWES_LATEST, needs=Needs(("orders",), wait_s=5.0))
    await run_through(small, slot=1, failing=["orders"])
    [gave_up] = await small.rows(report)
    await run_through(small, slot=2)
    small.given.clear()

    repair = await remedies_of(small.store, report, gave_up)
    [run_id] = re.findall(r"run retry (\S+) --downstream", str(repair.hint))
    await runs.retry_downstream(small.services, LOCAL, run_id)
    await passes(8)

    slots_us = [work.slot_us for work in small.given]
    assert slots_us == [gave_up.key.slot_us] * 2


@on_small_cluster()
async def test_a_needed_slot_that_was_cancelled_gets_only_its_own_command(small):
    receivers = await add_alert(small, jobs=("report",))
    load = await small.job("load", **OWES_LATEST)
    await small.job("report", **OWES_LATEST, needs=Needs(jobs=("load",), wait_s=10.0))
    small.script = {("load", "work"): [(1000, FAILED)]}
    await passes(62)
    [running] = await small.rows(load)

    await runs.cancel(small.services, LOCAL, running.id)
    await passes(20)  # `report` gives up

    [text] = receivers.texts(A)
    assert "To continue" in text
    assert "failed retry" not in text


# --- jobs that run at most once: a run that timed out is doubtful, as it may have done its work ---


async def advice_from(source, small, receivers, job):
    """Return the first retry command in the alert's first message, or in the answer of `why`."""
    if source == "alert":
        text = receivers.texts(A)[0]
    else:
        answer = await why(small.services, job)
        text = "\n".join(map(str, [*answer.facts, answer.hint]))
    return retry_commands_in(text)[0]


async def backup_then_upload(small):
    upload = await small.job("upload", delivery="at_most_once")
    backup = await small.job("backup", **AT_MOST_ONCE, then=(Then(job="upload"),))
    return {"backup": backup, "upload": upload}


@pytest.mark.parametrize("source", ["alert", "why"])
@pytest.mark.parametrize(
    ("name", "repaired"), [("backup", {"backup": [1], "upload": [1]}), ("upload", {"upload": [1]})]
)
@on_small_cluster()
async def test_the_advice_repeats_a_slot_that_surely_failed(small, source, name, repaired):
    receivers = await add_alert(small)
    steps = await backup_then_upload(small)
    await run_through(small, slot=1, failing=[name])

    command = await advice_from(source, small, receivers, steps[name])

    assert await type_twice(small, command) == repaired


@pytest.mark.parametrize("source", ["alert", "why"])
@pytest.mark.parametrize("name", ["backup", "upload"])
@on_small_cluster()
async def test_the_advice_does_not_repeat_a_doubtful_slot(small, source, name):
    receivers = await add_alert(small)
    steps = await backup_then_upload(small)
    await run_through(small, slot=1, timing_out=[name])

    command = await advice_from(source, small, receivers, steps[name])

    assert await type_twice(small, command) == {}


@on_small_cluster()
async def test_the_advice_about_a_sure_failure_repeats_no_doubtful_slot_beside_it(small):
    receivers = await add_alert(small, after=2)
    await small.job("pay", **OWES_EACH, delivery="at_most_once")
    await run_through(small, slot=1, timing_out=["pay"])
    await run_through(small, slot=2, failing=["pay"])
    await run_through(small, slot=3, timing_out=["pay"])

    for_sure_failure, usual_command = retry_commands_in(receivers.texts(A)[0])

    assert await type_twice(small, for_sure_failure) == {"pay": [2]}
    assert await type_twice(small, usual_command) == {}


@on_small_cluster()
async def test_a_summary_repeats_only_the_job_that_surely_failed(small):
    receivers = await add_alert(small, quiet="07:00-08:02")
    for name in ("backup", "pay"):
        await small.job(name, schedule="1 8 * * *", delivery="at_most_once")
    await run_through(small, slot=2, failing=["backup"], timing_out=["pay"])

    for_sure_failure, usual_command = retry_commands_in(receivers.texts(A)[0])

    assert await type_twice(small, for_sure_failure) == {"backup": [1]}
    assert await type_twice(small, usual_command) == {}


@pytest.mark.parametrize("source", ["alert", "why"])
@on_small_cluster()
async def test_the_advice_about_a_sure_failure_repeats_no_doubtful_job_of_its_pipeline(
    small, source
):
    receivers = await add_alert(small, jobs=("backup",))
    job = await small.job("backup", **AT_MOST_ONCE)
    await small.job("pay", **AT_MOST_ONCE)
    await small.job("report", **OWES_LATEST, needs=Needs(("backup", "pay"), wait_s=5.0))
    await run_through(small, slot=1, failing=["backup"], timing_out=["pay"])

    command = await advice_from(source, small, receivers, job)

    assert "--include at_most_once" not in command
    assert "pay" not in await type_twice(small, command)
