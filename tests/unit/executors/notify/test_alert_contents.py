"""What a message says: after edits of its alert, when it is retried, and in a chain."""

from __future__ import annotations

import asyncio
import re
from functools import partial

import pytest
from msgspec.structs import replace

from everbell.bootstrap.watches.side_tasks import SideTasks
from everbell.domain.alerts.alerts import REST
from everbell.domain.errors import ValidationError
from everbell.domain.job import CommandAction, Definition, Needs, NotifyAction, OnFailure, Then
from everbell.domain.run import Outcome
from everbell.shapes.job import Draft
from everbell.usecases.alerts import alerts, deliveries
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import runs
from support.virtual.alert_receivers import MAIL, A, B, Receivers, edit_alert, prints
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

# The clock of a story begins at 08:00 UTC.


@pytest.mark.parametrize(
    "edit",
    [
        {"quiet": "07:00-08:03"},
        {"quiet": "08:00-09:03", "timezone": "Etc/GMT-1"},
        {"quiet": "07:00-08:03", "per_hour": 2},
    ],
)
@on_small_cluster()
async def test_a_failure_is_reported_if_quiet_hours_are_extended_after_their_summary(small, edit):
    receivers = Receivers(small)
    await receivers.alert(A, quiet="07:00-08:01")
    await receivers.run(await small.job("a"), FAILED, 70)
    await edit_alert(small, **edit)
    for name in "bc":
        await receivers.run(await small.job(name), FAILED, 30)
    assert receivers.titles(A) == ["a failed"]
    await passes(60)
    assert receivers.titles(A) == ["a failed", "2 jobs failed"]


@pytest.mark.parametrize(
    ("quiet", "within_s"), [("07:00-08:05", 310), ("07:00-08:01", 70), ("", 5)]
)
@on_small_cluster()
async def test_a_failure_after_an_edit_follows_the_new_quiet_hours_and_none_is_lost(
    small, quiet, within_s
):
    receivers = Receivers(small)
    await receivers.alert(A, quiet="07:00-08:03")
    await receivers.run(await small.job("a"), FAILED)
    await edit_alert(small, quiet=quiet)
    await receivers.run(await small.job("b"), FAILED, within_s)
    assert "b failed" in receivers.titles(A)
    await passes(200)
    assert sorted(receivers.titles(A)) == ["a failed", "b failed"]


@on_small_cluster()
async def test_a_cancelled_summary_takes_no_later_event(small):
    receivers = Receivers(small)
    alert = await receivers.alert(A, quiet="07:00-08:01")
    await receivers.run(await small.job("a"), FAILED)
    [summary] = await small.rows(alert)
    await runs.cancel(small.services, LOCAL, summary.id)
    await receivers.run(await small.job("b"), FAILED, 70)
    assert receivers.titles(A) == ["b failed"]


@on_small_cluster()
async def test_works_again_does_not_overtake_a_failure_that_removed_quiet_hours_have_held_back(
    small,
):
    receivers = Receivers(small)
    await receivers.alert(A, quiet="07:00-08:10")
    job = await small.job("a")
    await receivers.run(job, FAILED)
    await edit_alert(small, quiet="")
    await passes(10)
    await receivers.run(job, DONE, 620)
    assert receivers.titles(A) == ["a failed", "a works again"]


@on_small_cluster()
async def test_a_retry_by_hand_sends_the_events_of_its_message(small):
    receivers = Receivers(small)
    alert = await receivers.alert(A, per_hour=360)
    receivers.refusing.add(A)
    for name in ("s0", "s1", "s2"):
        await receivers.run(await small.job(name), FAILED)
    await passes(30)
    first, summary = await small.rows(alert)
    assert summary.key.trigger_id == REST
    retry = await runs.retry(small.services, LOCAL, summary.id)
    await passes(5)
    receivers.refusing.clear()

    # The last one has arrived by then, so its retry means to send it again.
    for retried, names in ((retry, "s1 s2"), (first, "s0"), (summary, "s1 s2")):
        receivers.events.clear()
        await runs.retry(small.services, LOCAL, retried.id)
        await passes(5)
        assert receivers.events == [(name, "failure") for name in names.split()]
    shown = await deliveries.reported(small.services, LOCAL, await small.rows(alert))
    counts = sorted(len(events) for events in shown.values())
    assert counts == [1, 1, 2, 2, 2, 2]


