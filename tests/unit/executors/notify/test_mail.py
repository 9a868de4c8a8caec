"""Mail: headers that no text can break, and the words of messages."""

import asyncio
import re
import smtplib
import socket
from base64 import b64decode
from collections.abc import Sequence
from email import message_from_bytes, policy
from typing import cast
from unittest.mock import Mock
from zoneinfo import ZoneInfo

import pytest

from everbell.config.schema import Notifications, Smtp
from everbell.domain.alerts.alerts import AlertEvent
from everbell.domain.errors import ValidationError
from everbell.domain.jobs.actions import AlertOn, NotifyAction
from everbell.domain.run import Run, RunKey
from everbell.executors.http.executor import HttpExecutor
from everbell.executors.notify.executor import NotifyExecutor
from everbell.executors.notify.mail import compose, send
from everbell.executors.notify.message import one_event, several_events
from everbell.executors.notify.report import Report
from everbell.ports.executor import ProgramMail
from everbell.stores.sqlite import SqliteStore
from everbell.system import SystemClock

UTC = ZoneInfo("UTC")


def event(job: str, on: AlertOn = "failure", failures: int = 1) -> Report:
    """Return a report whose run is no longer stored."""
    it = AlertEvent(on=on, run="7-1", job_id=ord(job[0]), job=job, at_us=0, failures=failures)
    return Report(it)


def test_a_subject_adds_no_header() -> None:
    mail = compose("a@b.example", ["c@d.example"], "x\r\nBcc: e@f.example", ("", ""), ("1", 0))
    assert mail["subject"] == "x Bcc: e@f.example"
    assert mail["bcc"] is None


def test_mail_only_goes_to_allowed_recipients() -> None:
    smtp = Smtp(host="mail.example.com")
    settings = Notifications(smtp=smtp, recipients=("*@Example.com", "ops@b.example"))
    executor = NotifyExecutor(settings, SystemClock(), cast("HttpExecutor", None), None)
    executor.check(NotifyAction(to=("a@example.COM", "ops@b.example")))
    for address in ("a@b.example", "a@example.com.evil", "x@sub.example.com"):
        with pytest.raises(ValidationError, match="can't send mail"):
            executor.check(NotifyAction(to=(address,)))


@pytest.mark.parametrize("address", ["a@x.example.", "a@.example", "a@x..example", "a@."])
def test_an_address_that_the_library_reads_as_empty_is_refused(address: str) -> None:
    settings = Notifications(smtp=Smtp(host="mail.example.com"))
    executor = NotifyExecutor(settings, SystemClock(), cast("HttpExecutor", None), None)
    with pytest.raises(ValidationError, match="not a valid mail address"):
        executor.check(NotifyAction(to=(address,)))


@pytest.mark.parametrize("sign", ".!#$%&'*+/=?^_`{|}~-")
def test_each_accepted_sign_in_an_address_reaches_the_mail_unchanged(sign: str) -> None:
    address = f"{sign}a{sign}{sign}b{sign}@x.example"
    mail = compose("a@b.example", [address, "c@d.example"], "", ("", ""), ("1", 0))
    assert f"To: {address}, c@d.example".encode() in mail.as_bytes()
    assert smtplib.quoteaddr(address) == f"<{address}>"


def test_the_level_of_a_summary_includes_the_events_that_it_only_counts() -> None:
    reports = [event("a", "recovered"), event("b", "recovered"), event("c")]
    summary = several_events(reports[:2], [report.event for report in reports], "p", UTC)
    assert summary.level == "failure"


def test_names_and_output_are_escaped_in_html() -> None:
    message = one_event(event("<script>")._replace(output="<b>"), "default", UTC)
    html = message.html()
    assert "<script>" not in html
    assert "&lt;b&gt;" in html


def test_titles_say_what_happened() -> None:
    assert one_event(event("a", failures=3), "p", UTC).title == "a failed 3 times in a row"
    assert one_event(event("a", "recovered", 3), "p", UTC).title == "a works again"
    reports = [event("a"), event("b"), event("c", "recovered")]
    summary = several_events(reports[:1], [it.event for it in reports], "p", UTC)
    assert summary.title == "2 jobs failed, 1 job works again"
    assert re.search("and +2 more", summary.text())


def test_output_for_a_terminal_is_readable_in_a_message() -> None:
    output = "\x1b[1;31mfailed\x1b[0m\r\n10%\r100%\r\na\0\tb"
    assert one_event(event("a")._replace(output=output), "p", UTC).output == "failed\n100%\na\tb"


