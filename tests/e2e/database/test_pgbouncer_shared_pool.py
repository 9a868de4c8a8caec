"""An application shares PgBouncer's sessions with Everbell, and doesn't notice.

The application has its own table `jobs`. With Everbell's `search_path` in its session, it would
query Everbell's table of that name instead.
"""

import asyncio
import contextlib
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import asyncpg
import pytest

from everbell.domain.times import US
from everbell.stores.postgres import connection
from support.processes.nodes import STEADY_NODE, NodeProcess, until
from support.proof import record
from support.servers.pgbouncer import PgBouncer

pytestmark = [pytest.mark.e2e, pytest.mark.requires("pgbouncer"), pytest.mark.timeout(240)]

POOL_SIZE = 20
SESSION_MODE = ("pool_mode = session", f"default_pool_size = {POOL_SIZE}")
TRANSACTION_MODE = ("pool_mode = transaction", f"default_pool_size = {POOL_SIZE}")
OWN_JOB = "plumber"
READ_JOBS = "SELECT string_agg(name, ', ') FROM jobs"
TRACES = """
    SELECT 'setting ' || name FROM pg_settings
    WHERE source = 'session' AND setting <> reset_val AND name <> 'application_name'
    UNION ALL SELECT 'lock ' || objid FROM pg_locks
    WHERE locktype = 'advisory' AND pid = pg_backend_pid()
    UNION ALL SELECT 'LISTEN ' || pg_listening_channels()
    UNION ALL SELECT 'statement ' || name FROM pg_prepared_statements
    WHERE name NOT LIKE 'PGBOUNCER%' -- newer versions manage these themselves
"""
POOLER_IS_DOWN = (OSError, asyncpg.ConnectionDoesNotExistError, asyncpg.InterfaceError)


@pytest.fixture
def pooler(postgres_server) -> Iterator[PgBouncer]:
    """A pooler in session mode, in front of the application's database."""
    database = postgres_server.new_database()
    postgres_server.sql(f"CREATE TABLE jobs AS SELECT '{OWN_JOB}'::text AS name", database)
    with contextlib.closing(PgBouncer(postgres_server, *SESSION_MODE, database=database)) as made:
        yield made


async def connect(pooler: PgBouncer) -> asyncpg.Connection:
    return await asyncpg.connect(pooler.url, statement_cache_size=0)


@contextlib.contextmanager
def application(pooler: PgBouncer) -> Iterator[set[str]]:
    """Keep reading the table `jobs`. Yield a set that collects the results and the errors."""
    results: set[str] = set()
    stopped = threading.Event()

    async def read_until_stopped() -> None:
        con = await connect(pooler)
        try:
            while not stopped.is_set():
                async with con.transaction():
                    results.add(await con.fetchval(READ_JOBS))
                await asyncio.sleep(0.02)
        except POOLER_IS_DOWN:
            raise
        except asyncpg.PostgresError as error:
            results.add(repr(error))
        finally:
            con.terminate()

    def keep_reading() -> None:
        while not stopped.wait(0.02):
            with contextlib.suppress(*POOLER_IS_DOWN):
                asyncio.run(read_until_stopped())

    with ThreadPoolExecutor(1) as thread:
        reading = thread.submit(keep_reading)
        try:
            yield results
        finally:
            stopped.set()
        reading.result()


async def _traces(pooler: PgBouncer) -> set[str]:
    found: set[str] = set()
    with contextlib.ExitStack() as stack:
        # Each open transaction keeps its session, so together they visit the whole pool.
        connections = []
        for _ in range(POOL_SIZE):
            con = await connect(pooler)
            stack.callback(con.terminate)
            connections.append(con)
            await con.execute("BEGIN", timeout=30)
            found |= {row[0] for row in await con.fetch(TRACES)}
        # Otherwise the pooler would close the sessions, with all that a later check could find.
        for con in connections:
            await con.execute("COMMIT")
    return found


