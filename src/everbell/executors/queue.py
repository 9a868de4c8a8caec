"""The action ``queue``: sends a message to another program, through a queue in Redis.

A job names the receiver as its *driver*, one of ``queues.drivers``, which selects the queue.
"""

import asyncio
import contextlib
import difflib
import hashlib
import hmac
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any

import msgspec

from everbell.config.schema import Settings
from everbell.domain.errors import Bug, FieldProblem, RefusedError, ValidationError
from everbell.domain.jobs.actions import Action, QueueAction
from everbell.domain.run import Outcome
from everbell.executors.deadline import NOT_SENT, Deadline, SharedTimer
from everbell.executors.http.callback import iso
from everbell.ports.executor import (
    AttemptRequest,
    LeaseInDoubt,
    OutputSink,
)
from everbell.ports.queue import Message, MessageQueues

MAX_MESSAGES = 1000
"""Maximum messages that are sent at once."""
SLOW_S = 0.05
"""Only runs whose message takes longer get output, which saves a row for all others."""


class _Pending:
    """One message. ``error`` receives "" once it is stored, or the reason if it isn't."""

    __slots__ = ("error", "message", "owns_run", "sent", "sink")

    def __init__(self, message: Message, owns_run: Callable[[], bool], sink: OutputSink) -> None:
        self.message = message
        self.owns_run = owns_run  # returns whether this node certainly still owns the run
        self.sink = sink
        self.sent = False
        self.error: asyncio.Future[str] = asyncio.get_running_loop().create_future()


class QueueExecutor:
    """Sends messages. Messages that wait at the same time are sent together.

    Implements ``ports.executor.Executor``. ``queues`` None = no server is configured.
    """

    def __init__(self, settings: Settings, queues: MessageQueues | None) -> None:
        self._settings = settings.queues
        self._salt = settings.crypto.salt.encode()
        self._max_mb = settings.callbacks.payload_max_mb
        self._queues = queues
        self._waiting: dict[_Pending, None] = {}
        self._shared_timer = SharedTimer()
        self._sender: asyncio.Task[None] | None = None

    def check(self, action: Action) -> None:
        """Raise ValidationError for a driver that isn't in the settings."""
        if not isinstance(action, QueueAction):
            raise Bug(f"a queue executor was given {type(action).__name__}")
        drivers = self._settings.drivers
        if action.driver in drivers:
            return
        similar = difflib.get_close_matches(action.driver, drivers, n=3)
        listed = ", ".join(drivers) or "none"
        hint = f"add it to `queues.drivers` (also `drivers`); known: {listed}"
        if similar:
            hint = f"did you mean {' or '.join(similar)}? Otherwise {hint}"
        message = f"driver {action.driver[:80]!r} is not listed in `queues.drivers`"
        problem = FieldProblem("/action/driver", message, hint=hint)
        raise ValidationError(message, hint=hint, problems=(problem,))

    async def run(self, work: AttemptRequest, cancel: asyncio.Event, sink: OutputSink) -> Outcome:
        """Run one attempt. Raises RefusedError for a message that this node can't send."""
        message = self._message(work)
        if cancel.is_set():
            return Outcome(state="cancelled", error=NOT_SENT)
        pending = _Pending(message, work.owns_run, sink)
        self._waiting[pending] = None
        if self._sender is None:
            self._sender = asyncio.get_running_loop().create_task(self._send())
        deadline = Deadline(cancel, work.timeout_s, self._shared_timer)
        try:
            error = await deadline.run(pending.error)
        finally:
            self._waiting.pop(pending, None)
        # None = the run timed out or was cancelled first; "" = the message is stored.
        if error is None:
            state = "the message may have been stored" if pending.sent else "it was not sent"
            if deadline.timed_out:
                late = f"no response from the queue within {work.timeout_s:g} s; {state}"
                return Outcome(state="timed_out", error=late)
            return Outcome(state="cancelled", error=f"cancelled; {state}")
        if error:
            return Outcome(state="failed", error=error)
        return Outcome(state="succeeded")

    async def close(self) -> None:
        """Stop sending; waiting runs fail. May be called twice."""
        sender = self._sender
        self._sender = None
        if sender is not None:
            sender.cancel()
            await asyncio.wait({sender})
        waiting = list(self._waiting)
        self._waiting = {}
        for pending in waiting:
            _end(pending, "the node is shutting down; the message was not sent")
        if self._queues is not None:
            await self._queues.close()

    def _message(self, work: AttemptRequest) -> Message:
        action = work.action
        try:
            self.check(action)
        except ValidationError as error:
            raise RefusedError(error.message, hint=error.hint) from None
        assert isinstance(action, QueueAction)
        if self._queues is None:
            message = "no queue server is configured: `redis.addr` is empty"
            raise RefusedError(message, hint="set redis.addr, as in 127.0.0.1:6379")
        body = body_of(work, action, self._salt)
        if len(body) > self._max_mb * 1024 * 1024:
            message = f"the message has {len(body)} bytes, more than {self._max_mb:g} MiB"
            hint = "shorten the job's data, or raise callbacks.payload_max_mb"
            raise RefusedError(message, hint=hint)
        max_length = action.max_length
        return Message(
            key=self._settings.key.replace("{driver}", action.driver),
            kind=self._settings.kind,
            id=work.run.id,
            body=body,
            max_length=self._settings.max_length if max_length is None else max_length,
        )

    async def _send(self) -> None:
        sending: list[_Pending] = []
        assert self._queues is not None
        try:
            while self._waiting:
                with _log_if_slow(list(self._waiting)):
                    problem = await self._queues.reach()
                # Connecting took time, in which another node may have taken a run over. Don't send
                # its message twice: with LeaseInDoubt, the attempt waits until the run is ours.
                for doubtful in [pending for pending in self._waiting if not pending.owns_run()]:
                    del self._waiting[doubtful]
                    if not doubtful.error.done():
                        doubtful.error.set_exception(LeaseInDoubt())
                sending = list(islice(self._waiting, MAX_MESSAGES))
                if not sending:
                    break
                for pending in sending:
                    del self._waiting[pending]
                    pending.sent = not problem
                errors: Sequence[str] = [problem] * len(sending)
                if not problem:
                    with _log_if_slow(sending):
                        errors = await self._queues.put([pending.message for pending in sending])
                for pending, error in zip(sending, errors, strict=True):
                    _end(pending, error)
        finally:
            self._sender = None
            for pending in sending:
                _end(pending, "the node is shutting down; the message may have been stored")


