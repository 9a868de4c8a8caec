"""An application keeps PgBouncer's sessions busy. The nodes have their default lease."""

import asyncio
import contextlib
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import asyncpg
import pytest

from everbell.domain.times import US
from support.processes.nodes import until
from support.proof import record
from support.servers.pgbouncer import pgbouncer

pytestmark = [pytest.mark.e2e, pytest.mark.requires("pgbouncer"), pytest.mark.timeout(300)]

POOL_SIZE = 4
SMALL_POOL = ("pool_mode = transaction", f"default_pool_size = {POOL_SIZE}")
FULL_S = 10


def config(url: str) -> str:
    return f'[server]\nhost = "127.0.0.1"\nport = {{port}}\n[database]\nurl = "{url}"\n'


@contextlib.contextmanager
def application(url: str, *, clients: int, query_s: float) -> Iterator[None]:
    """Let each client send one slow query after another. The block ends with the last of them."""
    stopped = threading.Event()

    async def query_until_stopped() -> None:
        con = await asyncpg.connect(url, statement_cache_size=0)
        await con.execute(f"SELECT pg_sleep({query_s})")
        while not stopped.is_set():
            await con.execute(f"SELECT pg_sleep({query_s})")
        await con.close()

    with ThreadPoolExecutor(clients) as threads:
        running = [threads.submit(asyncio.run, query_until_stopped()) for _ in range(clients)]
        try:
            yield
        finally:
            stopped.set()
        for client in running:
            client.result()


@pytest.mark.deep
def test_commands_start_while_each_statement_waits_over_a_second(
    new_node, postgres_server, tmp_path
):
    log = tmp_path / "outside.log"
    with pgbouncer(postgres_server, *SMALL_POOL) as url:
        node = new_node(config=config(url))
        node.start()
        action = {"kind": "command", "argv": record.command(log)}
        node.make("/api/v1/jobs", {"name": "tick", "schedule": "@every 2s", "action": action})

        with application(url, clients=4 * POOL_SIZE, query_s=0.5):
            slow_from_us = record.now_us() + 3 * US

            def late_slots():
                return {line.key for line in record.read(log) if line.key.slot_us > slow_from_us}

            until(lambda: len(late_slots()) >= 2, 120, "two runs start")


def test_a_full_pool_does_not_repeat_a_running_job(new_node, postgres_server, tmp_path):
    starts = tmp_path / "starts"
    database = postgres_server.new_database()
    with pgbouncer(postgres_server, *SMALL_POOL, database=database) as url:
        pooled = new_node(config=config(url))
        pooled.start()
        command = ["sh", "-c", f"echo >> {starts}; exec sleep 600"]
        pooled.cli("job", "create", "long", "--", *command)
        pooled.cli("job", "run", "long")
        until(starts.exists, 20, "the job starts")
        direct = pooled.sibling()
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("EVERBELL_DATABASE_URL", postgres_server.url(database))
            direct.start()
        with contextlib.closing(direct):
            time.sleep(FULL_S)  # a new node judges no lease at first

            with application(url, clients=POOL_SIZE, query_s=FULL_S + 2):
                pass
            until(pooled.ready, 30, "the pooled node works again")

            assert starts.read_text() == "\n"
            assert "lost 1 node" not in direct.log()
