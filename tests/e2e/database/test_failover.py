"""Nodes and commands go on with a promoted standby, although the old primary only falls silent."""

import contextlib
import time

import pytest

from support.processes.nodes import NodeProcess, until
from support.processes.web_servers import rows
from support.servers.postgres_server import PostgresServer

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

CONFIG = '[server]\nport = {{port}}\n[database]\nurl = "{url}"\n'
TICK = {"name": "tick", "schedule": "@every 1s", "action": {"kind": "command", "argv": ["true"]}}


def test_jobs_continue_on_the_standby_when_the_primary_freezes(tmp_path):
    with contextlib.ExitStack() as stack:
        primary = PostgresServer()
        stack.callback(primary.close)
        database = primary.new_database()
        standby = PostgresServer(primary=primary.url())
        stack.callback(standby.close)
        hosts = f"127.0.0.1:{primary.port},127.0.0.1:{standby.port}"
        first = NodeProcess(
            tmp_path, CONFIG.format(url=f"postgresql://postgres@{hosts}/{database}")
        )
        for node in (first, first.sibling()):
            stack.callback(node.close)
            node.start()
        first.make("/api/v1/jobs", TICK)

        def first_start_us(since_us):
            query = f"SELECT min(started_us) FROM ledger WHERE started_us > {since_us}"
            return rows(standby.url(database), query)[0][0]

        until(lambda: first_start_us(0), 20, "a run is on the standby")
        stack.callback(primary.kill)
        primary.freeze()
        standby.promote()
        promoted_us = time.time_ns() // 1000
        started_us = until(lambda: first_start_us(promoted_us), 15, "jobs continue")
        print(f"jobs continued {(started_us - promoted_us) / 1e6:.1f} s after the promotion")

        assert "tick" in first.cli("job", "list")
        locks = "SELECT count(*) FROM nodes JOIN pg_locks ON objid = (presence & 4294967295)::oid"
        until(lambda: rows(standby.url(database), locks) == [(2,)], 15, "both hold their locks")
        assert "every slot is accounted for" in first.cli("verify")
        assert "accept writes" not in first.cli("doctor", check=False)
        primary.kill()
        primary.start()
        assert "2 servers in database.url accept writes" in first.cli("doctor", check=False)
