"""The action ``notify``: sends messages about jobs to people, by mail and as signed requests."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import smtplib
import socket
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase
from functools import partial
from typing import Any
from zoneinfo import ZoneInfo

from msgspec.structs import replace

from everbell.config.schema import Notifications
from everbell.domain.alerts import (
    CHAT,
    FIRST,
    MAIL,
    REST,
    AlertEvent,
    decode_event,
    first_of,
    scope_of,
)
from everbell.domain.chain import FAILED
from everbell.domain.errors import NotFoundError, RefusedError, StoreError, ValidationError
from everbell.domain.job import US, Action, HttpAction, NotifyAction
from everbell.domain.run import Outcome, Run, RunKey
from everbell.executors import chat, mail
from everbell.executors.alert_message import (
    LISTED,
    Message,
    Report,
    one_event,
    several_events,
    with_links,
)
from everbell.executors.deadline import Deadline
from everbell.executors.http import HttpExecutor
from everbell.ports.alerts import close_period
from everbell.ports.clock import Clock
from everbell.ports.executor import AttemptRequest, OutputSink, ProgramMail, SendMail
from everbell.ports.output import end_of_text
from everbell.ports.store import RunFilter, Store

THREADS = 4
"""Maximum concurrent emails. The threads are separate, so a slow mail server delays no job."""
TAIL_BYTES, TAIL_LINES = 4096, 20
STREAK_MAX = 200
_WEB = ("http://", "https://")
_SENT = Outcome(state="succeeded")


class NotifyExecutor:
    """Reads what happened from the database, and sends it to each address once.

    Implements ``ports.executor.Executor``. ``store`` None = it can only check actions. Mail goes
    through the ``program``, the mail server in the settings, or the local sendmail. With a
    ``public_url``, messages link to the dashboard.
    """

    def __init__(
        self,
        settings: Notifications,
        clock: Clock,
        http: HttpExecutor,
        store: Store | None,
        program: ProgramMail | None = None,
        *,
        public_url: str = "",
    ) -> None:
        smtp = settings.smtp
        self._send_mail: SendMail | None = partial(mail.send, smtp) if smtp.host else None
        self._place, self._prefix = f"mail server {smtp.host}:{smtp.port}", ""
        if program is not None:
            self._send_mail, self._prefix = program
            self._place = "the program's mail"
        elif not smtp.host and mail.has_sendmail():
            self._send_mail, self._place = mail.send_locally, mail.SENDMAIL
        self._recipients = settings.recipients
        self._sender = settings.sender or f"everbell@{socket.gethostname()}"
        self._pages = f"{public_url.rstrip('/')}/ui/" if public_url else ""
        self._clock = clock
        self._http = http
        self._store = store
        self._threads = ThreadPoolExecutor(THREADS, "mail")

    def check(self, action: Action) -> None:
        """Raise an error if there is no mail server, or an address is refused."""
        assert isinstance(action, NotifyAction)
        for target in action.to:
            if target.startswith(_WEB):
                self._http.check(HttpAction(url=target))
            elif MAIL.fullmatch(target) and self._send_mail is None:
                hint = "set notifications.smtp.host in the configuration of the nodes"
                raise ValidationError(f"can't send mail to {target}: no mail server", hint=hint)
            elif MAIL.fullmatch(target) and not self._may_receive(target):
                hint = f"allowed: {', '.join(self._recipients)} (setting notifications.recipients)"
                raise ValidationError(f"can't send mail to {target}", hint=hint)
            elif CHAT.fullmatch(target) and not chat.is_installed():
                service = target.partition(":")[0]
                hint = "add the extra everbell[chat] on the nodes: pip install '.[chat]'"
                raise ValidationError(f"can't send messages to {service}", hint=hint)

    def _may_receive(self, address: str) -> bool:
        allowed = (one.lower() for one in self._recipients)
        return not self._recipients or any(fnmatchcase(address.lower(), one) for one in allowed)

    async def run(self, work: AttemptRequest, cancel: asyncio.Event, sink: OutputSink) -> Outcome:
        """Send the message to all addresses that haven't received it in an earlier attempt."""
        assert isinstance(work.action, NotifyAction)
        try:
            self.check(work.action)
            message = await _Reader(self._store, work).message(self._clock.now_us())
            if message is None:
                return Outcome(state="skipped", reason="nothing_else")
            commands = [(name, self._prefix + line) for name, line in message.commands]
            message = message._replace(commands=commands)
            message = with_links(message, self._pages) if self._pages else message
            sink.write("out", message.text().encode())
            return await self._send(work, message, cancel, sink)
        except ValidationError as error:
            raise RefusedError(error.message, hint=error.hint) from None
        except StoreError as error:
            return Outcome(state="failed", error=f"database unavailable: {error}")

    async def _send(
        self, work: AttemptRequest, message: Message, cancel: asyncio.Event, sink: OutputSink
    ) -> Outcome:
        assert isinstance(work.action, NotifyAction)
        assert self._store is not None
        scope = _sent_scope(work.run)
        sent = {name for _, name, _ in await self._store.recall([scope])}
        people = [target for target in work.action.to if MAIL.fullmatch(target)]
        steps: list[tuple[str, Callable[[], Awaitable[Outcome]]]] = []
        if waiting := [target for target in people if _digest(target) not in sent]:
            steps.append(("mail", partial(self._mail, work, message, waiting, cancel)))
        for target in work.action.to:
            if target in people:
                continue
            name = _digest(target)
            if CHAT.fullmatch(target):
                text = message.text().partition("\n\n")[2]
                note = chat.ChatMessage(target, message.title, text)
                steps.append((name, partial(chat.send, note, cancel)))
            elif target.startswith(_WEB):
                steps.append((name, partial(self._request, work, message, target, cancel, sink)))
            else:
                steps.append((name, partial(_refuse, work.action.to.index(target) + 1)))
        result = _SENT
        for name, send in steps:
            if name in sent:
                continue
            outcome = await send()
            if outcome.state == "succeeded":
                if len(steps) > 1:
                    await self._store.remember(scope, name, b"", self._clock.now_us())
            elif result is _SENT or outcome.retryable:
                result = outcome
        return result

    async def _mail(
        self, work: AttemptRequest, message: Message, people: list[str], cancel: asyncio.Event
    ) -> Outcome:
        """Send one email to all recipients. All attempts have the same Message-ID."""
        bodies = (message.text(), message.html())
        run = f"{work.run.id}.{work.job_uuid}", self._clock.now_us() / US
        composed = mail.compose(self._sender, people, message.title, bodies, run)
        assert self._send_mail is not None, "checked before"
        call = partial(self._send_mail, composed, mail.split_sender(self._sender)[1], people)
        deadline = Deadline(cancel, work.timeout_s)
        place = self._place
        try:
            loop = asyncio.get_running_loop()
            refused = await deadline.run(loop.run_in_executor(self._threads, call))
        except smtplib.SMTPRecipientsRefused as error:
            answers = [mail.answer(*it) for it in error.recipients.values()]
            is_final = all(it.startswith("5") for it in answers)
            text = f"{place} refused all recipients: {answers[0]}"
            return Outcome(state="failed", error=text, retryable=not is_final)
        except smtplib.SMTPResponseException as error:
            text = f"{place} answered {mail.answer(error.smtp_code, error.smtp_error)}"
            return Outcome(state="failed", error=text)
        except OSError as error:
            return Outcome(state="failed", error=f"{place}: {str(error) or type(error).__name__}")
        if refused is None:
            state: Any = "timed_out" if deadline.timed_out else "cancelled"
            return Outcome(state=state, error=f"{place} had not accepted the message yet")
        if refused:
            assert self._store is not None
            scope, now_us = _sent_scope(work.run), self._clock.now_us()
            for accepted in set(people) - set(refused):
                await self._store.remember(scope, _digest(accepted), b"", now_us)
            is_final = all(it.startswith("5") for it in refused.values())
            text = ", ".join(f"{name} ({answer})" for name, answer in refused.items())
            return Outcome(state="failed", error=f"{place} refused {text}", retryable=not is_final)
        return _SENT

    async def _request(
        self,
        work: AttemptRequest,
        message: Message,
        url: str,
        cancel: asyncio.Event,
        sink: OutputSink,
    ) -> Outcome:
        """Send a signed request, as the action ``http`` does."""
        data = {"title": message.title, "text": message.text(), "events": message.events}
        request = replace(work, action=HttpAction(url=url), data=data, parent=None)
        return await self._http.run(request, cancel, sink)

    async def close(self) -> None:
        """Send no more mail. May be called twice."""
        self._threads.shutdown(wait=False, cancel_futures=True)


