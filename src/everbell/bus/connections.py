"""Accepts the TCP connections of the control bus, and limits what their clients can use.

The clients are programs that send one JSON command per line, including those of keiji, another
scheduler whose protocol the bus supports.
"""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from everbell.serving.tls import Certificate, TlsListener

LINE_BYTES = 65_536
"""Maximum length of a line."""

LINE_S = 30.0
"""Seconds that a client has to send a line."""

MAX_CONNECTIONS = 200
"""If there are more, the one that has waited longest for a line is closed."""

UNREAD_BYTES = 1_048_576
"""A client that leaves more than this unread is disconnected."""

DRAIN_S = 3.0
"""Seconds that commands have to finish when the node stops."""


class Connection(asyncio.Protocol):
    """A client. Its lines are answered one after the other, even if it doesn't wait for replies.

    keiji's clients close the connection as soon as they have sent a command.
    """

    head_s = LINE_S
    """The time limit for a TLS handshake, which ``TlsListener`` reads."""

    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        self._reader = asyncio.StreamReader(limit=LINE_BYTES)
        self.task: asyncio.Task[None] | None = None
        self._transport: asyncio.Transport | None = None
        self.address = ""
        self.ended = asyncio.Event()
        """Set when the client has left, or the node stops."""
        self.errors = 0
        """How many lines in a row were refused."""
        self.login: dict[str, str] = {}
        """The headers with the API key and its secret, once the client has sent them."""

    def begin_handshake(self) -> None:
        """Count as a waiting connection while the current task does the TLS handshake."""
        self.task = asyncio.current_task()
        self._connections.enter(self)

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Start reading lines."""
        self._transport = transport
        self._reader.set_transport(transport)
        self.address = transport.get_extra_info("peername")[0]
        self.task = asyncio.get_running_loop().create_task(self._serve())
        self.task.add_done_callback(lambda _: self._connections.forget(self))
        self._connections.enter(self)

    def data_received(self, data: bytes) -> None:
        """Store data for the reader, which pauses the client if there is too much."""
        self._reader.feed_data(data)

    def eof_received(self) -> bool:
        """Keep the connection open for replies, which TLS doesn't support."""
        self._reader.feed_eof()
        return self._transport is not None and not self._transport.get_extra_info("sslcontext")

    def connection_lost(self, _: Exception | None) -> None:
        """Let commands that have arrived still be executed."""
        self.ended.set()
        self._reader.feed_eof()

    async def _serve(self) -> None:
        try:
            while line := await self._line():
                can_continue = await self._connections.answer(line, self)
                if not can_continue:
                    break
        finally:
            self._close()

    async def _line(self) -> bytes:
        """Return the next line; without a line end if the client closes; empty if there is none."""
        self._connections.waiting[self] = None
        try:
            async with asyncio.timeout(LINE_S):
                return await self._reader.readline()
        except TimeoutError:
            return b""
        except ValueError:
            self.write(b"ERROR: a line can have at most %d bytes" % LINE_BYTES)
            return b""
        finally:
            self._connections.waiting.pop(self, None)

    def write(self, data: bytes) -> None:
        """Send data, unless the client has left or doesn't read."""
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        if transport.get_write_buffer_size() > UNREAD_BYTES:
            transport.abort()
        else:
            transport.write(data)

    def leave(self) -> None:
        """Close the connection without reading more lines."""
        self._connections.forget(self)
        if self.task is not None:
            self.task.cancel()
        self._close()

    def _close(self) -> None:
        if self._transport is not None:
            self._transport.close()
            # `close` waits until the buffer is sent, which is never if the client doesn't read.
            if self._transport.get_write_buffer_size():
                asyncio.get_running_loop().call_later(LINE_S, self._transport.abort)


Answer = Callable[[bytes, Connection], Awaitable[bool]]
"""Answers one line, and returns whether the client can send more."""


class Connections:
    """All clients of the bus. ``waiting`` are those that haven't sent a line, oldest first."""

    def __init__(self, answer: Answer) -> None:
        self.answer = answer
        self.waiting: dict[Connection, None] = {}
        self._all: dict[Connection, None] = {}

    def enter(self, connection: Connection) -> None:
        """Count a new connection, and close another one if there are too many."""
        self._all[connection] = None
        self.waiting[connection] = None
        if len(self._all) > MAX_CONNECTIONS:
            longest_waiting = next(iter(self.waiting))
            longest_waiting.leave()

    def forget(self, connection: Connection) -> None:
        """Stop counting a connection."""
        self.waiting.pop(connection, None)
        self._all.pop(connection, None)

    @contextlib.asynccontextmanager
    async def accept(
        self, listener: socket.socket, certificate: Certificate | None
    ) -> AsyncIterator[None]:
        """Accept clients until the block ends, with TLS if there is a certificate."""
        server: Any
        if certificate is None:
            loop = asyncio.get_running_loop()
            server = await loop.create_server(lambda: Connection(self), sock=listener)
        else:
            new_connection: Any = lambda: Connection(self)  # noqa: E731
            server = TlsListener(listener, certificate, new_connection)
        try:
            yield
        finally:
            server.close()
            # Drop idle clients at once, end subscriptions, and give running commands a moment.
            for connection in list(self.waiting):
                connection.leave()
            for connection in self._all:
                connection.ended.set()
            tasks = [connection.task for connection in self._all if connection.task is not None]
            if tasks:
                await asyncio.wait(tasks, timeout=DRAIN_S)
            for connection in list(self._all):
                connection.leave()
