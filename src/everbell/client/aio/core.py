"""Sends and repeats requests, reads lists page by page, and follows streams."""

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import Any

import msgspec

from everbell.client import wire
from everbell.client.aio.transport import AsyncTransport
from everbell.client.attempts import Attempts, Failure
from everbell.client.base import Output, Page
from everbell.client.errors import AnswerLost, ApiError, Problem, Unreachable, api_error
from everbell.client.operations import OPERATIONS
from everbell.client.records import Run
from everbell.client.wire import End

_TRANSIENT = frozenset(("store_unavailable", "store_error", "store_conflict", "not_ready"))
_EVENT_STATUSES = {"unauthenticated": 401, "forbidden": 403, "not_found": 404}
"""An error event has only a code. Those that aren't listed are failures of the server."""


class AsyncCore:
    """The connection that all parts of a client share."""

    def __init__(
        self,
        at: wire.Options,
        transport: AsyncTransport,
        on_note: Callable[[str], object] | None = None,
    ) -> None:
        self.at = at
        self.transport = transport
        self._on_note = on_note

    async def data[T](self, ask: wire.Ask, kind: type[T]) -> T:
        """Return the response's data as records. Raises ClientError."""
        records: T = wire.data(await self.reply(ask), kind)
        return records

    async def reply(self, ask: wire.Ask) -> wire.Reply:
        """Send a request, and repeat it if that is safe. Raises ClientError."""
        request = wire.request(self.at, ask)
        attempts = Attempts(request.repeat)
        failure: Failure
        for attempt in range(self.at.retries + 1):
            try:
                reply = await self.transport.send(request)
            except (Unreachable, AnswerLost) as connection_error:
                failure = connection_error
            else:
                if 200 <= reply.status < 300:
                    self._report_notes(request, reply)
                    return reply
                failure = wire.refusal(reply)
            attempts.record(failure)
            if attempt == self.at.retries or not attempts.may_repeat(failure):
                raise attempts.final_error(failure)
            least_s = failure.retry_after_s if isinstance(failure, ApiError) else None
            await self.pause(attempt, least_s)
        raise AssertionError("the last attempt returns or raises")

    def _report_notes(self, request: wire.Request, reply: wire.Reply) -> None:
        if self._on_note is None:
            return
        for note in wire.notes(request, reply):
            self._on_note(note)

    async def pause(self, attempt: int, least_s: float | None = None) -> None:
        """Wait before a retry."""
        await self.transport.sleep(wire.pause_s(attempt, self.transport.random(), least_s))

    async def follow(
        self, run: object, attempt: int | None, after: str
    ) -> AsyncGenerator[Output | End]:
        """Yield a run's output and its end; reconnect if necessary. Raises ClientError."""
        attempts = Attempts(OPERATIONS["runs_output"].repeat)
        failures = 0
        while True:
            try:
                async with aclosing(self._events(run, attempt, after)) as events:
                    async for event in events:
                        failures = 0
                        if isinstance(event, Output):
                            after = event.id
                        yield event
                        if isinstance(event, End):
                            return
                raise AnswerLost("the stream ended before the run did")
            except (Unreachable, AnswerLost) as connection_error:
                attempts.record(connection_error)
                if failures == self.at.retries:
                    raise attempts.final_error(connection_error)  # noqa: B904 - it has its cause
                least_s = None
            except ApiError as error:
                is_transient = error.status in wire.RETRY_CODES or error.code in _TRANSIENT
                if failures == self.at.retries or not is_transient:
                    raise
                least_s = error.retry_after_s
            await self.pause(failures, least_s)
            failures += 1

    async def _events(
        self, run: object, attempt: int | None, after: str
    ) -> AsyncGenerator[Output | End]:
        headers = {"accept": "text/event-stream", "last-event-id": after}
        query = {"follow": True, "attempt": attempt}
        ask = wire.Ask("runs_output", run, query=query, headers=headers)
        async with aclosing(self.stream(ask)) as events:
            async for event in events:
                yield read(event)

    async def stream(self, ask: wire.Ask) -> AsyncGenerator[wire.Event]:
        """Yield the server-sent events of one response. Raises ClientError."""
        request = wire.request(self.at, ask)
        parser = wire.Events()
        async with self.transport.stream(request) as answer:
            if answer.status != 200:
                raise wire.refusal(await answer.reply())
            async with aclosing(answer.chunks()) as chunks:
                async for chunk in chunks:
                    for event in parser.feed(chunk):
                        yield event


def read(event: wire.Event) -> Output | End:
    """Return an event as a record. Raises ApiError for an error event."""
    if event.name == "output":
        return msgspec.structs.replace(wire.decode_event(event, Output), id=event.id)
    if event.name == "end":
        return End(run=wire.decode_event(event, Run))
    problem = wire.decode_event(event, Problem)
    status = _EVENT_STATUSES.get(problem.code, 503)
    raise api_error(status, msgspec.json.encode(problem))


class AsyncGroup:
    """A group of a client's methods, such as ``client.jobs``."""

    def __init__(self, core: AsyncCore) -> None:
        self._core = core


class AsyncPages[T]:
    """A list that is fetched page by page while it is read: ``async for item in ...``."""

    def __init__(self, core: AsyncCore, ask: wire.Ask, kind: type[T]) -> None:
        self._core = core
        self._ask = ask
        self._kind = kind

    async def first(self) -> Page[T]:
        """Fetch only the first page."""
        return wire.page(await self._core.reply(self._ask), self._kind)

    async def pages(self) -> AsyncGenerator[Page[T]]:
        """Fetch one page after the other."""
        ask = self._ask
        while True:
            page: Page[T] = wire.page(await self._core.reply(ask), self._kind)
            yield page
            query: dict[str, Any] | None = wire.following(ask.query, page)
            if query is None:
                return
            ask = ask._replace(query=query)

    async def __aiter__(self) -> AsyncGenerator[T]:
        """Yield every item."""
        async for page in self.pages():
            for item in page.items:
                yield item
