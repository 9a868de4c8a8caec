"""HTTP with aiohttp, and the clock and random numbers of the client."""

import asyncio
import random
import ssl
import time
from collections.abc import AsyncGenerator
from types import SimpleNamespace, TracebackType
from typing import Self

import aiohttp
from yarl import URL

from everbell.client.errors import AnswerLost, ClientError
from everbell.client.wire import STREAM_SILENCE_S, Reply, Request, lost_answer_hint, never_sent
from everbell.tls import https_context

CONNECT_S = 10.0
_NEVER_SENT = (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError)
_CAUGHT = (aiohttp.ClientError, TimeoutError, OSError)


class AsyncTransport:
    """Sends requests through reusable connections of one event loop."""

    def __init__(self, timeout_s: float, tls: ssl.SSLContext | None) -> None:
        self._timeout_s = timeout_s
        self._tls = tls
        self._session: aiohttp.ClientSession | None = None

    async def send(self, request: Request) -> Reply:
        """Send a request and read the whole response. Raises Unreachable, AnswerLost."""
        limit = aiohttp.ClientTimeout(total=self._timeout_s, connect=CONNECT_S)
        try:
            async with self._start(request, limit) as answer:
                return Reply(answer.status, lower(answer.headers), await answer.read())
        except _CAUGHT as error:
            raise client_error(request, error) from error

    def stream(self, request: Request) -> AsyncStream:
        """Send a request, and read the response as it arrives, in an ``async with``."""
        limit = aiohttp.ClientTimeout(total=None, connect=CONNECT_S, sock_read=STREAM_SILENCE_S)
        return AsyncStream(request, self._start(request, limit))

    def _start(
        self, request: Request, limit: aiohttp.ClientTimeout
    ) -> aiohttp.client._RequestContextManager:
        if self._session is None:
            # Proxies from the environment aren't used, because they must not see the key.
            self._session = aiohttp.ClientSession(
                cookie_jar=aiohttp.DummyCookieJar(), trace_configs=[_without_repetition()]
            )
        url = URL(request.url, encoded=True)
        if url.scheme == "https":
            self._tls = self._tls or https_context()
        return self._session.request(
            request.method,
            url,
            data=request.body,
            headers=request.headers,
            allow_redirects=False,
            ssl=self._tls or True,
            timeout=limit,
        )

    async def close(self) -> None:
        """Close the connections."""
        if self._session is not None:
            await self._session.close()
            self._session = None

    async def sleep(self, seconds: float) -> None:
        """Wait."""
        await asyncio.sleep(seconds)

    def monotonic(self) -> float:
        """Return the seconds of a monotonic clock."""
        return time.monotonic()

    def random(self) -> float:
        """Return a random number from 0 to 1."""
        return random.random()


def _without_repetition() -> aiohttp.TraceConfig:
    """Return hooks that refuse a second connection for a request that was sent.

    aiohttp repeats PUT and DELETE automatically, even conditional ones, and has no public option
    to disable that. Only AsyncCore decides on retries.
    """

    async def on_sent(_session: object, request: SimpleNamespace, _details: object) -> None:
        request.was_sent = True

    async def on_connection(_session: object, request: SimpleNamespace, _details: object) -> None:
        if hasattr(request, "was_sent"):
            raise aiohttp.ServerDisconnectedError

    hooks = aiohttp.TraceConfig()
    hooks.on_request_headers_sent.append(on_sent)
    hooks.on_connection_create_start.append(on_connection)
    hooks.on_connection_reuseconn.append(on_connection)
    return hooks


class AsyncStream:
    """A response that is read as it arrives."""

    def __init__(self, request: Request, started: aiohttp.client._RequestContextManager) -> None:
        self._request = request
        self._started = started
        self._answer: aiohttp.ClientResponse | None = None

    async def __aenter__(self) -> Self:
        """Wait for the headers of the response. Raises Unreachable, AnswerLost."""
        try:
            self._answer = await self._started.__aenter__()
        except _CAUGHT as error:
            raise client_error(self._request, error) from error
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._answer is not None:
            self._answer.close()

    @property
    def status(self) -> int:
        """The response's status."""
        assert self._answer is not None
        return self._answer.status

    async def reply(self) -> Reply:
        """Read the whole response. Raises AnswerLost."""
        assert self._answer is not None
        try:
            body = await self._answer.read()
        except _CAUGHT as error:
            raise client_error(self._request, error) from error
        return Reply(self._answer.status, lower(self._answer.headers), body)

    async def chunks(self) -> AsyncGenerator[bytes]:
        """Yield parts of the body as they arrive. Raises AnswerLost."""
        assert self._answer is not None
        try:
            async for chunk in self._answer.content.iter_any():
                yield chunk
        except _CAUGHT as error:
            raise client_error(self._request, error) from error


def lower(headers: object) -> dict[str, str]:
    """Return headers by lower-case name."""
    assert hasattr(headers, "items")
    return {str(name).lower(): str(value) for name, value in headers.items()}


def client_error(request: Request, error: Exception) -> ClientError:
    """Return our error for an error of aiohttp."""
    why = str(error) or type(error).__name__
    if isinstance(error, _NEVER_SENT):
        return never_sent(request, why)
    return AnswerLost(f"{request}: {why}", hint=lost_answer_hint(error))
