"""The action ``notify``: sends messages about jobs to people, by mail and as signed requests."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import smtplib
import socket
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase
from functools import partial
from typing import Any, NamedTuple

from msgspec import json
from msgspec.structs import replace

from everbell.config.schema import Notifications
from everbell.core.attempts.sequence import Worker, with_lease
from everbell.domain.alerts.alerts import REST, sent_scope
from everbell.domain.errors import RefusedError, StoreError, ValidationError
from everbell.domain.job import US, Action, HttpAction, NotifyAction
from everbell.domain.jobs.action_rules import CHAT, MAIL
from everbell.domain.remembered import Topic
from everbell.domain.run import Outcome, Run
from everbell.executors.deadline import Deadline
from everbell.executors.http import callback
from everbell.executors.http.executor import HttpExecutor
from everbell.executors.notify import chat, incidents, mail
from everbell.executors.notify.message import (
    Message,
    with_links,
)
from everbell.executors.notify.reader import AlertReader
from everbell.executors.output import BoundedSink
from everbell.ports.clock import Clock
from everbell.ports.executor import AttemptRequest, OutputSink, ProgramMail, SendMail
from everbell.ports.store import Store

THREADS = 4
"""Maximum concurrent emails. The threads are separate, so a slow mail server delays no job."""
INCIDENTS = 20
"""How many incidents are sent together; a retry continues after the last such group."""
SUMMARY_WAIT_S = 30.0
"""How long a message waits for an earlier summary whose period is still running."""
_WEB = ("http://", "https://")
_SENT = Outcome(state="succeeded")
_WAITING = Outcome(state="failed", error="an earlier message about the same job is not sent yet")
_LOCAL_ADVICE = (
    "the local mail system may not send to other domains: look for a bounce in /var/mail on the"
    " node, or set notifications.smtp.host"
)


_Step = Callable[[], Awaitable[Outcome]]


class _Sending(NamedTuple):
    """A message, with the attempt that sends it."""

    work: AttemptRequest
    reader: AlertReader | None
    message: Message
    cancel: asyncio.Event
    sink: OutputSink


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
            self._send_mail = partial(mail.send_locally, sets_sender=bool(settings.sender))
            self._place = mail.SENDMAIL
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
        assert self._store is not None
        try:
            self.check(work.action)
            reader = AlertReader(self._store, work)
            message = await reader.message(self._clock.now_us())
            if message is None:
                return Outcome(state="skipped", reason="nothing_else")
            sink.write("out", self._finished(message).text().encode())
            earlier = await reader.earlier()
            if earlier and await self._is_alone(work, earlier):
                if failed := await self._send_first(work, earlier, cancel, sink):
                    return failed
                earlier = []
            return await self._send(_Sending(work, reader, message, cancel, sink), earlier)
        except ValidationError as error:
            raise RefusedError(error.message, hint=error.hint) from None
        except StoreError as error:
            return Outcome(state="failed", error=f"database unavailable: {error}")

    async def send_now(self, work: AttemptRequest, message: Message) -> Outcome:
        """Send a node's message about itself to the only address, without the database."""
        sending = _Sending(work, None, message, asyncio.Event(), BoundedSink(1024))
        try:
            self.check(work.action)
            [(_, send)] = self._steps(sending, set())
            return await send()
        except (ValidationError, RefusedError) as error:
            return Outcome(state="failed", error=error.message, retryable=False)

    def _finished(self, message: Message) -> Message:
        """Return a message with the program's commands, and with links."""
        commands = [(name, self._prefix + line) for name, line in message.commands]
        message = message._replace(commands=commands)
        return with_links(message, self._pages) if self._pages else message

    async def _is_alone(self, work: AttemptRequest, earlier: Sequence[Run]) -> bool:
        """Return whether the earlier messages can't start until this one has ended."""
        assert self._store is not None
        alerts = await self._store.get_jobs([work.run.key.job_id])
        is_limited = any(alert.definition.active_limit == 1 for alert in alerts)
        return is_limited and all(run.state == "queued" for run in earlier)

    async def _send_first(
        self, work: AttemptRequest, earlier: Sequence[Run], cancel: asyncio.Event, sink: OutputSink
    ) -> Outcome | None:
        """Send earlier messages, which can't start now; return the failure that stopped it."""
        assert self._store is not None
        for run in earlier:
            if run.key.trigger_id == REST and run.attempt == 1:
                wait_s = (run.due_us - self._clock.now_us()) / US
                if wait_s > SUMMARY_WAIT_S:
                    continue
                await self._clock.sleep(max(wait_s, 0))
            own = replace(work, run=run)
            reader = AlertReader(self._store, own)
            if message := await reader.message(self._clock.now_us()):
                outcome = await self._send(_Sending(own, reader, message, cancel, sink), ())
                if outcome.state != "succeeded" and outcome.retryable:
                    return outcome
        return None

    async def _send(self, sending: _Sending, earlier: Sequence[Run]) -> Outcome:
        """Send a message to the addresses for which the ``earlier`` ones are done."""
        assert self._store is not None
        scope = sent_scope(sending.work.run)
        done: dict[Topic, set[str]] = {sent_scope(run): set() for run in earlier}
        done[scope] = set()
        for of_run, name, _ in await self._store.recall(done):
            done[Topic(of_run)].add(name)
        sent, failures, success = done.pop(scope), [], _SENT
        for name, send in self._steps(sending, sent):
            if name in sent:
                continue
            refused = f"{name} refused"
            is_waiting = any(names.isdisjoint((name, refused)) for names in done.values())
            outcome = _WAITING if is_waiting else await send()
            is_sent = outcome.state == "succeeded"
            if is_sent or not outcome.retryable:
                # Without the database, a message that has arrived must not be sent again.
                with contextlib.suppress(StoreError):
                    mark = name if is_sent else refused
                    await self._store.remember(scope, mark, b"", self._clock.now_us())
            if not is_sent:
                failures.append(outcome)
            elif name == "mail":
                success = outcome
        # A failure that is retried decides; a real one says more than one that only waits.
        return max(failures, key=lambda it: (it.retryable, it is not _WAITING), default=success)

    def _steps(self, sending: _Sending, sent: set[str]) -> list[tuple[str, _Step]]:
        """Return a name and a function for each channel. All mail goes through one."""
        work, cancel, message = sending.work, sending.cancel, self._finished(sending.message)
        assert isinstance(work.action, NotifyAction)
        people = [target for target in work.action.to if MAIL.fullmatch(target)]
        steps: list[tuple[str, _Step]] = []
        if people:
            waiting = [target for target in people if _digest(target) not in sent]
            steps.append(("mail", partial(self._mail, work, message.for_mail(), waiting, cancel)))
        for number, target in enumerate(work.action.to, 1):
            if target in people:
                continue
            address = chat.address_of(target)
            step: _Step = partial(_refuse, number)
            if address.startswith("pagerduty:") and sending.reader and sending.reader.events:
                step = partial(self._page, sending, address, _digest(target), sent)
            elif address:
                text = message.for_chat(chat.most_characters(address))
                note = chat.ChatMessage(address, message.title, text, message.level)
                if address.startswith("pagerduty:") and (node := message.node):
                    key = f"everbell-{work.project_uuid}-{node.name}-{node.problem}"
                    incident = chat.Incident(
                        key, message.level, f"{message.title}\n{text}", node.name
                    )
                    note = chat.ChatMessage(address, "", "", incidents=(incident,))
                step = partial(chat.send, note, cancel)
            elif target.startswith(_WEB):
                step = partial(self._request, work, message, target, cancel, sending.sink)
            steps.append((_digest(target), step))
        return steps

    async def _page(self, sending: _Sending, address: str, name: str, sent: set[str]) -> Outcome:
        """Open or resolve an incident for each job of a message."""
        assert self._store is not None
        assert sending.reader is not None
        work, events = sending.work, incidents.last_events(sending.reader.events)
        for at in range(0, len(events), INCIDENTS):
            if f"{name} {at}" in sent:
                continue
            found = []
            for event in events[at : at + INCIDENTS]:
                message = self._finished(await sending.reader.message_of(event))
                text = f"{message.title}\n{message.for_chat(chat.most_characters(address))}"
                machine = message.events[0]["machine"]
                found.append(incidents.incident_of(event, work.project_uuid, text, machine))
            note = chat.ChatMessage(address, "", "", incidents=tuple(found))
            outcome = await chat.send(note, sending.cancel)
            if outcome.state != "succeeded":
                return outcome
            now_us = self._clock.now_us()
            await self._store.remember(sent_scope(work.run), f"{name} {at}", b"", now_us)
        return _SENT

    async def _mail(
        self, work: AttemptRequest, message: Message, people: list[str], cancel: asyncio.Event
    ) -> Outcome:
        """Send one email to all recipients. All attempts have the same Message-ID."""
        if not people:
            return _SENT
        run = f"{work.run.id}.{work.job_uuid}", self._clock.now_us() / US

        def call() -> dict[str, str]:
            assert self._send_mail is not None, "checked before"
            bodies = (message.text(), message.html())
            composed = mail.compose(self._sender, people, message.title, bodies, run)
            return self._send_mail(composed, mail.split_sender(self._sender)[1], people)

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
        except smtplib.SMTPNotSupportedError as error:
            hint = "check notifications.smtp.encryption and port, then restart the node"
            return Outcome(state="failed", error=f"{place}: {str(error).rstrip('.')}; {hint}")
        except OSError as error:
            return Outcome(state="failed", error=f"{place}: {str(error) or type(error).__name__}")
        if refused is None:
            state: Any = "timed_out" if deadline.timed_out else "cancelled"
            return Outcome(state=state, error=f"{place} had not accepted the message yet")
        if refused:
            assert self._store is not None
            scope, now_us = sent_scope(work.run), self._clock.now_us()
            for accepted in set(people) - set(refused):
                await self._store.remember(scope, _digest(accepted), b"", now_us)
            is_final = all(it.startswith("5") for it in refused.values())
            text = ", ".join(f"{name} ({answer})" for name, answer in refused.items())
            return Outcome(state="failed", error=f"{place} refused {text}", retryable=not is_final)
        if work.run.trigger != "manual":
            return _SENT
        # Whoever sends a test wants to know what it proves. Mail can bounce after this point.
        advice = (
            _LOCAL_ADVICE
            if place == mail.SENDMAIL
            else "check the spam folder, and the sender's mailbox"
        )
        return Outcome(
            state="succeeded",
            reason=f"the mail was accepted for delivery; if it doesn't arrive, {advice}",
        )

    async def _request(
        self,
        work: AttemptRequest,
        message: Message,
        url: str,
        cancel: asyncio.Event,
        sink: OutputSink,
    ) -> Outcome:
        """Send a signed request, as the action ``http`` does."""
        data: dict[str, Any] = {
            "title": message.title,
            "text": message.text(),
            "events": message.events,
        }
        if message.node is not None:
            data["node"] = message.node._asdict()
        request = replace(work, action=HttpAction(url=url), data=data, parent=None)
        if chat.TEAMS.match(url):
            # Other workflows have the same URLs, and read the usual fields.
            body = json.decode(callback.body_of(request)) | chat.teams_card(message)
            request = replace(request, action=HttpAction(url=url, body=json.encode(body).decode()))

        def call(request: AttemptRequest, sink: OutputSink) -> Awaitable[Outcome]:
            return self._http.run(request, cancel, sink)

        # Only this address waits for the lease: the others may have the message already.
        outcome = await with_lease(Worker(call, sink, None, self._clock, cancel), request, sink)
        if outcome.state == "failed" and chat.converted(url):
            return replace(outcome, error=f"{outcome.error}; this service needs everbell[chat]")
        return outcome

    async def close(self) -> None:
        """Send no more mail. May be called twice."""
        self._threads.shutdown(wait=False, cancel_futures=True)


async def _refuse(number: int) -> Outcome:
    """Fail for an address that can't be used. It may be a secret, so only its number is shown."""
    error = f"address {number} of the alert is not one mail address, URL or chat service"
    return Outcome(state="failed", error=error, reason="refused", retryable=False)


def _digest(address: str) -> str:
    """Return a name for an address, which may be a secret."""
    return hashlib.blake2b(address.encode(), digest_size=8).hexdigest()
