"""What a message says: after edits of its alert, when it is retried, and in a chain.

Time is virtual, and starts at 08:00 UTC. `A`, `B` and `MAIL` are addresses. `receivers.run` runs a
job manually with an outcome, and then waits `wait_s` (by default 1). Each message is a run of the
alert. An alert reports the first event of a period at once, and the others in a *summary* at its
end. A period is 20 s with `per_hour=360`, and 10 s with 720. Quiet hours have only a summary.
"""

import asyncio
import re
from functools import partial

import pytest
from msgspec.structs import replace

from everbell.bootstrap.watches.side_tasks import SideTasks
from everbell.domain.errors import ValidationError
from everbell.domain.jobs.actions import CommandAction, NotifyAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Needs, OnFailure, Then
from everbell.domain.run import Outcome
from everbell.domain.runs.keys import is_summary
from everbell.shapes.job_draft import Draft
from everbell.usecases.alerts import alerts, deliveries
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import runs
from support.virtual.alert_receivers import MAIL, A, B, Receivers, edit_alert, prints
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster


async def create_job(small, **fields):
    [job] = await jobs.create(small.services, LOCAL, [Draft(definition=Definition(**fields))])
    return job


# --- quiet hours ---------------------------------------------------------------------------------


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
    await receivers.run(await small.job("a"), FAILED, wait_s=70)

    await edit_alert(small, **edit)  # each edit makes the quiet hours end at 08:03 UTC
    for name in ("b", "c"):
        await receivers.run(await small.job(name), FAILED, wait_s=30)
    assert receivers.titles(A) == ["a failed"]

    await passes(60)  # until 08:03:10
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
    await receivers.run(await small.job("b"), FAILED, wait_s=within_s)
    assert "b failed" in receivers.titles(A)

    await passes(200)  # past the old end, 08:03
    assert sorted(receivers.titles(A)) == ["a failed", "b failed"]


@on_small_cluster()
async def test_a_cancelled_summary_takes_no_later_event(small):
    receivers = Receivers(small)
    alert = await receivers.alert(A, quiet="07:00-08:01")
    await receivers.run(await small.job("a"), FAILED)
    [summary] = await small.rows(alert)

    await runs.cancel(small.services, LOCAL, summary.id)
    await receivers.run(await small.job("b"), FAILED, wait_s=70)

    assert receivers.titles(A) == ["b failed"]


@on_small_cluster()
async def test_a_recovery_does_not_overtake_its_failure_after_quiet_hours_are_removed(small):
    receivers = Receivers(small)
    await receivers.alert(A, quiet="07:00-08:10")
    job = await small.job("a")
    await receivers.run(job, FAILED)

    await edit_alert(small, quiet="")
    await passes(10)
    await receivers.run(job, DONE, wait_s=620)  # past the old end, 08:10

    assert receivers.titles(A) == ["a failed", "a works again"]


@on_small_cluster()
async def test_quiet_hours_of_a_whole_day_are_refused_for_a_new_alert(small):
    with pytest.raises(ValidationError):
        await Receivers(small).alert(A, quiet="7:00-07:00")


@on_small_cluster()
async def test_quiet_hours_of_a_whole_day_are_refused_in_an_edit(small):
    await Receivers(small).alert(A, quiet="7:00-07:01")

    with pytest.raises(ValidationError):
        await edit_alert(small, quiet="07:00-7:00")


@on_small_cluster()
async def test_stored_quiet_hours_of_a_whole_day_allow_other_edits_and_still_apply(small):
    receivers = Receivers(small)
    alert = await receivers.alert(A, quiet="7:00-07:01")
    whole_day = replace(alert.definition, action=NotifyAction(to=(A,), quiet="7:00-07:00"))
    unvalidated = replace(alert, definition=whole_day)
    await small.store.change_job(unvalidated, alert.version, small.clock.now_us())

    await edit_alert(small, to=(B,))
    await receivers.run(await small.job("a"), FAILED)

    [summary] = await small.rows(alert)
    assert summary.state == "queued"


# --- retries and followers -----------------------------------------------------------------------


async def retry_message(small, receivers, message):
    """Retry it manually, and return the new run. `receivers.events` has only what that sent."""
    receivers.events.clear()
    retry = await runs.retry(small.services, LOCAL, message.id, repeat=True)
    await passes(5)
    return retry


