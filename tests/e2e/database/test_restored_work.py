"""With real nodes, a restore over a readable database doesn't repeat an at-most-once request."""

import contextlib
import subprocess

import pytest

from support.processes.nodes import NodeProcess, until
from support.servers.postgres_server import programs

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def request_charge(node):
    """Create jobs that write their names into the file `ran`, and request `charge`."""
    for name in ("charge", "other"):
        script = f"echo {name} >> {node.directory}/ran"
        node.cli("job", "create", name, "--delivery", "at-most-once", "--", "sh", "-c", script)
    node.cli("job", "run", "charge")


def run_requests(node):
    node.start()
    until(lambda: node.runs("&state=succeeded"), 20, "the request has run")


def assert_charged_once(node):
    """A repeat would be due before the new request of `other`."""
    node.cli("job", "run", "other")
    until(lambda: not node.runs("&state=queued,claimed,running"), 20, "all runs have ended")
    assert (node.directory / "ran").read_text().split() == ["charge", "other"]


def test_a_file(tmp_path):
    with contextlib.closing(NodeProcess(tmp_path)) as node:
        request_charge(node)
        node.cli("backup", "saved.db")
        run_requests(node)
        node.stop()

        node.cli("restore", "saved.db", "--yes")

        node.start()
        assert_charged_once(node)


def test_a_running_cluster(rqlite_cluster, tmp_path, monkeypatch):
    rqlite_cluster.empty()
    monkeypatch.setenv("EVERBELL_DATABASE_URL", rqlite_cluster.url)
    with contextlib.closing(NodeProcess(tmp_path)) as node:
        request_charge(node)
        node.cli("backup", "saved.db")
        run_requests(node)

        node.cli("restore", "saved.db", "--yes")

        until(node.ready, 20, "the node continues")
        assert_charged_once(node)


def test_a_dump_that_replaces_a_database(postgres_server, tmp_path, monkeypatch):
    previous, restored = (postgres_server.url(postgres_server.new_database()) for _ in range(2))
    monkeypatch.setenv("EVERBELL_DATABASE_URL", previous)
    with contextlib.closing(NodeProcess(tmp_path)) as node:
        request_charge(node)
        subprocess.run(
            [programs() / "pg_dump", "-Fc", "-f", tmp_path / "dump", previous], check=True
        )
        run_requests(node)
        node.stop()
        subprocess.run([programs() / "pg_restore", "-d", restored, tmp_path / "dump"], check=True)
        monkeypatch.setenv("EVERBELL_DATABASE_URL", restored)

        node.cli("restore", "--after-pg-restore", "--replaces", previous, "--yes")

        node.start()
        assert_charged_once(node)