@contextlib.contextmanager
def _log_if_slow(waiting: list[_Pending]) -> Iterator[None]:
    slow = asyncio.get_running_loop().call_later(SLOW_S, _log_slow, waiting)
    try:
        yield
    finally:
        slow.cancel()


def _log_slow(sending: list[_Pending]) -> None:
    for pending in sending:
        if not pending.error.done():
            message = pending.message
            pending.sink.write("out", f"waiting for the {message.kind} {message.key}\n".encode())


def _end(pending: _Pending, error: str) -> None:
    if not pending.error.done():
        pending.error.set_result(error)


def body_of(work: AttemptRequest, action: QueueAction, salt: bytes) -> bytes:
    """Return the message, as documented in docs/reference/actions.md."""
    run = work.run
    shape: dict[str, Any] = {
        "id": run.id,
        "work_id": work.work_id or run.id,
        "job": {
            "id": run.key.job_id,
            "uuid": work.job_uuid,
            "name": work.job_name,
            "project": work.project_name,
        },
        "slot": iso(work.slot_us),
        "scheduled_at": iso(run.due_us or run.key.slot_us),
        "attempt": run.attempt,
        "token": run.token,
        "trigger": run.trigger,
        "data": work.data if action.data is None else action.data,
    }
    if salt:
        # A name that no one can guess, under which the receiver can store its result.
        shape["artifact"] = hmac.digest(salt, run.id.encode(), hashlib.sha256).hex()
    if work.parent is not None:
        shape["parent"] = work.parent
    if work.traceparent:
        shape["traceparent"] = work.traceparent
    return msgspec.json.encode(shape)
