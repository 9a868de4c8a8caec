"""A PostgreSQL store whose round trips are counted, for tests that keep them from growing."""

import contextlib
from collections.abc import AsyncIterator, Awaitable
from dataclasses import dataclass

from everbell.stores.postgres import PostgresStore
from support.proof.network import SilentProxy
from support.servers.postgres_server import PostgresServer


@dataclass(frozen=True)
class CountedStore:
    """A store, and the proxy through which it reaches its database at ``url``."""

    store: PostgresStore
    proxy: SilentProxy
    url: str

    async def round_trips(self, work: Awaitable[object]) -> int:
        """Await ``work``, and return its round trips.

        Preparing a statement counts too, so do the same kind of work once before.
        """
        before = self.proxy.round_trips
        await work
        return self.proxy.round_trips - before


@contextlib.asynccontextmanager
async def counted_store(server: PostgresServer) -> AsyncIterator[CountedStore]:
    """Open a store on a new database."""
    with contextlib.closing(SilentProxy("127.0.0.1", server.port)) as proxy:
        direct_url = server.url(server.migrated_database())
        url = direct_url.replace(f":{server.port}/", f":{proxy.port}/")
        # Each connection prepares its own statements, so with several the counts would vary.
        store = await PostgresStore.open(url, connections=1)
        try:
            yield CountedStore(store, proxy, url)
        finally:
            await store.close()
