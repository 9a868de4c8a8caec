"""Connections follow a promotion, also through poolers, and never return to the old primary."""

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
    con = await connect(Target(url))
    try:
        return await con.fetchval("SELECT inet_server_port()")
    finally:
        con.terminate()


async def test_the_promoted_standby_is_used_from_then_on(monkeypatch, tmp_path):
    with contextlib.ExitStack() as stack:
        primary = PostgresServer()
        stack.callback(primary.close)
        primary.sql("CREATE ROLE cron LOGIN")  # an ordinary role may read the timeline
        standby = PostgresServer(primary=primary.url())
        stack.callback(standby.close)
        poolers = [
            stack.enter_context(pgbouncer(server, database="postgres"))
            for server in (primary, standby)
        ]
        addresses = [url.partition("@")[2].partition("/")[0] for url in poolers]
        pooled = f"postgresql://postgres@{','.join(addresses)}/postgres"
        direct = f"postgresql://cron@127.0.0.1:{primary.port},127.0.0.1:{standby.port}/postgres"
        assert await port_reached(direct) == primary.port
        assert await port_reached(pooled) == primary.port
        with monkeypatch.context() as patched:
            patched.setenv("PGHOST", "127.0.0.1,127.0.0.1")
            patched.setenv("PGPORT", f"{standby.port},{primary.port}")
            assert await port_reached("postgresql://cron@/postgres") == primary.port
        services = tmp_path / "pg_service.conf"
        services.write_text(f"[a]\nhost=127.0.0.1,127.0.0.1\nport={standby.port},{primary.port}\n")
        monkeypatch.setenv("PGSERVICEFILE", str(services))
        assert await port_reached("postgresql://cron@/postgres?service=a") == primary.port

        primary.stop()
        standby.promote()
        assert await port_reached(direct) == standby.port
        assert await port_reached(pooled) == standby.port

        primary.start()
        hosts_of.cache_clear()  # as in a new process
        assert await port_reached(direct) == standby.port

        standby.stop()
        with pytest.raises(StoreUnavailable, match="is an old primary") as refused:
            await Pool(Target(direct), 1).take()
        assert "restart" in refused.value.hint
        hosts_of.cache_clear()
        assert await port_reached(direct) == primary.port


async def test_a_probe_finds_the_promoted_standby_without_moving_there():
    async with contextlib.AsyncExitStack() as stack:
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

        async def timelines():
            await store.primaries.probe()
            return [server.timeline for server in store.primaries.writable]

        assert await timelines() == [1]
        standby.promote()
        assert await timelines() == [2, 1]
        assert await port_reached(url) == primary.port
        standby.stop()
        assert await timelines() == [1]


async def test_a_failover_after_a_reindex_is_not_taken_for_an_older_dump(url, con):
    pool = Pool(Target(url), 1)
    await pool.own_tables.remember(PostgresSql(con, QUICK_S))
    pool.own_tables.last_heartbeat = node()  # it never reached the promoted standby

    await con.execute("REINDEX TABLE CONCURRENTLY nodes")

    try:
        pool.release(await pool.take())  # raises OlderDump if the tables seem to be new
    finally:
        await pool.close()