@pytest.mark.parametrize(
    ("outcome", "text", "title"),
    [
        (DONE, "backup is done", "backup is done"),
        (DONE, None, "backup succeeded"),
        (Outcome(state="cancelled"), None, "backup was cancelled"),
        (FAILED, None, "backup failed: disk full"),
        (FAILED, "call Ann", "backup failed: disk full"),
    ],
)
@on_small_cluster()
async def test_a_follower_sends_its_own_text_and_reports_only_a_failure(
    small, outcome, text, title
):
    receivers = Receivers(small)
    action = NotifyAction(to=(B,), jobs=("another",))
    draft = Draft(definition=Definition(name="say", action=action, data=text))
    [follower] = await jobs.create(small.services, LOCAL, [draft])
    prints(small, "disk full\n", outcome)
    await small.start(await small.job("backup", then=(Then(job="say", on="always"),)))
    [run] = await small.ended(follower)
    await runs.retry(small.services, LOCAL, run.id)
    await passes(5)
    assert receivers.titles(B) == [title] * 2
    assert all((text or "") in sent for sent in receivers.texts(B))
    assert receivers.events == [("backup", "failure")] * 2 * (outcome is FAILED)


@on_small_cluster()
async def test_a_follower_says_works_again_only_after_a_failure(small):
    receivers = Receivers(small)
    action = NotifyAction(to=(B,), jobs=("another",))
    await jobs.create(small.services, LOCAL, [Draft(definition=Definition("say", action))])
    backup = await small.job("backup", then=(Then(job="say", on="always"),))
    for outcome in (FAILED, DONE, DONE):
        await receivers.run(backup, outcome)
    await passes(5)
    assert receivers.titles(B) == ["backup failed", "backup works again", "backup succeeded"]


@on_small_cluster()
async def test_failing_since_ignores_the_failures_after_its_event(small):
    receivers = Receivers(small)
    await receivers.alert(A, after=2, quiet="07:00-08:02")
    job = await small.job("a")
    for _ in range(6):
        await receivers.run(job, FAILED, 10)
    await passes(70)
    [text] = receivers.texts(A)
    assert re.search(r"Time +\S+ 08:00:10", text)
    assert re.search(r"Failing since +\S+ 08:00:00", text)


@on_small_cluster()
async def test_a_recovery_that_is_sent_late_names_its_own_failures(small):
    receivers = Receivers(small)
    await receivers.alert(A, on=("recovered",), quiet="07:00-08:02")
    job = await small.job("a")
    for outcome in (FAILED, FAILED, DONE, FAILED, FAILED):
        await receivers.run(job, outcome, 10)
    await passes(80)
    [text] = receivers.texts(A)
    assert re.search(r"Failed since +\S+ 08:00:00", text)


@on_small_cluster()
async def test_the_output_of_a_run_that_recovers_is_reported_once(small):
    receivers = Receivers(small)
    await receivers.alert(A, MAIL, on=("failure", "recovered", "output"), per_hour=360)
    job = await small.job("a")
    await receivers.run(job, FAILED, 30)
    prints(small, "42 files\n", DONE)
    await small.start(job)
    await passes(30)
    assert receivers.events == [("a", "failure"), ("a", "recovered"), ("a", "output")]
    for address in (A, MAIL):
        assert "".join(receivers.texts(address)).count("42 files") == 1


@on_small_cluster()
async def test_an_unexpected_error_in_one_periodic_check_stops_no_other(small, monkeypatch, caplog):
    async def broken(_):
        raise KeyError

    monkeypatch.setattr(alerts, "report_runs", broken)

    receivers = Receivers(small)
    await receivers.alert(A)
    receivers.refusing.add(A)
    await receivers.run(await small.job("a"), FAILED)
    step = partial(SideTasks(small.services.clock).step, "alerts")
    checks = alerts.watch(small.services, lambda: True, None, boundary=step)
    watch = asyncio.create_task(checks)
    await edit_alert(small, to=(B,))
    await passes(130)
    watch.cancel()
    assert receivers.titles(B) == ["a failed"]

    assert "can't check the runs for alerts" in caplog.text


@on_small_cluster()
async def test_a_follower_counts_failures_in_the_order_in_which_the_runs_ended(small):
    receivers = Receivers(small)
    follower = Definition(name="say", action=NotifyAction(to=(A,), jobs=("other",)))
    await jobs.create(small.services, LOCAL, [Draft(definition=follower)])
    job = await small.job("a", then=(Then(job="say", on="always"),))
    await receivers.run(job, FAILED)
    await receivers.run(job, DONE)
    # The retry has the slot of the first run, but ends after the second.
    await runs.retry(small.services, LOCAL, (await small.rows(job))[0].id)
    await passes(2)
    assert receivers.titles(A) == ["a failed", "a works again", "a succeeded"]