@on_small_cluster()
async def test_a_manual_retry_sends_and_shows_the_events_of_its_message(small):
    # The address refuses the first message (s0), the summary (s1 and s2), and a retry of that.
    receivers = Receivers(small)
    alert = await receivers.alert(A, per_hour=360)
    receivers.refusing.add(A)
    for name in ("s0", "s1", "s2"):
        await receivers.run(await small.job(name), FAILED)
    await passes(30)
    first, summary = await small.rows(alert)
    assert is_summary(summary.key)
    refused_retry = await retry_message(small, receivers, summary)
    receivers.refusing.clear()

    retry_of_retry = await retry_message(small, receivers, refused_retry)
    assert receivers.events == [("s1", "failure"), ("s2", "failure")]

    retry_of_first = await retry_message(small, receivers, first)
    assert receivers.events == [("s0", "failure")]

    # The summary has arrived by now, so a retry means to send it again.
    sent_again = await retry_message(small, receivers, summary)
    assert receivers.events == [("s1", "failure"), ("s2", "failure")]

    shown = await deliveries.reported(small.services, LOCAL, await small.rows(alert))
    event_counts = {key: len(events) for key, events in shown.items()}
    assert event_counts == {
        first.key: 1,
        retry_of_first.key: 1,
        summary.key: 2,
        refused_retry.key: 2,
        retry_of_retry.key: 2,
        sent_again.key: 2,
    }


async def add_follower(small, *, to, text=None):
    """Create `say`. As an alert it watches no existing job, so it only sends as a follower."""
    action = NotifyAction(to=(to,), jobs=("another",))
    return await create_job(small, name="say", action=action, data=text)


async def follow_backup_and_retry(small, outcome, text=None):
    """Let a follower send a message after `backup`, and again in a retry. Return the receivers."""
    receivers = Receivers(small)
    follower = await add_follower(small, to=B, text=text)
    prints(small, "disk full\n", outcome)
    await small.start(await small.job("backup", then=(Then(job="say", on="always"),)))
    [message] = await small.ended(follower)
    await runs.retry(small.services, LOCAL, message.id, repeat=True)
    await passes(5)
    return receivers


@pytest.mark.parametrize(
    ("outcome", "title", "events"),
    [
        (DONE, "backup succeeded", []),
        (Outcome(state="cancelled"), "backup was cancelled", []),
        (FAILED, "backup failed: disk full", [("backup", "failure")]),
    ],
)
@on_small_cluster()
async def test_a_follower_names_the_result_and_reports_only_a_failure_as_an_event(
    small, outcome, title, events
):
    receivers = await follow_backup_and_retry(small, outcome)

    assert receivers.titles(B) == [title, title]
    assert receivers.events == events * 2


@pytest.mark.parametrize(
    ("outcome", "text", "title", "events"),
    [
        (DONE, "backup is done", "backup is done", []),
        (FAILED, "call Ann", "backup failed: disk full", [("backup", "failure")]),
    ],
)
@on_small_cluster()
async def test_a_follower_sends_its_own_text_which_is_the_title_except_after_a_failure(
    small, outcome, text, title, events
):
    receivers = await follow_backup_and_retry(small, outcome, text)

    sent, sent_again = receivers.texts(B)
    assert text in sent
    assert text in sent_again
    assert receivers.titles(B) == [title, title]
    assert receivers.events == events * 2


@on_small_cluster()
async def test_a_follower_says_works_again_only_after_a_failure(small):
    receivers = Receivers(small)
    await add_follower(small, to=B)
    backup = await small.job("backup", then=(Then(job="say", on="always"),))

    for outcome in (FAILED, DONE, DONE):
        await receivers.run(backup, outcome)
    await passes(5)

    assert receivers.titles(B) == ["backup failed", "backup works again", "backup succeeded"]


@on_small_cluster()
async def test_a_follower_counts_failures_in_the_order_in_which_the_runs_ended(small):
    receivers = Receivers(small)
    await add_follower(small, to=A)
    job = await small.job("a", then=(Then(job="say", on="always"),))
    await receivers.run(job, FAILED)
    await receivers.run(job, DONE)
    failed, _ = await small.rows(job)

    # The retry has the slot of the first run, but ends after the second.
    await runs.retry(small.services, LOCAL, failed.id)
    await passes(2)

    assert receivers.titles(A) == ["a failed", "a works again", "a succeeded"]


# --- titles and details --------------------------------------------------------------------------


@on_small_cluster()
async def test_failing_since_ignores_the_failures_after_its_event(small):
    receivers = Receivers(small)
    await receivers.alert(A, after=2, quiet="07:00-08:02")
    job = await small.job("a")

    # The second failure, at 08:00:10, is the event. Four more follow before the message is sent.
    for _ in range(6):
        await receivers.run(job, FAILED, wait_s=10)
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
        await receivers.run(job, outcome, wait_s=10)
    await passes(80)

    [text] = receivers.texts(A)
    assert re.search(r"Failed since +\S+ 08:00:00", text)


