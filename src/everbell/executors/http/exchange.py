"""Sends requests over a pool of connections, and stores their responses."""

from __future__ import annotations

import asyncio
import email.utils
import inspect
import logging
import socket
from collections.abc import Callable
from contextvars import ContextVar
from datetime import UTC
from functools import partial
from typing import Any

import aiohttp
from aiohttp.abc import AbstractResolver
from aiohttp.client_proto import ResponseHandler
from aiohttp.connector import Connection
from aiohttp.http import RawResponseMessage
from aiohttp.streams import StreamReader
from aiohttp.tracing import Trace
from msgspec import Struct
from yarl import URL

from everbell.config.schema import Callbacks
from everbell.domain.attempts.body_text import BodyText
from everbell.domain.errors import RefusedError
from everbell.domain.job import US
from everbell.domain.jobs.action_rules import is_plain_v4
from everbell.domain.run import Outcome
from everbell.executors.http.addresses import AddressPolicy
from everbell.executors.http.destinations import Admission, Gate
from everbell.executors.http.error_messages import (
    HEAD_MAX,
    EndlessAnswer,
    HeadTooLarge,
    error_text,
    proxy_error_text,
    status_text,
    where,
)
from everbell.executors.http.proxy import proxy_for
from everbell.executors.http.resolver import GuardedResolver, SystemResolver
from everbell.ports.clock import Clock
from everbell.ports.executor import LEASE_RECHECK_S, OutputSink

log = logging.getLogger(__name__)

MAX_RETRY_AFTER_S = 86400.0
RETRYABLE = frozenset({408, 425, 429})
KEEP_ALIVE_S = 1.5
"""Idle connections are closed before common servers close them (after 2 s or 5 s). Otherwise a
callback could be lost on a connection that the server is closing."""
INTERIM_MAX = 20
"""Interim responses (1xx) accepted before the final one."""
RECEIVED_MAX = 1024 * 1024
"""Bytes received for one response; only a small part of its body is stored."""
PIECE = 8 * 1024
"""Bytes parsed between two checks of these limits; also the maximum overhead of a body."""
_HEAD_LIMITS: dict[str, Any] = {
    name: 2 * HEAD_MAX
    for name in ("max_line_size", "max_field_size", "max_headers")
    if name in inspect.signature(aiohttp.ClientSession).parameters
}
"""aiohttp's limits, above our own. Its older versions don't limit the number of headers."""


class Signed(Struct, frozen=True):
    """Headers and body. They are created when they are sent, because the signature has the time."""

    headers: dict[str, str]
    body: bytes | None


class Request(Struct, frozen=True):
    """One request. ``max_wait_s``: how long it may wait for the rate limit of its destination.

    ``timed_out`` returns, after a cancellation, whether the reason was a timeout. ``keep_bytes`` of
    the response are stored; the rest isn't read. ``holds`` returns whether it may still be sent.
    """

    method: str
    target: URL
    sign: Callable[[], Signed]
    is_success: Callable[[int], bool]
    max_wait_s: float
    timed_out: Callable[[], bool]
    keep_bytes: int
    holds: Callable[[], bool]


_HOLDS: ContextVar[Callable[[], bool]] = ContextVar("holds")


class _LeaseInDoubt(Exception):
    """The node may have lost the run, so the request is not sent now."""


