"""Stores for virtual time that count the work of each call: steps, or rows and pages."""

import asyncio
import inspect
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from msgspec.structs import replace

from everbell.stores.postgres import PostgresStore
from everbell.stores.sqlite import SqliteStore

STEPS = 10
"""SQLite reports its progress after this many steps."""
_HIDDEN = {"for_requests", "watch_writes", "wakeups", "primaries"}
"""Without these, a node makes all its calls through one store, and never rests."""
_RELATIONS = "SELECT array_agg(oid) FROM pg_class WHERE relnamespace = 'everbell'::regnamespace"
_REPORT_WORK = "SELECT pg_stat_force_next_flush()"
# Pages count too, because a scan of a whole index may return only one row.
_ROWS_AND_PAGES = """
    SELECT sum(pg_stat_get_tuples_returned(id) + pg_stat_get_blocks_fetched(id))::bigint
    FROM unnest($1::oid[]) id
"""


class Call(NamedTuple):
    verb: str
    args: tuple[Any, ...]
    kwargs: dict[str, Any]


class _Calls:
    """Passes each call of a store to ``measure``."""

    def __init__(self, store, measure):
        self._store = store
        self._measure = measure

    def audited(self, entry, receipt=None):
        return _Calls(self._store.audited(entry, receipt), self._measure)

    def __getattr__(self, verb):
        if verb in _HIDDEN:
            raise AttributeError(verb)
        method = getattr(self._store, verb)
        if not callable(method):
            return method

        def metered(*args, **kwargs):
            answer = method(*args, **kwargs)
            if not inspect.isawaitable(answer):
                return answer
            return self._measure(Call(verb, args, kwargs), answer)

        return metered


class _Metered:
    """``costs`` has the work of each verb of the store."""

    def __init__(self, store):
        self._store = store
        self.costs = Counter()

    def take_costs(self):
        """Return the costs since the last call."""
        costs = self.costs
        self.costs = Counter()
        return costs

    def __getattr__(self, verb):
        return getattr(_Calls(self._store, self._measure), verb)


class MeteredSqlite(_Metered):
    @classmethod
    async def open(cls, path):
        return cls(await SqliteStore.open(path, synchronous="off", inline=True))

    def __init__(self, store):
        super().__init__(store)
        self._verb = ""
        store._writer._transaction.db.set_progress_handler(self._on_progress, STEPS)

    def _on_progress(self):
        self.costs[self._verb] += STEPS
        return False

    async def _measure(self, call, work):
        self._verb = call.verb
        return await work


class MeteredPostgres(_Metered):
    """Each call blocks the caller's event loop, so it takes no virtual time."""

    @classmethod
    async def open(cls, url):
        return cls(url)

    def __init__(self, url):
        self._thread = ThreadPoolExecutor(1)
        self._runner = asyncio.Runner()
        # With one connection in the pool, `_read_total` reaches the one that has done the work.
        super().__init__(self._wait_for(PostgresStore.open(url, connections=1)))
        self._wait_for(self._store._days.ahead())
        [self._relations] = self._wait_for(self._store._session.fetch_one(_RELATIONS))
        self._total = self._wait_for(self._read_total())

    def _wait_for(self, work):
        return self._thread.submit(self._runner.run, work).result()

    async def _read_total(self):
        """Return the work of all connections so far.

        Heartbeats and presence have their own connections. Left alone, each would report its work
        about once per real second, and all of it would be charged to whichever call came next.
        """
        store = self._store
        await store._session.fetch_one(_REPORT_WORK)
        await store._heartbeat_session.fetch_one(_REPORT_WORK)
        async with store.presence._con_lock:
            if store.presence._con is not None:  # the first heartbeat opens it
                await store.presence._con.execute(_REPORT_WORK)
        [total] = await store._session.fetch_one(_ROWS_AND_PAGES, self._relations)
        return total

    async def _measure(self, call, work):
        try:
            return self._wait_for(work)
        finally:
            total = self._wait_for(self._read_total())
            self.costs[call.verb] += total - self._total
            self._total = total

    async def heartbeat(self, node):
        """Hide the server's clock, which doesn't follow virtual time."""
        reply = await self._measure(Call("heartbeat", (node,), {}), self._store.heartbeat(node))
        return replace(reply, store_us=None)

    async def close(self):
        self._wait_for(self._store.close())
        self._thread.submit(self._runner.close).result()
        self._thread.shutdown()
