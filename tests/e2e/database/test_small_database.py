"""Real nodes on a PostgreSQL role that may open only a few connections."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import psycopg
import pytest

from support.processes.nodes import STEADY_NODE, NodeProcess, until
from support.servers.limited_role import LimitedRole
from support.servers.pgbouncer import pgbouncer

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

        assert_that_load_fails_nothing(node)


def assert_that_load_fails_nothing(node):
    def use(number):
        job = node.make("/jobs", {"name": f"job-{number}", "action": COMMAND})
        node.make(f"/jobs/{job['id']}/runs", {})
        return [node.call("GET", path)[0] for path in ("/jobs", "/runs", "/status")]

    with ThreadPoolExecutor(12) as clients:
        statuses = list(clients.map(use, range(60)))

    assert statuses == [[200, 200, 200]] * 60
    until(lambda: [run["state"] for run in node.runs()] == ["succeeded"] * 60, 60, "all runs")
    assert "unavailable" not in node.log()


@contextmanager
def idle_node(role, directory):
    with closing(node_of(role, directory)) as node:
        node.start()
        until(lambda: len(asyncio.run(role.backends())) == 4, 100, "an idle pool")
        yield node


@pytest.mark.deep
def test_a_busy_node_whose_logins_are_refused_fails_nothing(postgres_server, tmp_path):
    role = LimitedRole(postgres_server, 20)
    with idle_node(role, tmp_path) as node:
        postgres_server.sql(f"ALTER ROLE {role.name} NOLOGIN")

        assert_that_load_fails_nothing(node)
        assert node.log().count("refuses the login") == 1


@pytest.mark.deep
def test_a_busy_node_whose_logins_are_slow_fails_nothing(postgres_server, tmp_path):
    role = LimitedRole(postgres_server, 20)
    with idle_node(role, tmp_path) as node, psycopg.connect(postgres_server.url()) as admin:
        # Each login reads this table, and open connections don't.
        admin.execute("LOCK TABLE pg_db_role_setting")

        assert_that_load_fails_nothing(node)


@pytest.mark.deep
@pytest.mark.requires("pgbouncer")
def test_a_busy_node_beside_a_full_pooler_fails_nothing(postgres_server, tmp_path):
    with pgbouncer(postgres_server, "pool_mode = session", "default_pool_size = 10") as url:
        node = NodeProcess(tmp_path, f'{STEADY_NODE}\n[database]\nurl = "{url}"\n')
        with closing(node), ExitStack() as application:
            node.start()
            for _ in range(6):  # each waits until the idle node has returned a session
                application.enter_context(psycopg.connect(url)).execute("SELECT")

            assert_that_load_fails_nothing(node)