class _AnswerReader(ResponseHandler):
    """Closes the connection if a target sends endless interim responses, headers or chunks.

    aiohttp parses everything that arrives, which can block the event loop for seconds.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        self._interim = self._received = self._head = 0
        self._body: StreamReader | None = None

    def set_response_params(self, **params: Any) -> None:
        """Prepare for the next response."""
        self._interim = self._received = self._head = 0
        self._body = None
        super().set_response_params(**params)

    def data_received(self, data: bytes) -> None:
        """Parse received data, up to the limits."""
        if not data:  # aiohttp continues to parse what was counted before
            super().data_received(data)
        for start in range(0, len(data), PIECE):
            piece = data[start : start + PIECE]
            self._received += len(piece)
            super().data_received(piece)
            # Counted in whole pieces, so a head may be up to one piece larger.
            is_too_large = self._body is None and self._received - self._head > HEAD_MAX
            if is_too_large or self._is_endless():
                error = EndlessAnswer() if self._is_endless() else HeadTooLarge()
                for waiting in (self, self._body):
                    if waiting is not None:
                        waiting.set_exception(error)
                if self.transport is not None:
                    self.transport.abort()
                return

    def feed_data(self, data: tuple[RawResponseMessage, StreamReader], size: int = 0) -> None:
        """Record the head of a response, interim or final."""
        if data[0].code < 200:
            self._interim += 1
            self._head = self._received
        else:
            self._head, self._body = self._received, data[1]
        super().feed_data(data, size)

    def _is_endless(self) -> bool:
        if self._interim > INTERIM_MAX or self._received > RECEIVED_MAX:
            return True
        if self._body is None:
            return False
        # Tiny chunks cost as much as large ones.
        return self._received - self._head > PIECE + 2 * self._body.total_bytes


class _Connector(aiohttp.TCPConnector):
    """Checks again, after waiting for a connection, whether the request may still be sent."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        reader: type[ResponseHandler] = _AnswerReader
        self._factory = partial(reader, loop=self._loop)

    async def connect(
        self, req: aiohttp.ClientRequest, traces: list[Trace], timeout: aiohttp.ClientTimeout
    ) -> Connection:
        connection = await super().connect(req, traces, timeout)
        if not _HOLDS.get()():
            connection.close()
            raise _LeaseInDoubt
        return connection


