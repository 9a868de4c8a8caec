"""A PostgreSQL role with its own database and a limit on connections, as on a small hosted plan."""

import asyncio
import time

import asyncpg

from support.servers.postgres_server import PostgresServer


class LimitedRole:
    """Creates the role and its empty database, to which ``url`` connects."""

    def __init__(self, server: PostgresServer, limit: int) -> None:
        self._server = server
        self.name = server.new_database()
        server.sql(
            f"CREATE ROLE {self.name} LOGIN CONNECTION LIMIT {limit};"
            f" ALTER DATABASE {self.name} OWNER TO {self.name}"
        )
        self.url = server.url(self.name, self.name)

    def is_steady(self, *, at_most: int) -> bool:
        """Return whether the role has this few connections, and the same ones 5 seconds later."""
        before = asyncio.run(self.backends())
        time.sleep(5)
        return len(before) <= at_most and asyncio.run(self.backends()) == before

    async def backends(self) -> set[int]:
        """Return the server's process ids of the role's connections."""
        con = await asyncpg.connect(self._server.url())
        try:
            rows = await con.fetch("SELECT pid FROM pg_stat_activity WHERE usename = $1", self.name)
        finally:
            await con.close()
        return {row["pid"] for row in rows}
