"""Reads a database of an older version without changing it, through an upgraded copy."""

import asyncio
from collections.abc import Awaitable, Callable

import apsw

from everbell.domain.errors import DatabaseOutdated, StoreUnavailable
from everbell.stores.sqlite.file_locks import Connection
from everbell.stores.sqlite.worker import Inline, Operation, Transaction

Load = Callable[[], Awaitable[Connection]]
"""Returns a read-only connection to a new copy."""

MIN_AGE_S = 1.0
USE_PER_COPY = 5
"""A copy is used at least this many times as long as it took to make."""


class OlderCopy:
    """Runs reading operations on a copy, and raises ``outdated`` for those that write.

    It copies again from time to time, so a command that waits for a run sees it end.
    """

    has_traces = False

    def __init__(self, load: Load, where: str, outdated: DatabaseOutdated) -> None:
        self._load = load
        self._where = where
        self._outdated = outdated
        self._copy: Inline | None = None
        self._until_s = 0.0
        self._loading = asyncio.Lock()

    async def call[T](self, operation: Operation[T], *, plain: bool = False) -> T:
        """Run an operation. Raises DatabaseOutdated, StoreError."""
        try:
            return await (await self._current()).call(operation, plain=plain)
        except StoreUnavailable as error:
            if isinstance(error.__cause__, apsw.ReadOnlyError):
                raise self._outdated from error
            raise

    async def _current(self) -> Inline:
        now = asyncio.get_running_loop().time
        async with self._loading:
            if self._copy is None or now() > self._until_s:
                await self.close()
                begun_s = now()
                self._copy = Inline(Transaction(await self._load(), self._where, write=False))
                self._until_s = now() + max(MIN_AGE_S, USE_PER_COPY * (now() - begun_s))
            return self._copy

    async def close(self) -> None:
        """Delete the copy."""
        copy = self._copy
        self._copy = None
        if copy is not None:
            await copy.close()
