"""Real nodes refuse a restored copy, and start after the command that their error names."""

import contextlib
import re
import shlex
import subprocess

import pytest

from everbell.cli.messages import EXIT_CONFLICT, EXIT_USAGE
from support.processes import program
from support.processes.nodes import STEADY_NODE, NodeProcess, until
from support.servers.postgres_server import programs


@pytest.mark.parametrize("options", [(), ("--processes", "2")], ids=["one", "several"])
def test_a_copy_runs_nothing_until_the_advised_command(tmp_path, options):
    node = NodeProcess(tmp_path / "the node")
    ran = tmp_path / "ran"
    node.cli("job", "create", "tick", "--every", "1s", "--", "touch", str(ran))
    node.cli("backup", "saved.db")
    (node.directory / "everbell.db").unlink()
    node.cli("restore", "saved.db", "--yes")

    config = str(node.directory / "everbell.toml")
    refused = program.run(["--config", config, "start", *options], tmp_path)

    # After this exit code, systemd doesn't start the service again.
    assert refused.returncode == EXIT_USAGE, refused.stderr
    assert not ran.exists()
    [advice] = set(re.findall(r"`everbell ([^`]+ --activate)`", refused.stderr))
    assert program.run(shlex.split(advice), tmp_path).returncode == 0
    with contextlib.closing(node):
        node.start()
        until(ran.exists, 20, "the job runs")


def test_a_file_with_a_live_node_is_not_replaced(tmp_path):
    with contextlib.closing(NodeProcess(tmp_path / "original")) as node:
        node.start()
        node.cli("backup", str(tmp_path / "saved.db"), "--with-secrets")
        replaces = f"--replaces=sqlite:///{node.directory}/everbell.db"

        refused = program.run(["restore", "saved.db", "--with-secrets", replaces, "-y"], tmp_path)

    assert refused.returncode == EXIT_CONFLICT, refused.stderr
    assert not (tmp_path / "everbell.db").exists()


@pytest.fixture
def dumped(postgres_server, tmp_path, monkeypatch):
    """A node whose URL names a loaded dump, and the previous URL, where its key is revoked."""
    previous, restored = (postgres_server.url(postgres_server.new_database()) for _ in range(2))
    monkeypatch.setenv("EVERBELL_DATABASE_URL", previous)
    with contextlib.closing(NodeProcess(tmp_path, STEADY_NODE)) as node:
        dump = tmp_path / "dump"
        subprocess.run([programs() / "pg_dump", "-Fc", "-f", dump, previous], check=True)
        node.cli("credential", "revoke", node.headers["x-api-key"], "--yes")
        subprocess.run([programs() / "pg_restore", "-d", restored, dump], check=True)
        monkeypatch.setenv("EVERBELL_DATABASE_URL", restored)
        yield node, previous, restored


def test_a_loaded_dump_is_a_copy(dumped):
    node, _, _ = dumped
    node.cli("restore", "--after-pg-restore", "--yes")

    refused = program.run(["start"], node.directory)

    assert refused.returncode == EXIT_USAGE
    assert "restore --activate" in refused.stderr


def test_a_dump_that_replaces_a_database_keeps_its_revocations(dumped):
    node, previous, _ = dumped
    node.cli("restore", "--after-pg-restore", "--replaces", previous, "--yes")

    node.start()

    assert node.call("GET", "/jobs")[0] == 401


def test_a_dump_does_not_replace_itself_under_another_url(dumped):
    node, _, restored = dumped
    alias = restored.replace("postgresql://", "postgres://")

    refused = program.run(["restore", "--after-pg-restore", "--replaces", alias], node.directory)

    assert "the restored database itself" in refused.stderr


def test_the_password_of_an_unreadable_database_is_not_shown(dumped, postgres_server):
    node, _, _ = dumped
    url = re.sub(r"//([^@/]*@)?", "//nobody:swordfish@", postgres_server.url("missing"), count=1)

    refused = program.run(["restore", "--after-pg-restore", "--replaces", url], node.directory)

    assert "can't be read" in refused.stderr
    assert "swordfish" not in refused.stdout + refused.stderr


def test_a_copy_stays_one_after_a_move(postgres_server, tmp_path, monkeypatch):
    node = NodeProcess(tmp_path)
    node.cli("backup", "saved.db")
    (tmp_path / "everbell.db").unlink()
    node.cli("restore", "saved.db", "--yes")
    url = postgres_server.url(postgres_server.new_database())
    node.cli("migrate", "--to", url)
    monkeypatch.setenv("EVERBELL_DATABASE_URL", url)

    refused = program.run(["start"], tmp_path)

    assert "restore --activate" in refused.stderr


def test_a_running_cluster_keeps_its_revocations(rqlite_cluster, tmp_path, monkeypatch):
    rqlite_cluster.empty()
    monkeypatch.setenv("EVERBELL_DATABASE_URL", rqlite_cluster.url)
    with contextlib.closing(NodeProcess(tmp_path)) as node:
        node.start()
        node.cli("backup", "saved.db")
        node.cli("credential", "revoke", node.headers["x-api-key"], "--yes")

        node.cli("restore", "saved.db", "--yes")

        until(node.ready, 20, "the node continues")
        assert node.call("GET", "/jobs")[0] == 401
