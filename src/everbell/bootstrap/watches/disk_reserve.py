"""Keeps the reserve with which an SQLite database can be written on a full disk."""

import contextlib
from collections.abc import AsyncIterator

from everbell.bootstrap.watches.side_tasks import SideTasks
from everbell.domain.errors import StoreError
from everbell.stores.sqlite import SqliteStore
from everbell.system import SystemClock

CHECK_S = 5.0


@contextlib.asynccontextmanager
async def reserve_kept(store: SqliteStore, side_tasks: SideTasks) -> AsyncIterator[None]:
    """Take the reserve before the first job can fill the disk, and renew it during the block."""

    async def take() -> None:
        with contextlib.suppress(StoreError):  # the node's loops report an unavailable database
            await store.keep_reserve()

    async def renew() -> None:
        clock = SystemClock()
        while True:
            await clock.sleep(CHECK_S)
            await take()

    await take()
    with side_tasks.running("disk reserve", renew):
        yield
