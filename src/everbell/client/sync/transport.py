"""HTTP by the standard library, with this client's clock and randomness. Thread-safe."""

import random
import select
import socket
import ssl
import time
from collections import defaultdict
from collections.abc import Generator
from contextlib import suppress
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from types import TracebackType
from typing import Self
from urllib.parse import urlsplit

from everbell.client.errors import AnswerLost
from everbell.client.wire import STREAM_SILENCE_S, Reply, Request, lost_answer_hint, never_sent
from everbell.tls import https_context

CONNECT_S = 10.0


class Transport:
    """Sends requests over kept connections. The environment's proxies never see the key.

    ``socket_path``: connect to this Unix socket instead of the address in the URL. ``stream_s``:
    all streams together may take this time, then they raise TimeoutError.
    """

    def __init__(
        self,
        timeout_s: float,
        tls: ssl.SSLContext | None,
        *,
        socket_path: str | None = None,
        stream_s: float | None = None,
    ) -> None:
        self._timeout_s = timeout_s
        self._tls = tls
        self._socket_path = socket_path
        self.deadline = None if stream_s is None else self.monotonic() + stream_s
        self._idle: defaultdict[tuple[str, str], list[HTTPConnection]] = defaultdict(list)

    def send(self, request: Request) -> Reply:
        """Send and read the whole answer. Raises Unreachable, AnswerLost."""
        connection = self.connect(request, self._timeout_s)
        try:
            answer = ask(connection, request)
            reply = Reply(answer.status, lower(answer), answer.read())
        except (OSError, HTTPException) as error:
            connection.close()
            raise answer_lost(request, error) from error
        if connection.sock is not None:
            self._idle[origin(request)].append(connection)
        return reply

    def stream(self, request: Request) -> Stream:
        """Send, and read the answer as it comes, in a ``with``."""
        return Stream(request, self)

    def connect(self, request: Request, timeout_s: float) -> HTTPConnection:
        """Return a connection that is ready for a request. Raises Unreachable."""
        idle = self._idle[origin(request)]
        while idle:
            # Another thread may have taken the last one.
            with suppress(IndexError):
                connection = idle.pop()
                if not _is_dropped(connection.sock):
                    connection.sock.settimeout(timeout_s)
                    return connection
                connection.close()
        url = urlsplit(request.url)
        limit_s = min(CONNECT_S, timeout_s)
        assert url.hostname is not None, "checked when the client was made"
        if url.scheme == "https":
            self._tls = self._tls or https_context()
            connection = HTTPSConnection(url.hostname, url.port, timeout=limit_s, context=self._tls)
        else:
            connection = HTTPConnection(url.hostname, url.port, timeout=limit_s)
        try:
            if self._socket_path is None:
                connection.connect()
            else:
                connection.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
                connection.sock.settimeout(limit_s)
                connection.sock.connect(self._socket_path)
        except OSError as error:
            connection.close()
            raise never_sent(request, _reason(error)) from error
        connection.sock.settimeout(timeout_s)
        return connection

    def close(self) -> None:
        """Close the connections."""
        for idle in self._idle.values():
            while idle:
                idle.pop().close()

    def sleep(self, seconds: float) -> None:
        """Wait."""
        time.sleep(seconds)

    def monotonic(self) -> float:
        """Return seconds since some moment."""
        return time.monotonic()

    def random(self) -> float:
        """Return a number, 0 to 1."""
        return random.random()


class Stream:
    """An answer that is read as it comes."""

    def __init__(self, request: Request, transport: Transport) -> None:
        self._request = request
        self._transport = transport

    def __enter__(self) -> Self:
        """Wait for the head of the answer. Raises Unreachable, AnswerLost."""
        self._connection = self._transport.connect(self._request, STREAM_SILENCE_S)
        # The connection lets go of its socket when the answer is the last one on it.
        self._socket = self._connection.sock
        try:
            self._answer = ask(self._connection, self._request)
        except (OSError, HTTPException) as error:
            self._connection.close()
            raise answer_lost(self._request, error) from error
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        # Not to be used again: the rest of the stream is still to come.
        self._answer.close()
        self._connection.close()

    @property
    def status(self) -> int:
        """The answer's status."""
        return self._answer.status

    def reply(self) -> Reply:
        """Read the whole answer. Raises AnswerLost."""
        try:
            return Reply(self._answer.status, lower(self._answer), self._answer.read())
        except (OSError, HTTPException) as error:
            raise answer_lost(self._request, error) from error

    def chunks(self) -> Generator[bytes]:
        """Yield the body's bytes as they come. Raises AnswerLost, TimeoutError at the deadline."""
        while True:
            left_s = self._left_s()
            self._socket.settimeout(min(STREAM_SILENCE_S, left_s))
            try:
                chunk = self._answer.read1(65536)
            except (OSError, HTTPException) as error:
                self._left_s()  # raises TimeoutError if the deadline ended the read
                raise answer_lost(self._request, error) from error
            if not chunk:
                return
            yield chunk

    def _left_s(self) -> float:
        if self._transport.deadline is None:
            return STREAM_SILENCE_S
        left_s = self._transport.deadline - self._transport.monotonic()
        if left_s <= 0:
            raise TimeoutError
        return left_s


def origin(request: Request) -> tuple[str, str]:
    """Return what a connection can be used for: scheme and address."""
    url = urlsplit(request.url)
    return url.scheme, url.netloc


def ask(connection: HTTPConnection, request: Request) -> HTTPResponse:
    """Send a request and read the head of its answer. Raises OSError, HTTPException."""
    url = urlsplit(request.url)
    target = f"{url.path}?{url.query}" if url.query else url.path
    connection.request(request.method, target, request.body, request.headers)
    return connection.getresponse()


def lower(answer: HTTPResponse) -> dict[str, str]:
    """Return headers by lower-case name."""
    return {name.lower(): value for name, value in answer.getheaders()}


def _is_dropped(sock: socket.socket) -> bool:
    """Return whether the server closed an idle connection. Only then is there anything to read."""
    poll = select.poll()
    poll.register(sock, select.POLLIN)
    return bool(poll.poll(0))


def _reason(error: Exception) -> str:
    return getattr(error, "strerror", None) or str(error) or type(error).__name__


def answer_lost(request: Request, error: Exception) -> AnswerLost:
    """Return the error for an answer that did not come, or not as a whole."""
    hint = lost_answer_hint(error)
    if isinstance(error, ConnectionResetError) and request.url.startswith("http:"):
        hint += "; if the server uses TLS, write https://"
    return AnswerLost(f"{request}: {_reason(error)}", hint=hint)
