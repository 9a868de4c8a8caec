"""A pool of connections that replaces lost ones, and pauses while the server is unavailable.

A store has a *main* pool, and a pool of one connection for heartbeats, so that they never wait for
a connection. A heartbeat has a deadline, so it notices that the server has stopped responding. Its
pool then reports that to the main pool, and later the recovery.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Any

import asyncpg

from everbell.domain.errors import StoreUnavailable
from everbell.stores.postgres.connection import Target, connect
from everbell.stores.postgres.errors import is_server_full, translate_refusal
from everbell.stores.postgres.gate import Gate
from everbell.stores.postgres.hosts import hosts_of
from everbell.stores.postgres.pool_size import IDLE_SIZE, PoolSize

log = logging.getLogger(__name__)

FULL_WAIT_S = 10.0
"""How long a call waits for an open connection while the server refuses further ones."""
BACKEND_EXIT_S = 0.05
"""The server counts a closed connection until its process has exited."""
SURPLUS_CHECKS = 20
"""A second in all. A heartbeat that waited beyond its deadline would close all connections."""
PAUSE_MIN_S = 0.05
PAUSE_MAX_S = 1.0
HEARTBEAT_PAUSE_MAX_S = 0.25
"""Shorter than ``PAUSE_MAX_S``, because the lease runs out during the pause."""
FAILURES = (
    OSError,
    asyncpg.PostgresError,
    asyncpg.InterfaceError,
    asyncpg.InternalClientError,
    TimeoutError,
    UnicodeEncodeError,
    OverflowError,
)
"""What the driver raises if a connection or a statement fails."""


class _UseOpenConnection(Exception):
    """The server is full, but the pool has other connections."""


class Pool:
    """Up to ``size`` connections to one server; ``pool_size`` decides how many.

    The next call replaces a lost connection. After a refused connection, the next attempt waits,
    twice as long each time; calls in between fail at once with the same error.
    """

    def __init__(
        self,
        target: Target,
        size: int,
        main: Pool | None = None,
    ) -> None:
        self.target = target
        self._main = main
        self._is_first = True
        self.size = size
        self._size: PoolSize = PoolSize(size, lambda: self._gate.demand, self._resize)
        self._gate = Gate(self._size.limit)
        self._full_error: BaseException | None = None
        self._idle: list[Any] = []
        self._busy: set[Any] = set()
        self._connecting: set[asyncio.Future[Any]] = set()
        self._is_closed = False
        self._pause_s = 0.0
        self._pause_ends_at = 0.0
        self._refusal: BaseException | None = None

    async def take(self) -> Any:
        """Return a connection for exclusive use. Raises StoreUnavailable."""
        was_refused = False
        while True:
            self._size.on_call()
            if not self._gate.try_enter():
                await self._wait_for_room(is_urgent=was_refused)
            try:
                con = await self._idle_or_new()
            except _UseOpenConnection:
                self._gate.leave()
                was_refused = True
            except BaseException:
                self._gate.leave()
                raise
            else:
                self._busy.add(con)
                return con

    async def _wait_for_room(self, *, is_urgent: bool) -> None:
        while True:
            try:
                async with asyncio.timeout(FULL_WAIT_S):
                    return await self._gate.enter(is_urgent=is_urgent)
            except TimeoutError:
                if self._full_error is not None and self._size.granted < self.size:
                    raise translate_refusal(self._full_error, self.target.where) from None
                is_urgent = True  # so that it keeps its place

    def spare_connection(self) -> None:
        """Keep one connection less while idle, from the end of the next call on."""
        self._size.idle_size = IDLE_SIZE - 1

    def request_share(self) -> int:
        """Return half of the connections that the server gives to this pool."""
        return max(1, self._size.granted // 2)

    def _open_count(self) -> int:
        return len(self._idle) + len(self._busy) + len(self._connecting)

    def _resize(self) -> None:
        """Close the idle connections above the limit, and let waiting calls use those below it."""
        # One that is still being opened doesn't count, because the server may refuse it.
        while self._idle and len(self._idle) + len(self._busy) > self._size.limit():
            self._idle.pop(0).terminate()
        self._gate.admit()

    def _on_full(self, error: BaseException, open_count: int) -> None:
        if self._full_error is None:
            refusal = translate_refusal(error, self.target.where)
            log.warning("%s; calls wait for the open ones", refusal.message)
        self._full_error = error
        self._size.on_refused(open_count)

    async def _idle_or_new(self) -> Any:
        while self._idle:
            con = self._idle.pop()
            if not con.is_closed():
                return con
        return await self._connect()

    def release(self, con: Any) -> None:
        """Return a connection to the pool; close it if it is still in a transaction."""
        self._busy.discard(con)
        if con.is_closed() or self._is_closed or con.is_in_transaction():
            con.terminate()
        else:
            self._idle.append(con)
        self._gate.leave()
        self._resize()

    def lost(self, con: Any) -> None:
        """Close a dead connection, and the idle ones, which are probably dead too."""
        con.terminate()
        while self._idle:
            self._idle.pop().terminate()

    def drop(self) -> None:
        """Close all connections, because the server doesn't respond and callers would hang.

        Until ``recovered``, most calls fail at once.
        """
        for con in (*self._busy, *self._idle):
            con.terminate()
        self._idle.clear()
        for connect_task in self._connecting:
            connect_task.cancel()
        hosts_of(self.target.url).on_silence()
        self._pause_after(TimeoutError("it does not answer"))
        if self._main is not None:
            self._main.drop()

    def recovered(self) -> None:
        """Note that the server responds, so that new connections can be opened at once."""
        self._pause_s = 0.0
        self._refusal = None
        if self._main is not None:
            self._main.recovered()

    def _pause_after(self, error: BaseException) -> None:
        pause_max_s = PAUSE_MAX_S if self._main is None else HEARTBEAT_PAUSE_MAX_S
        self._pause_s = min(max(self._pause_s * 2, PAUSE_MIN_S), pause_max_s)
        self._pause_ends_at = asyncio.get_running_loop().time() + self._pause_s
        self._refusal = error

    def single(self) -> Pool:
        """Return the pool for heartbeats, which has one connection."""
        return Pool(self.target, 1, self)

    async def extra(self) -> Any:
        """Return a new connection outside of the pool. Raises errors of the driver.

        If the server is full, the pool gives up its connections for this one, except for the last.
        Without its heartbeat and presence, the node would be declared dead.
        """
        while True:
            try:
                return await self._log_in()
            except FAILURES as error:
                self._idle = [con for con in self._idle if not con.is_closed()]
                if not is_server_full(error) or self._open_count() <= 1:
                    raise
                self._on_full(error, self._open_count() - 1)
                if not await self._close_surplus():
                    raise

    async def _close_surplus(self) -> bool:
        """Close the connections above the limit; return False if their calls don't end soon."""
        self._resize()
        for _ in range(SURPLUS_CHECKS):
            is_shrunk = self._open_count() <= self._size.granted
            await asyncio.sleep(BACKEND_EXIT_S)  # noqa: TID251 - a real server needs real time
            if is_shrunk:
                return True
        return False

    async def _log_in(self) -> Any:
        con = await connect(self.target, is_first=self._is_first)
        self._is_first = False
        return con

    async def _connect(self) -> Any:
        where = self.target.where
        if self._is_closed:
            message = f"the database is closed: {where}"
            raise StoreUnavailable(message, hint="the node is stopping; start it again")
        loop = asyncio.get_running_loop()
        if self._refusal is not None and loop.time() < self._pause_ends_at:
            raise translate_refusal(self._refusal, where) from self._refusal
        try:
            con = await self._open_connection()
        except FAILURES as error:
            if is_server_full(error) and self._open_count():
                self._on_full(error, self._open_count())
                raise _UseOpenConnection from error
            self._pause_after(error)
            raise translate_refusal(error, where) from error
        self._pause_s = 0.0
        self._refusal = None
        return con

    async def _open_connection(self) -> Any:
        """Return a new connection. Raises errors of the driver; TimeoutError if dropped."""
        log_in = self._log_in if self._main is None else self._main.extra
        connect_task = asyncio.ensure_future(log_in())
        self._connecting.add(connect_task)
        try:
            return await connect_task
        except asyncio.CancelledError:
            # The connection may have opened at the same moment, and nothing else would close it.
            if (
                connect_task.done()
                and not connect_task.cancelled()
                and connect_task.exception() is None
            ):
                connect_task.result().terminate()
            caller = asyncio.current_task()
            if caller is None or caller.cancelling():
                raise
            # The caller wasn't cancelled, so `drop` has cancelled the task.
            message = "it does not answer"
            raise TimeoutError(message) from None
        finally:
            self._connecting.discard(connect_task)

    async def close(self) -> None:
        """Close idle connections; others are closed when they are returned."""
        self._is_closed = True
        self._size.close()
        while self._idle:
            con = self._idle.pop()
            try:
                await con.close(timeout=2)
            except FAILURES:
                con.terminate()