async def _refuse(number: int) -> Outcome:
    """Fail for an address that can't be used. It may be a secret, so only its number is shown."""
    error = f"address {number} of the alert is not one mail address, URL or chat service"
    return Outcome(state="failed", error=error, reason="refused", retryable=False)


def _sent_scope(run: Run) -> str:
    """Return the name under which the store remembers the addresses that received a message."""
    return f"sent {run.id}"


def _digest(address: str) -> str:
    """Return a name for an address, which may be a secret."""
    return hashlib.blake2b(address.encode(), digest_size=8).hexdigest()


class _Reader:
    """Reads what a message reports. Only runs of the message's project are read."""

    def __init__(self, store: Store | None, work: AttemptRequest) -> None:
        assert store is not None
        self._store = store
        self._work = work
        self._project = work.project_name

    async def message(self, now_us: int) -> Message | None:
        """Return the message of a run; None = there is nothing to report. Raises StoreError."""
        run = self._work.run
        zone = ZoneInfo("UTC")
        for alert in await self._store.get_jobs([run.key.job_id]):
            with contextlib.suppress(KeyError):  # this node may lack the zone
                zone = ZoneInfo(alert.definition.timezone)
        if run.key.trigger_id == REST:
            events = await self._unreported_events(run, now_us)
            if not events:
                return None
            if len(events) > 1:
                reports = [await self._report(event) for event in events[:LISTED]]
                return several_events(reports, events, self._project, zone)
            return one_event(await self._report(events[0]), self._project, zone)
        if run.parent:
            return one_event(await self._report(await self._first(run)), self._project, zone)
        text = self._work.data if isinstance(self._work.data, str) else ""
        title = text.partition("\n")[0] or f"test message of {self._work.job_name}"
        return Message(title, [("Project", self._project)], text.partition("\n")[2])

    async def _unreported_events(self, run: Run, now_us: int) -> list[AlertEvent]:
        """Return the events of a period, except the one that was reported at once."""
        events = await close_period(self._store, scope_of(run.key), now_us)
        with contextlib.suppress(NotFoundError):  # quiet hours have no first message
            first = await self._store.get_run(RunKey(run.key.slot_us, run.key.job_id, FIRST))
            reported = first_of(events, first.parent)
            events = [event for event in events if event != reported]
        return sorted(events, key=lambda event: event.at_us)

    async def _first(self, run: Run) -> AlertEvent:
        """Return the event that caused a run; after a retry by hand, only its parent is known."""
        found = await self._store.recall([scope_of(run.key)])
        if event := first_of((decode_event(value) for _, _, value in found), run.parent):
            return event
        key = RunKey.parse(run.parent)
        parent = await self._run(run.parent)
        jobs = await self._store.get_jobs([key.job_id] if parent is not None else [])
        return AlertEvent(
            on="recovered" if parent is not None and parent.state not in FAILED else "failure",
            run=run.parent,
            job_id=key.job_id,
            job=jobs[0].name if jobs else f"job {key.job_id}",
            at_us=(parent.finished_us if parent is not None else None) or run.due_us,
            failures=1,
        )

    async def _run(self, run_id: str) -> Run | None:
        try:
            run = await self._store.get_run(RunKey.parse(run_id))
        except NotFoundError:
            return None
        return run if run.project_id == self._work.run.project_id else None

    async def _report(self, event: AlertEvent) -> Report:
        run = await self._run(event.run)
        jobs = await self._store.get_jobs([event.job_id])
        if run is None or not jobs:
            return Report(event)
        chunks = await self._store.read_output(run.key, run.attempt, -TAIL_BYTES, TAIL_BYTES)
        lines = end_of_text(chunks, TAIL_BYTES).rstrip().split("\n")[-TAIL_LINES:]
        since_us = None
        if event.on == "recovered" or (event.failures > 1 and event.on != "missed"):
            where = RunFilter(job_id=event.job_id, states=tuple(sorted(FAILED)))
            failed = await self._store.list_runs(where, min(event.failures, STREAK_MAX))
            since_us = failed[-1].key.slot_us if failed else None
        return Report(event, run, jobs[0].definition, "\n".join(lines).strip("\n"), since_us)
