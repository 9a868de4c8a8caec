"""The state of one Redis server, and reconnecting to it."""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from typing import Any

from redis.asyncio.connection import AbstractConnection
from redis.exceptions import ResponseError

from everbell.domain.errors import StoreError
from everbell.ports.clock import Clock
from everbell.queues.redis.connection import CommandConnection, Word, meaning

log = logging.getLogger(__name__)

FIRST_S = 0.05
MOST_S = 1.0
STEADY_S = 5.0
"""If a server fails again within this time, the pauses between attempts increase."""


class Link:
    """A Redis server as seen by one node.

    Short commands share one connection; each blocking reader has its own connection.
    While the server is unavailable, only ``_reconnect`` tries it.
    """

    def __init__(
        self,
        make: Callable[[], AbstractConnection],
        clock: Clock,
        timeout_s: float,
        where: str,
    ) -> None:
        self._make = make
        self.clock = clock
        self.timeout_s = timeout_s
        self.where = where
        self.problem = ""
        self._is_up = asyncio.Event()
        self._is_up.set()
        self._reconnecting: asyncio.Task[None] | None = None
        self._since = clock.monotonic() - STEADY_S
        self._pause_s = FIRST_S
        self._closed = False
        self._shared = self.new_connection()

    @property
    def healthy(self) -> bool:
        """Whether the server answers."""
        return self._is_up.is_set()

    def new_connection(self) -> CommandConnection:
        """Return a new connection for exclusive use."""
        return CommandConnection(self._make, self.timeout_s)

    async def up(self, wait_s: float) -> bool:
        """Wait until the server answers; return whether it does."""
        if not self._is_up.is_set():
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    await self._is_up.wait()
        return self._is_up.is_set()

    async def ask(self, *commands: tuple[Word, ...]) -> list[Any]:
        """Run short commands, even if the server isn't ``healthy``. Raises StoreError."""
        return await self.execute_on(self._shared, *commands)

    async def execute_on(
        self, connection: CommandConnection, *commands: tuple[Word, ...], wait_s: float = 0.0
    ) -> list[Any]:
        """Run commands on the given connection. Raises StoreError."""
        try:
            return await connection.call(*commands, wait_s=wait_s)
        except StoreError as error:
            self.lost(error)
            raise

    def lost(self, error: StoreError) -> None:
        """Note that the server is unavailable, and reconnect in the background."""
        problem = f"{error.message}: {self.where}; {error.hint}"
        if self._is_up.is_set():
            if self.clock.monotonic() - self._since >= STEADY_S:
                self._pause_s = FIRST_S
                log.warning("%s", problem)
            self._is_up.clear()
        self.problem = problem
        if self._reconnecting is None and not self._closed:
            self._reconnecting = asyncio.get_running_loop().create_task(self._reconnect())

    async def _reconnect(self) -> None:
        try:
            while True:
                await self.clock.sleep(self._pause_s)
                self._pause_s = min(self._pause_s * 2, MOST_S)
                try:
                    [answer] = await self._shared.call(("PING",))
                except StoreError as error:
                    self.problem = f"{error.message}: {self.where}; {error.hint}"
                    continue
                if isinstance(answer, ResponseError):
                    self.problem = words(answer, self.where)
                    continue
                break
        finally:
            self._reconnecting = None
        log.info("Redis answers: %s", self.where)
        self.problem = ""
        self._since = self.clock.monotonic()
        self._is_up.set()

    async def close(self) -> None:
        """Close the shared connection and stop background tasks. May be called twice."""
        self._closed = True
        await end(self._reconnecting)
        await self._shared.drop()


class BackgroundTask:
    """Work that runs in the background while there is some.

    ``work`` does one part of it and returns whether there is more.
    """

    def __init__(self, work: Callable[[], Awaitable[bool]]) -> None:
        self._work = work
        self._task: asyncio.Task[None] | None = None

    def begin(self) -> None:
        """Start the work unless it is running."""
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._run())
            self._task.add_done_callback(_log_failure)

    async def finish(self, within_s: float) -> None:
        """Wait for the current work, then stop."""
        task = self._task
        if task is not None:
            await asyncio.wait({task}, timeout=within_s)
        await end(task)

    async def _run(self) -> None:
        try:
            while await self._work():
                pass
        finally:
            self._task = None


async def end(task: asyncio.Task[None] | None) -> None:
    """Cancel a task and wait for its end."""
    if task is not None and not task.done():
        task.cancel()
        await asyncio.wait({task})


def _log_failure(task: asyncio.Task[None]) -> None:
    if task.cancelled():
        return
    error = task.exception()
    if error is not None:
        log.error("a background task for Redis failed", exc_info=error)


def words(error: ResponseError, where: str) -> str:
    """Return a refusal as one line."""
    message, hint = meaning(error)
    return f"{message}: {where}; {hint}"
