"""Real nodes on a PostgreSQL role that may open only a few connections."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from support.limited_role import LimitedRole
from support.nodes import STEADY_NODE, NodeProcess, until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(300)]

COMMAND = {"kind": "command", "argv": ["true"]}


def node_of(role, directory):
    return NodeProcess(directory, f'{STEADY_NODE}\n[database]\nurl = "{role.url}"\n')


def test_three_nodes_with_a_frequent_job_keep_the_same_twelve_connections(
    postgres_server, tmp_path
):
    role = LimitedRole(postgres_server, 20)
    first = node_of(role, tmp_path)
    with ExitStack() as stack:
        for node in (first, first.sibling(), first.sibling()):
            until(lambda: len(asyncio.run(role.backends())) <= 12, 100, "room for a node")
            stack.enter_context(closing(node)).start()
        first.make("/jobs", {"name": "tick", "schedule": "@every 2s", "action": COMMAND})

        until(lambda: role.is_steady(at_most=12), 150, "connections that outlast two runs")
        assert "succeeded" in first.cli("run", "list")


def test_a_busy_node_with_five_connections_fails_no_request_and_no_run(postgres_server, tmp_path):
    role = LimitedRole(postgres_server, 5)
    with closing(node_of(role, tmp_path)) as node:
        node.start()

        def use(number):
            job = node.make("/jobs", {"name": f"job-{number}", "action": COMMAND})
            node.make(f"/jobs/{job['id']}/runs", {})
            return [node.call("GET", path)[0] for path in ("/jobs", "/runs", "/status")]

        with ThreadPoolExecutor(12) as clients:
            statuses = list(clients.map(use, range(60)))

        assert statuses == [[200, 200, 200]] * 60
        until(lambda: [run["state"] for run in node.runs()] == ["succeeded"] * 60, 60, "all runs")
        assert "unavailable" not in node.log()
