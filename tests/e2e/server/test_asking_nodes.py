"""`stop`, `service uninstall` and a move rely on what a real node reports about itself."""

import contextlib
import os
import shutil
import subprocess
import sys
from types import SimpleNamespace

import pytest

from everbell.cli.importing import importing
from everbell.cli.importing.moving import move
from everbell.cli.server import service_host, service_unit
from support.callers.cli import everbell
from support.machines.fake_machine import MOVE, SPOOL, fake_machine
from support.processes.nodes import NodeProcess, until
from support.versions import releases

pytestmark = pytest.mark.requires("root")
UNINSTALL = ("service", "uninstall", "--delete-data", "--yes")
[RELEASE_1_4] = [release for release in releases.RELEASES if release.commit.startswith("011b1ba1")]
UNPRIVILEGED = """
from everbell.cli.main import main
from everbell.executors.process import users
from everbell.domain.errors import MissingInProcess

def refuse(who):
    raise MissingInProcess("no capabilities")

users.check_may_change_user = refuse
users._name_of = lambda uid: "everbell"
main(["start"])
"""


@contextlib.contextmanager
def started(node, release, cwd, *words):
    with (node.directory / "node.log").open("ab") as log:
        node.process = subprocess.Popen(
            [sys.executable, "-P", *words],
            cwd=cwd,
            env=releases.environment(release),
            stdout=log,
            stderr=log,
        )
    try:
        until(node.ready, 20, "the node is ready")
        yield
    finally:
        node.close()


def started_elsewhere(node, release=None):
    config = str(node.directory / "everbell.toml")
    words = ("-m", "everbell", "--config", config, "start")
    return started(node, release, node.directory.parent, *words)


def run(node, *words):
    return everbell(node.directory, os.environ, *words)


@pytest.fixture
def as_service(tmp_path, cron_root, monkeypatch):
    """Make `node` below the temporary directory the service of a machine without systemd."""
    service = service_unit.NODE._replace(
        user="no-such-user",
        home=tmp_path / "node",
        unit=cron_root / "u",
        tmp_unit=cron_root / "tmp.service",
    )
    monkeypatch.setattr(service_unit, "NODE", service)
    monkeypatch.setattr(service_host, "SYSTEMD", cron_root / "systemd")
    monkeypatch.setattr(service_host, "LINK", cron_root / "link")


@pytest.mark.usefixtures("as_service")
def test_a_node_that_was_started_elsewhere_is_stopped_but_not_from_a_copy(tmp_path):
    node = NodeProcess(tmp_path / "node")
    with started_elsewhere(node):
        copy = shutil.copytree(
            node.directory, tmp_path / "copy", ignore=shutil.ignore_patterns("*-api")
        )
        assert everbell(copy, os.environ, "stop").returncode == 5
        assert node.ready()
        done = everbell(tmp_path, os.environ, *UNINSTALL)
        assert done.returncode == 0, done.stderr
        assert node.process.poll() == 0, done.stderr
        assert not node.directory.exists()


@pytest.mark.usefixtures("as_service")
def test_nothing_is_deleted_under_a_node_that_reports_no_directory(tmp_path):
    node = releases.ReleasedNode(RELEASE_1_4, tmp_path / "node")
    with started_elsewhere(node, RELEASE_1_4):
        done = run(node, "stop")
        assert done.returncode == 6
        assert f"process {node.process.pid}" in done.stderr
        assert run(node, *UNINSTALL).returncode == 6
        (node.directory / "everbell.toml").write_text("not a configuration")
        assert run(node, *UNINSTALL).returncode == 6
        assert (node.directory / "everbell.db").exists()


def test_a_move_needs_a_node_that_will_run_its_jobs(tmp_path, cron_root, monkeypatch):
    file = fake_machine(None, cron_root, monkeypatch).write(f"{SPOOL}/root", "@daily true\n")
    node = NodeProcess(tmp_path / "node")
    with started(node, None, node.directory, "-c", UNPRIVILEGED):
        done = run(node, *MOVE)
        assert done.returncode == 6
        assert "can't run commands as root" in done.stderr
        [listed] = node.call("GET", "/api/v1/nodes")[1]["data"]
        run(node, "node", "drain", listed["name"]).check_returncode()
        done = run(node, *MOVE)
        assert done.returncode == 6
        assert "is drained" in done.stderr
    assert file.read_text() == "@daily true\n"


def test_a_node_that_reports_nothing_is_not_trusted_for_its_user_name(monkeypatch):
    monkeypatch.setattr(importing, "state", lambda: SimpleNamespace(host=lambda: "here"))
    node = {"labels": ["user=everbell"], "state": "up", "host": "here", "pid": 0}
    assert importing.can_run_as(node, "root") is None
    assert importing.can_run_as(node, "everbell")


def test_a_move_prefers_a_node_that_is_not_drained():
    node = {"state": "up", "host": "here", "roles": ["worker"], "drained": ""}
    assert move.runner_on("here", [node | {"drained": "repairs"}, node]) == node
