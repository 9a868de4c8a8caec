"""Connections follow a promotion, also through poolers.

A server begins on *timeline* 1, and a promotion raises that number. A process remembers the highest
timeline that it has seen, and never returns to an old primary. Only a new process that can't reach
the promoted server uses the old primary, because it can't know of the promotion.
"""

import contextlib

import pytest

from everbell.domain.errors import StoreUnavailable
from everbell.stores.postgres import PostgresStore
from everbell.stores.postgres.connection import QUICK_S, Target, connect
from everbell.stores.postgres.hosts import hosts_of
from everbell.stores.postgres.pool import Pool
from everbell.stores.postgres.transaction import PostgresSql
from support.contracts.making import node
from support.servers.pgbouncer import pgbouncer
from support.servers.postgres_server import PostgresServer

pytestmark = [pytest.mark.slow, pytest.mark.requires("postgres")]


async def port_reached(url):
    """Connect, and return the port of the server that was chosen."""
    con = await connect(Target(url))
    try:
        return await con.fetchval("SELECT inet_server_port()")
    finally:
        con.terminate()


def address_of(url):
    """Return the `host:port` of a URL."""
    return url.partition("@")[2].partition("/")[0]


def act_as_a_new_process():
    """Forget the hosts and timelines that this process has seen."""
    hosts_of.cache_clear()


async def test_the_promoted_standby_is_used_from_then_on(monkeypatch, tmp_path):
    with contextlib.ExitStack() as stack:
        # A primary and its standby each have a pooler in front of them.
        primary = PostgresServer()
        stack.callback(primary.close)
        primary.sql("CREATE ROLE cron LOGIN")  # an ordinary role may read the timeline
        standby = PostgresServer(primary=primary.url())
        stack.callback(standby.close)
        primary_pooler = address_of(stack.enter_context(pgbouncer(primary, database="postgres")))
        standby_pooler = address_of(stack.enter_context(pgbouncer(standby, database="postgres")))
        pooled = f"postgresql://postgres@{primary_pooler},{standby_pooler}/postgres"
        direct = f"postgresql://cron@127.0.0.1:{primary.port},127.0.0.1:{standby.port}/postgres"

        # A URL with both hosts leads to the primary.
        assert await port_reached(direct) == primary.port
        assert await port_reached(pooled) == primary.port

        # So do hosts from the environment, although the standby comes first.
        with monkeypatch.context() as patched:
            patched.setenv("PGHOST", "127.0.0.1,127.0.0.1")
            patched.setenv("PGPORT", f"{standby.port},{primary.port}")
            assert await port_reached("postgresql://cron@/postgres") == primary.port

        # So do hosts from a service file.
        services = tmp_path / "pg_service.conf"
        services.write_text(f"[a]\nhost=127.0.0.1,127.0.0.1\nport={standby.port},{primary.port}\n")
        monkeypatch.setenv("PGSERVICEFILE", str(services))
        assert await port_reached("postgresql://cron@/postgres?service=a") == primary.port

        # After a failover, both URLs lead to the promoted standby.
        primary.stop()
        standby.promote()
        assert await port_reached(direct) == standby.port
        assert await port_reached(pooled) == standby.port

        # The old primary comes back. Even a new process prefers the higher timeline.
        primary.start()
        act_as_a_new_process()
        assert await port_reached(direct) == standby.port

        # The promoted standby stops. This process refuses the old primary, and advises a restart.
        standby.stop()
        with pytest.raises(StoreUnavailable, match="is an old primary") as refused:
            await Pool(Target(direct), 1).take()
        assert "restart" in refused.value.hint

        # That advice works: a new process sees only the old primary, and accepts it.
        act_as_a_new_process()
        assert await port_reached(direct) == primary.port


async def probe_timelines(store):
    """Ask all hosts, and return the timeline of each server that accepts writes."""
    await store.primaries.probe()
    return [server.timeline for server in store.primaries.writable]


async def test_a_probe_finds_the_promoted_standby_without_moving_there():
    async with contextlib.AsyncExitStack() as stack:
        # The store's URL has the standby first, and then the primary under two names.
        primary = PostgresServer()
        stack.callback(primary.close)
        database = primary.migrated_database()
        standby = PostgresServer(primary=primary.url())
        stack.callback(standby.close)
        hosts = f"127.0.0.1:{standby.port},127.0.0.1:{primary.port},localhost:{primary.port}"
        url = f"postgresql://postgres@{hosts}/{database}"
        store = await PostgresStore.open(url)
        stack.push_async_callback(store.close)
        assert not store.primaries.writable  # opening has asked no host a second time

        # A probe lists the primary once.
        assert await probe_timelines(store) == [1]

        # After a promotion, both servers accept writes. New connections stay with the primary.
        standby.promote()
        assert await probe_timelines(store) == [2, 1]
        assert await port_reached(url) == primary.port

        # A server that has stopped is no longer listed.
        standby.stop()
        assert await probe_timelines(store) == [1]


async def test_a_failover_after_a_reindex_is_not_taken_for_an_older_dump(url, con):
    """New tables that lack the node's last heartbeat mean a restore. New indexes must not."""
    pool = Pool(Target(url), 1)
    await pool.own_tables.remember(PostgresSql(con, QUICK_S))
    pool.own_tables.last_heartbeat = node()  # it never reached the promoted standby

    await con.execute("REINDEX TABLE CONCURRENTLY nodes")

    try:
        pool.release(await pool.take())  # raises OlderDump if the tables seem to be new
    finally:
        await pool.close()
