"""A database that goes back in time under a running node: the jobs of that node continue."""

import pytest

from support.processes.nodes import STEADY_NODE, until
from support.servers.postgres_server import PostgresServer
from support.servers.rqlite_cluster import RqliteCluster

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(240)]


def lose_the_end_of_a_run(new_node, url, gate, save, go_back, *, attempts):
    """Save the database during a run, let the run end, and go back; return the node's states.

    ``attempts``: how many that run has had in the end.
    """
    node = new_node(config=STEADY_NODE + f'\n[database]\nurl = "{url}"\n')
    node.start()
    argv = ["sh", "-c", 'until test -e "$0"; do sleep 0.1; done', str(gate)]
    job = {"name": "tick", "schedule": "@every 1s", "action": {"kind": "command", "argv": argv}}
    node.make("/api/v1/jobs", job)
    [run] = until(lambda: node.runs("&state=running"), 30, "the run")

    def read():
        status, answer = node.call("GET", f"/api/v1/runs/{run['id']}")
        return status == 200 and (answer["data"]["state"], answer["data"]["attempt"])

    saved = save(node)
    gate.touch()
    until(lambda: read() == ("succeeded", 1), 30, "its end")
    go_back(node, saved)
    until(lambda: read() == ("succeeded", attempts), 60, "its recovery")
    until(lambda: len(node.runs("&state=succeeded")) > 1, 30, "later runs")
    return [one["state"] for one in node.call("GET", "/api/v1/nodes")[1]["data"]]


def test_a_job_continues_after_a_failover_to_a_standby_that_was_behind(new_node, tmp_path):
    server = PostgresServer(settings=["synchronous_commit=on"])
    try:
        lose_the_end_of_a_run(
            new_node,
            server.url(server.new_database()),
            tmp_path / "gate",
            lambda _: server.copy_data(),
            lambda _, standby: server.fail_over(standby),
            attempts=2,
        )
    finally:
        server.close()


def test_a_job_continues_after_a_restore_and_no_node_counts_as_crashed(new_node, tmp_path):
    cluster = RqliteCluster()
    try:
        states = lose_the_end_of_a_run(
            new_node,
            cluster.url,
            tmp_path / "gate",
            lambda node: node.cli("backup", "saved.db"),
            lambda node, _: node.cli("restore", "saved.db", "--yes"),
            attempts=1,  # a restore keeps the result
        )
    finally:
        cluster.close()
    assert states == ["up"]