@on_small_cluster()
async def test_the_output_of_a_run_that_recovers_is_reported_once(small):
    receivers = Receivers(small)
    await receivers.alert(A, MAIL, on=("failure", "recovered", "output"), per_hour=360)
    job = await small.job("a")
    await receivers.run(job, FAILED, wait_s=30)

    prints(small, "42 files\n", DONE)
    await small.start(job)
    await passes(30)

    assert receivers.events == [("a", "failure"), ("a", "recovered"), ("a", "output")]
    for address in (A, MAIL):
        assert "".join(receivers.texts(address)).count("42 files") == 1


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
async def test_the_title_says_that_a_job_was_parked_after_one_failure(small):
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

    assert receivers.events == [("a", "failure"), ("a", "recovered"), ("a", "output")]
    _, summary = await small.rows(alert)
    shown = await deliveries.reported(small.services, LOCAL, [summary])
    events_of_summary = {event.on for event in shown[summary.key]}
    assert events_of_summary == {"recovered", "output"}


@on_small_cluster()
async def test_the_title_of_a_custom_text_is_its_first_line_that_is_not_empty(small):
    receivers = Receivers(small)
    job = await create_job(small, name="rent", action=NotifyAction(to=(A,)), data="\nPay rent\nnow")

    await small.start(job)
    await passes(1)

    assert receivers.titles(A) == ["Pay rent"]


@on_small_cluster()
async def test_a_silent_failure_names_its_log_file_and_an_interrupted_attempt(small):
    receivers = Receivers(small)
    await receivers.alert(A)
    action = CommandAction(argv=("sh", "-c", "rsync -a /a /b >> /var/log/sync.log 2>&1"))
    job = await create_job(small, name="sync", action=action)
    small.script["sync", "work"] = [(100, FAILED), (0, FAILED)]
    await small.start(job)
    await passes(3)

    small.cluster.crash(small.cluster.lives[0], "test")
    receivers.connect(small.boot())
    await passes(30)

    [text] = receivers.texts(A)
    assert "redirects output to /var/log/sync.log" in text
    assert "was interrupted when its node died" in text


# --- periodic checks -----------------------------------------------------------------------------


@on_small_cluster()
async def test_an_unexpected_error_in_one_periodic_check_stops_no_other(small, monkeypatch, caplog):
    async def broken(_):
        raise KeyError

    monkeypatch.setattr(alerts, "report_runs", broken)
    receivers = Receivers(small)
    await receivers.alert(A)
    receivers.refusing.add(A)
    await receivers.run(await small.job("a"), FAILED)

    # The checks run each minute. Another one sends the refused message to the new address.
    step = partial(SideTasks(small.services.clock).step, "alerts")
    watch = asyncio.create_task(alerts.watch(small.services, lambda: True, None, boundary=step))
    await edit_alert(small, to=(B,))
    await passes(130)
    watch.cancel()

    assert receivers.titles(B) == ["a failed"]
    assert "can't check the runs for alerts" in caplog.text


async def check_for_late_runs(small, *, after_s):
    await passes(after_s)
    await alerts.report_runs(small.services)
    await passes(2)


@on_small_cluster()
async def test_a_run_is_late_five_minutes_after_the_job_that_it_needs_has_ended(small):
    # `b` is due at 08:01. It waits for `a` until 08:06:20, and then for the limit that `busy` has.
    receivers = Receivers(small)
    await receivers.alert(A)
    small.script["a", "work"] = [(320, DONE)]
    small.script["busy", "work"] = [(1000, DONE)]
    await small.start(await small.job("busy", limits=("db",)))
    await small.job("a", schedule="1 8 * * *")
    await small.job("b", schedule="1 8 * * *", needs=Needs(jobs=("a",)), limits=("db",))

    await check_for_late_runs(small, after_s=370)  # 08:06:10, over five minutes after its slot
    assert receivers.titles(A) == []

    await check_for_late_runs(small, after_s=330)  # 08:11:42, over five minutes after `a`
    assert receivers.titles(A) == ["b is late"]


@on_small_cluster()
async def test_the_title_has_the_error_of_an_exception_once_and_in_whole_words(small):
    receivers = Receivers(small)
    await receivers.alert(MAIL)
    error = "OperationalError: " + "the connection failed; " * 5
    prints(small, f"django.db.utils.{error}\n", Outcome(state="failed", error=error))

    await small.start(await small.job("get_email"))
    await passes(1)

    shown = "OperationalError: " + "the connection failed; " * 3 + "the…"
    assert receivers.titles(MAIL) == [f"get_email failed: {shown}"]