class Exchange:
    """Sends requests. Cookies, redirects and the proxies of the environment are disabled."""

    def __init__(
        self,
        callbacks: Callbacks,
        clock: Clock,
        policy: AddressPolicy,
        resolver: AbstractResolver | None,
        user_agent: str,
    ) -> None:
        self._callbacks = callbacks
        self._clock = clock
        self._policy = policy
        self._resolver = resolver
        self._user_agent = user_agent
        self._sessions: dict[bool, aiohttp.ClientSession] = {}
        self._names: AbstractResolver | None = None
        self.gate = Gate(callbacks, clock)

    async def send(self, request: Request, sink: OutputSink) -> Outcome:
        """Send the request. Raises RefusedError if its address is not allowed."""
        end = self._clock.monotonic() + request.max_wait_s
        while True:
            while not request.holds():
                await self._clock.sleep(LEASE_RECHECK_S)
            admission = None
            if self.gate.active:
                left_s = max(end - self._clock.monotonic(), 0.0)
                answer = await self.gate.enter(request.target, left_s)
                if isinstance(answer, Outcome):
                    return answer
                admission = answer
            try:
                return await self._send_once(request, sink, admission)
            except _LeaseInDoubt:
                log.info("not sent to %s yet: the node's lease has expired", where(request.target))

    async def close(self) -> None:
        """Close all connections. May be called twice."""
        sessions, self._sessions = self._sessions, {}
        names, self._names = self._names, None
        await self.gate.close()
        for session in sessions.values():
            await session.close()
        if names is not None:
            await names.close()

    async def _send_once(
        self, request: Request, sink: OutputSink, admission: Admission | None
    ) -> Outcome:
        """Send the request, store the response, and report the result to the gate."""
        before = _HOLDS.set(request.holds)
        proxy = proxy_for(self._callbacks, request.target) if self._callbacks.proxy else None
        try:
            if proxy is not None:
                await self._check_name(request.target)
            signed = request.sign()
            response = await self._pool(to_proxy=proxy is not None).request(
                request.method,
                request.target,
                data=None if signed.body is None else aiohttp.BytesPayload(signed.body),
                headers=signed.headers,
                allow_redirects=False,
                proxy=proxy,
            )
        except BaseException as error:
            failed = isinstance(error, Exception) or request.timed_out()
            ours = isinstance(error, RefusedError | _LeaseInDoubt)  # the target was not called
            if admission is not None:
                admission.report("failed" if failed and not ours else "dropped")
            if ours or not isinstance(error, Exception):
                raise
            if proxy is not None and (text := proxy_error_text(error, request.target, proxy)):
                return Outcome(state="failed", error=text)
            return _failure(error, request.target)
        finally:
            _HOLDS.reset(before)
        if admission is not None:
            admission.report("failed" if response.status >= 500 else "succeeded")
        try:
            await _copy_response(response, sink, request.keep_bytes)
        except Exception as error:  # noqa: BLE001 - the executor boundary
            return _failure(error, request.target)
        finally:
            # A connection can only be reused if its response was read completely.
            if response.content.at_eof():
                response.release()
            else:
                response.close()
        return self._outcome(request, response)

    def _outcome(self, request: Request, response: aiohttp.ClientResponse) -> Outcome:
        status = response.status
        if request.is_success(status):
            return Outcome(state="succeeded", code=status)
        error = f"{where(request.target)} returned {status_text(status)}"
        if proxy_for(self._callbacks, request.target) and request.target.scheme == "http":
            error += " (or the proxy did)"
        if 300 <= status < 400:
            error += " (redirects are not followed)"
        return Outcome(
            state="failed",
            code=status,
            error=error,
            retryable=status in RETRYABLE or status >= 500,
            retry_after_s=self._retry_after(response.headers.get("retry-after")),
        )

    def _retry_after(self, text: str | None) -> float | None:
        """Return the seconds of a ``Retry-After`` header, a number or a date; None = invalid."""
        if text is None:
            return None
        text = text.strip()
        if text.isascii() and text.isdigit():
            return min(float(text[:12]), MAX_RETRY_AFTER_S)
        try:
            at = email.utils.parsedate_to_datetime(text)
            if at.tzinfo is None:
                at = at.replace(tzinfo=UTC)
            wait_s = at.timestamp() - self._clock.now_us() / US
        except (ValueError, OverflowError):
            return None
        return min(max(wait_s, 0.0), MAX_RETRY_AFTER_S)

    async def _check_name(self, target: URL) -> None:
        """Apply the address rules to a name that the proxy will connect to.

        Raises RefusedError, or OSError for an unknown name.
        """
        host = target.raw_host or ""
        if ":" in host or is_plain_v4(host):
            return  # ``check_literal`` has checked it
        try:
            await GuardedResolver(self._policy, self._resolver_of_names()).resolve(host)
        except socket.gaierror:
            if not self._callbacks.proxy_resolves:
                raise

    def _resolver_of_names(self) -> AbstractResolver:
        if self._names is None:
            self._names = self._resolver or SystemResolver()
        return self._names

    def _pool(self, *, to_proxy: bool) -> aiohttp.ClientSession:
        """Return the direct connections, or those to the proxy, which may have any address."""
        if to_proxy not in self._sessions:
            names = self._resolver_of_names()
            connector = _Connector(
                limit=self._callbacks.max_connections,
                resolver=names if to_proxy else GuardedResolver(self._policy, names),
                use_dns_cache=False,
                keepalive_timeout=KEEP_ALIVE_S,
            )
            self._sessions[to_proxy] = aiohttp.ClientSession(
                connector=connector,
                headers={"accept-encoding": "identity", "user-agent": self._user_agent},
                cookie_jar=aiohttp.DummyCookieJar(),
                trust_env=False,
                auto_decompress=False,
                timeout=aiohttp.ClientTimeout(total=None, sock_connect=None),
                **_HEAD_LIMITS,
            )
        return self._sessions[to_proxy]


def _failure(error: Exception, target: URL) -> Outcome:
    if isinstance(error, aiohttp.ClientError | OSError):
        return Outcome(state="failed", error=error_text(error, target))
    text = f"{where(target)} sent a response that can't be read ({type(error).__name__})"
    return Outcome(state="failed", error=text)


async def _copy_response(response: aiohttp.ClientResponse, sink: OutputSink, limit: int) -> None:
    """Store the status, and the text of up to ``limit`` bytes of the body."""
    content, header = response.content, response.headers.get
    text = BodyText(header("content-type", ""), header("content-encoding", ""), limit)
    # A short body arrives with the status. One write is cheaper, above all for a batch's many runs.
    data = content.read_nowait(limit) if content.is_eof() and not content.exception() else b""
    sink.write("out", f"HTTP {status_text(response.status)}\n".encode() + text.feed(data))
    left = limit - len(data)
    while left > 0 and not content.at_eof():
        try:
            data = await content.read(left)
        except EndlessAnswer:
            break
        if not data:
            break
        sink.write("out", text.feed(data))
        left -= len(data)
    if rest := text.finish():
        sink.write("out", rest)