def traces(pooler: PgBouncer) -> set[str]:
    """Return what stays in any session of a pooler in transaction mode."""
    return asyncio.run(_traces(pooler))


async def log_in(url: str) -> None:
    con = await connection.connect(connection.Target(url))
    await con.close()


def start_ticking(node: NodeProcess) -> None:
    """Start a node, and create a job that logs a start every second."""
    node.start()
    action = {"kind": "command", "argv": record.command(node.directory / "outside.log")}
    node.make("/api/v1/jobs", {"name": "tick", "schedule": "@every 1s", "action": action})
    wait_for_new_run(node)


def has_run_since(node: NodeProcess, since_us: int) -> bool:
    """Return whether a slot has run that the node can't have claimed by that time."""
    lines = record.read(node.directory / "outside.log")
    return any(line.key.slot_us > since_us + US for line in lines)


def wait_for_new_run(node: NodeProcess) -> None:
    until(partial(has_run_since, node, record.now_us()), 20, "the job runs")


@pytest.fixture
def node(new_node, pooler) -> NodeProcess:
    """A node behind the pooler, not started."""
    return new_node(config=f'{STEADY_NODE}\n[database]\nurl = "{pooler.url}"\n')


def test_the_check_finds_each_kind_of_trace(pooler):
    async def leave_traces():
        con = await connect(pooler)
        await con.execute("SET search_path = other; SELECT pg_advisory_lock(7)")
        await con.execute("LISTEN news; PREPARE one AS SELECT")
        await con.close()

    pooler.restart(*TRANSACTION_MODE)

    asyncio.run(leave_traces())

    assert traces(pooler) == {"setting search_path", "lock 7", "LISTEN news", "statement one"}


def test_a_restart_into_transaction_mode_does_not_disturb_the_application(pooler, node):
    with application(pooler) as results:
        start_ticking(node)

        pooler.restart(*TRANSACTION_MODE)
        restarted_us = record.now_us()
        until(lambda: results != {OWN_JOB} or has_run_since(node, restarted_us), 20, "the job runs")

    assert results == {OWN_JOB}
    assert traces(pooler) == set()


def test_a_reload_into_transaction_mode_does_not_disturb_the_application(pooler, node):
    start_ticking(node)

    pooler.reload(*TRANSACTION_MODE)
    with application(pooler) as results:
        wait_for_new_run(node)

    assert results == {OWN_JOB}
    assert traces(pooler) == set()


def test_two_poolers_at_one_address_keep_no_trace_of_a_login(postgres_server, pooler):
    settings = (*TRANSACTION_MODE, "so_reuseport = 1")
    pooler.restart(*settings)
    with contextlib.closing(PgBouncer(postgres_server, *settings, beside=pooler)):
        # Each login reaches either pooler, so try many.
        for number in range(20):
            # A process remembers what it has found at a URL, so each login gets another one.
            asyncio.run(log_in(f"{pooler.url}?connect_timeout={30 + number}"))

        found = traces(pooler) | traces(pooler)

    assert found == set()


def test_a_move_to_the_shared_database_and_back_leaves_no_trace(pooler, new_node):
    pooler.restart(*TRANSACTION_MODE)
    node = new_node()
    node.cli("job", "create", "backup", "--", "true")
    config = node.directory / "everbell.toml"
    without_database = config.read_text()

    with application(pooler) as results:
        # The move into the application's database.
        node.cli("migrate", "--to", pooler.url)
        assert traces(pooler) == set()

        # A node runs the job there, and shuts down.
        config.write_text(f'{without_database}\n[database]\nurl = "{pooler.url}"\n')
        node.start()
        node.cli("job", "run", "backup", "--wait")
        assert node.stop() == 0
        assert traces(pooler) == set()

        # The move back into a file.
        node.cli("migrate", "--to", "sqlite:///new.db")
        assert traces(pooler) == set()

    assert results == {OWN_JOB}
    config.write_text(f'{without_database}\n[database]\nurl = "sqlite:///new.db"\n')
    assert "backup" in node.cli("job", "list")