@on_small_cluster()
async def test_the_title_has_a_cause_that_is_also_the_error_of_the_run(small):
    receivers = Receivers(small)
    await receivers.alert(A)
    error = "ValueError: no such customer"
    prints(small, f"{error}\n", Outcome(state="failed", error=error, retryable=False))
    await small.start(await small.job("a"))
    await passes(1)
    assert receivers.titles(A) == [f"a failed: {error}"]


@on_small_cluster()
async def test_a_job_is_parked_after_one_failure(small):
    receivers = Receivers(small)
    await receivers.alert(A)
    await receivers.run(await small.job("a", on_failure=OnFailure(park_after=1)), FAILED)
    assert receivers.titles(A) == ["a was parked after 1 failure"]


@on_small_cluster()
async def test_a_summary_has_the_output_after_the_recovery_and_not_the_first_event(small):
    receivers = Receivers(small)
    alert = await receivers.alert(A, on=("failure", "recovered", "output"), per_hour=720)
    job = await small.job("a")
    await receivers.run(job, FAILED)
    prints(small, "3 files", DONE)
    await small.start(job)
    await passes(15)
    assert [on for _, on in receivers.events] == ["failure", "recovered", "output"]
    _, summary = await small.rows(alert)
    shown = await deliveries.reported(small.services, LOCAL, [summary])
    assert {event.on for event in shown[summary.key]} == {"recovered", "output"}


@on_small_cluster()
async def test_the_title_of_an_own_text_is_its_first_line_that_is_not_empty(small):
    receivers = Receivers(small)
    definition = Definition(name="rent", action=NotifyAction(to=(A,)), data="\nPay rent\nnow")
    [job] = await jobs.create(small.services, LOCAL, [Draft(definition=definition)])
    await small.start(job)
    await passes(1)
    assert receivers.titles(A) == ["Pay rent"]


@on_small_cluster()
async def test_a_run_that_has_waited_for_another_job_can_still_become_late(small):
    receivers = Receivers(small)
    await receivers.alert(A)
    small.script["a", "work"] = [(320, DONE)]
    small.script["busy", "work"] = [(1000, DONE)]
    await small.start(await small.job("busy", limits=("db",)))
    await small.job("a", schedule="1 8 * * *")
    await small.job("b", schedule="1 8 * * *", needs=Needs(jobs=("a",)), limits=("db",))
    for wait_s, titles in ((370, []), (330, ["b is late"])):
        await passes(wait_s)
        await alerts.report_runs(small.services)
        await passes(2)
        assert receivers.titles(A) == titles


@on_small_cluster()
async def test_quiet_hours_of_a_whole_day_are_refused_unless_they_are_stored(small):
    receivers = Receivers(small)
    with pytest.raises(ValidationError):
        await receivers.alert(A, quiet="7:00-07:00")
    alert = await receivers.alert(A, quiet="7:00-07:01")
    with pytest.raises(ValidationError):
        await edit_alert(small, quiet="07:00-7:00")
    definition = replace(alert.definition, action=NotifyAction(to=(A,), quiet="7:00-07:00"))
    stored = replace(alert, definition=definition)
    await small.store.change_job(stored, alert.version, small.clock.now_us())
    await edit_alert(small, to=(B,))
    await receivers.run(await small.job("a"), FAILED)
    [summary] = await small.rows(alert)
    assert summary.state == "queued"


@on_small_cluster()
async def test_a_silent_failure_names_its_log_file_and_an_interrupted_attempt(small):
    receivers = Receivers(small)
    await receivers.alert(A)
    action = CommandAction(argv=("sh", "-c", "rsync -a /a /b >> /var/log/sync.log 2>&1"))
    draft = Draft(definition=Definition(name="sync", action=action))
    [job] = await jobs.create(small.services, LOCAL, [draft])
    small.script["sync", "work"] = [(100, FAILED), (0, FAILED)]
    await small.start(job)
    await passes(3)

    small.cluster.crash(small.cluster.lives[0], "test")
    receivers.connect(small.boot())
    await passes(30)

    [text] = receivers.texts(A)
    assert "redirects output to /var/log/sync.log" in text
    assert "was interrupted when its node died" in text