def test_a_summary_has_the_errors_and_the_requested_output() -> None:
    run = Run(key=RunKey(1, 7), project_id=1, version=1, state="failed", error="exit code 3")
    reports = [event("a")._replace(run=run), event("b", "output")._replace(output="42 files")]
    text = several_events(reports, [it.event for it in reports], "p", UTC).text()
    assert "exit code 3" in text
    assert "42 files" in text


def test_a_mail_is_ascii_and_its_id_does_not_show_the_uuid_of_the_alert() -> None:
    mail = compose("a@b.example", ["c@d.example"], "ü", ("ü", "ü"), ("the-uuid", 0))
    assert "the-uuid" not in mail.as_bytes().decode("ascii")


async def test_a_recipient_that_is_refused_for_now_gets_the_mail_later() -> None:
    sent: list[list[str]] = []

    def send(_: object, __: str, to: Sequence[str]) -> dict[str, str]:
        sent.append(list(to))
        return {"b@x.example": "450 greylisted"} if len(sent) == 1 else {}

    program = ProgramMail(send, "")
    executor = NotifyExecutor(
        Notifications(), SystemClock(), Mock(), SqliteStore.in_memory(), program
    )
    run = Run(key=RunKey(1, 7), project_id=1, version=1, state="running")
    action = NotifyAction(to=("a@x.example", "b@x.example"))
    work = Mock(run=run, action=action, project_name="p", timeout_s=300)
    work.configure_mock(work_id="", unfilled_addresses={})
    first, second = [await executor.run(work, asyncio.Event(), Mock()) for _ in range(2)]
    await executor.close()
    assert first.state == "failed"
    assert first.retryable is True
    assert second.state == "succeeded"
    assert sent == [["a@x.example", "b@x.example"], ["b@x.example"]]


def test_an_encoded_word_in_a_subject_stays_text():
    name = "=?utf-8?q?x=0D=0AFrom:_boss@a.test=0D=0A=0D=0Ahello?= failed"
    mail = compose("a@b.example", ["c@d.example"], name, ("", ""), ("1", 0))
    received = message_from_bytes(mail.as_bytes(), policy=policy.default)
    assert received["subject"].replace("\u200b", "") == name
    assert received.get_all("from") == ["Everbell <a@b.example>"]


def test_a_sender_can_have_a_name():
    mail = compose("Cron, Köln <cron@b.example>", ["c@d.example"], "x", ("", ""), ("1", 0))
    (sender,) = message_from_bytes(mail.as_bytes(), policy=policy.default)["from"].addresses
    assert sender.display_name == "Cron, Köln"
    assert sender.addr_spec == "cron@b.example"
    assert mail["message-id"].endswith("@b.example>")


@pytest.mark.parametrize(
    ("method", "codes", "sent"),
    [("PLAIN", [235], ["\0me\0geheim§ä"]), ("LOGIN", [334, 334, 235], ["me", "geheim§ä"])],
)
def test_a_password_is_sent_as_utf_8(monkeypatch, method, codes, sent):
    server = Mock(esmtp_features={"auth": f" {method}"}, **{"send_message.return_value": {}})
    server.docmd.side_effect = [(code, b"") for code in codes]
    monkeypatch.setattr(smtplib, "SMTP", lambda *_, **__: server)
    smtp = Smtp(host="localhost", username="me", password="geheim§ä")
    assert send(smtp, Mock(), "a@b.example", ["c@d.example"]) == {}
    words = [call.args[-1] for call in server.docmd.call_args_list][-len(sent) :]
    assert [b64decode(word).decode() for word in words] == sent
    server.docmd.side_effect = [(535, b"no")]
    with pytest.raises(smtplib.SMTPAuthenticationError):
        send(smtp, Mock(), "a@b.example", ["c@d.example"])


@pytest.mark.parametrize("encryption", ["starttls", "tls"])
async def test_a_typo_in_the_host_fails_the_mail_and_names_the_setting(monkeypatch, encryption):
    # Python raises this error when it encodes the name, before any lookup.
    monkeypatch.setattr(socket, "getaddrinfo", lambda host, *_: host.encode("idna"))
    settings = Notifications(smtp=Smtp(host="mail..example", encryption=encryption))
    executor = NotifyExecutor(settings, SystemClock(), Mock(), SqliteStore.in_memory())
    run = Run(key=RunKey(1, 7), project_id=1, version=1, state="running")
    work = Mock(run=run, action=NotifyAction(to=("a@x.example",)), project_name="p", timeout_s=300)
    work.configure_mock(work_id="", unfilled_addresses={})

    about_job = await executor.run(work, asyncio.Event(), Mock())
    about_node = await executor.send_now(work, one_event(event("a"), "p", UTC))
    await executor.close()

    assert "not a valid host name; correct notifications.smtp.host" in about_job.error
    assert "not a valid host name" in about_node.error
