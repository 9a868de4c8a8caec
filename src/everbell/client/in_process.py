"""Calls the API in this process, over the database, without a server."""

import asyncio
from collections.abc import Awaitable, Callable, Generator, MutableMapping
from contextlib import AbstractAsyncContextManager
from typing import Any, Self
from urllib.parse import unquote, urlsplit

from everbell.client import wire
from everbell.client.errors import AnswerLost
from everbell.client.sync.transport import Stream, Transport

Message = MutableMapping[str, Any]
App = Callable[
    [Message, Callable[[], Awaitable[Message]], Callable[[Message], Awaitable[None]]],
    Awaitable[None],
]


class LocalTransport(Transport):
    """Calls the API's application in this process, as the administrator, without a network.

    It works whether or not a node runs, because all processes meet in the database.
    ``everbell.local`` in the ASGI scope proves the origin; no request over a socket can set it.
    ``user`` is the name of the administrator in the audit log. Use it in one thread only.
    """

    def __init__(
        self,
        opened: AbstractAsyncContextManager[App],
        timeout: float | None = None,
        user: str = "",
    ) -> None:
        super().__init__(0.0, None, stream_s=timeout)
        self.user = user
        self.runner = asyncio.Runner()
        self._closing = asyncio.Event()
        try:
            self.app = self.runner.run(self._open(opened))
        except BaseException:
            self.runner.close()
            raise

    async def _open(self, opened: AbstractAsyncContextManager[App]) -> App:
        ready: asyncio.Future[App] = asyncio.get_running_loop().create_future()

        async def keep_open() -> None:
            """Enter and leave the application in one task, as cancel scopes require."""
            async with opened as app:
                ready.set_result(app)
                await self._closing.wait()

        self._app_task = asyncio.create_task(keep_open())
        both: set[asyncio.Future[Any]] = {self._app_task, ready}
        await asyncio.wait(both, return_when=asyncio.FIRST_COMPLETED)
        if not ready.done():
            await self._app_task
        return ready.result()

    def send(self, request: wire.Request) -> wire.Reply:
        """Call the application once and read the whole response."""
        with self.stream(request) as answer:
            return answer.reply()

    def stream(self, request: wire.Request) -> Stream:
        """Call the application, and read the response while it is written, in a ``with``."""
        return LocalStream(request, self)

    def close(self) -> None:
        """Close the database."""
        if not self._app_task.done():
            self.runner.run(self._leave())
        self.runner.close()

    async def _leave(self) -> None:
        self._closing.set()
        await self._app_task


class LocalStream(Stream):
    """One call of the application."""

    def __init__(self, request: wire.Request, transport: LocalTransport) -> None:
        super().__init__(request, transport)
        self._local = transport
        self._messages: asyncio.Queue[Message | None] = asyncio.Queue()
        self._disconnected = asyncio.Event()

    def __enter__(self) -> Self:
        """Wait for the head of the response. Raises AnswerLost."""
        self._local.runner.run(self._begin())
        return self

    def __exit__(self, *_: object) -> None:
        """End the call: the application sees a client that disconnected."""
        self._local.runner.run(self._end())

    async def _begin(self) -> None:
        self._was_body_sent = False
        self._task = asyncio.create_task(self._call())
        head = await self._messages.get()
        if head is None:
            await self._task
            raise AnswerLost("the application sent no response")
        self._head = head

    async def _call(self) -> None:
        try:
            scope = _scope(self._request, self._local.user)
            await self._local.app(scope, self._receive, self._messages.put)
        finally:
            self._messages.put_nowait(None)

    async def _receive(self) -> Message:
        if not self._was_body_sent:
            self._was_body_sent = True
            return {"type": "http.request", "body": self._request.body or b""}
        await self._disconnected.wait()
        return {"type": "http.disconnect"}

    async def _end(self) -> None:
        self._disconnected.set()
        if not self._task.done():
            await asyncio.wait({self._task}, timeout=1.0)
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)

    @property
    def status(self) -> int:
        """The response's status."""
        return int(self._head["status"])

    def reply(self) -> wire.Reply:
        """Read the whole response."""
        headers = {name.decode(): value.decode() for name, value in self._head["headers"]}
        return wire.Reply(self.status, headers, b"".join(self.chunks()))

    def chunks(self) -> Generator[bytes]:
        """Yield the body as it is written. Raises AnswerLost, and TimeoutError at the deadline."""
        while chunk := self._local.runner.run(self._next()):
            yield chunk

    async def _next(self) -> bytes:
        deadline = self._local.deadline
        left_s = None if deadline is None else max(0.0, deadline - self._local.monotonic())
        async with asyncio.timeout(left_s):
            while (message := await self._messages.get()) is not None:
                if message.get("body"):
                    return bytes(message["body"])
        if error := self._task.exception():
            raise AnswerLost(f"the response is incomplete: {error}", hint="try again") from error
        return b""


def _scope(request: wire.Request, user: str) -> Message:
    url = urlsplit(request.url)
    headers = {"host": "localhost", **request.headers}
    if request.body is not None:
        headers["content-length"] = str(len(request.body))
    return {
        "type": "http",
        "asgi": {"version": "3.0", "spec_version": "2.3"},
        "http_version": "1.1",
        "method": request.method,
        "scheme": "http",
        "path": unquote(url.path),
        "raw_path": url.path.encode(),
        "query_string": url.query.encode(),
        "root_path": "",
        "headers": [(name.encode(), value.encode()) for name, value in headers.items()],
        "client": ("local", 0),
        "server": ("localhost", 0),
        "everbell.local": True,
        "everbell.user": user,
    }
