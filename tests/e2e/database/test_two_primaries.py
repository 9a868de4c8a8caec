"""A standby is promoted while its primary lives: no new process works against the running node."""

import contextlib
import os

import pytest

from support.processes import program
from support.processes.nodes import NodeProcess, until
from support.processes.web_servers import rows
from support.servers.postgres_server import PostgresServer

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.requires("postgres")]

CONFIG = '[server]\nport = {{port}}\n[database]\nurl = "{url}"\n'
TICK = {"name": "tick", "schedule": "@every 1h", "action": {"kind": "command", "argv": ["true"]}}


def test_changes_and_starts_are_refused_while_the_old_primary_has_a_node(tmp_path):
    with contextlib.ExitStack() as stack:
        old = PostgresServer()
        stack.callback(old.close)
        database = old.new_database()
        new = PostgresServer(primary=old.url())
        stack.callback(new.close)
        addresses = [f"127.0.0.1:{server.port}" for server in (old, new)]
        url = f"postgresql://postgres@{','.join(addresses)}/{database}"
        node = NodeProcess(tmp_path, CONFIG.format(url=url))
        stack.callback(node.close)
        node.start()
        node.make("/api/v1/jobs", TICK)

        def enabled_jobs(server):
            return rows(server.url(database), "SELECT id FROM jobs WHERE enabled")

        assert "two primaries" not in node.cli("status", check=False)
        until(lambda: enabled_jobs(new), 20, "the job is on the standby")
        new.promote()

        second_node = node.sibling()
        stack.callback(second_node.close)
        env = {**os.environ, "EVERBELL_SERVER_PORT": str(second_node.port)}
        for command in (["job", "disable", "tick"], ["start"]):
            refusal = program.run(command, node.directory, env).stderr
            assert enabled_jobs(new)
            assert f"{addresses[0]} (timeline 1, with a live node)" in refusal
            assert f"{addresses[1]} (timeline 2" in refusal
        assert "tick" in node.cli("job", "list")
        assert "The cluster has two primaries" in node.cli("status", check=False)

        node.cli("stop")
        node.cli("job", "disable", "tick")
        assert enabled_jobs(old)
        assert not enabled_jobs(new)
