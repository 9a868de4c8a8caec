"""`stop`, `service uninstall` and a move rely on what a real node reports about itself.

A node reports its directory, and whether it can run commands as other users.
A *move* imports a machine's crontabs and switches them off, so it needs a node that can run them.
"""

import contextlib
import os
import shutil
import subprocess
import sys
from types import SimpleNamespace

import pytest

from everbell.cli.importing import importing
from everbell.cli.importing.moving import move
from everbell.cli.messages import EXIT_CONFLICT, EXIT_NOT_FOUND, EXIT_OK
from everbell.cli.server import service_host, service_unit
from support.callers.cli import everbell
from support.machines.fake_machine import MOVE, SPOOL, fake_machine
from support.processes.nodes import NodeProcess, until
from support.versions import releases

pytestmark = pytest.mark.requires("root")
THIS_VERSION = None
UNINSTALL = ("service", "uninstall", "--delete-data", "--yes")
APPLICATION = """
import time
from everbell import Everbell

Everbell("shop").start_background()
time.sleep(600)
"""
"""A program with an embedded node, which reports no directory."""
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
"""A program that starts a node which seems to be the user `everbell`, and can't switch users."""


@contextlib.contextmanager
def started(node, release, cwd, *words):
    """Run a node as `python WORDS` with the files of a release, and kill it afterwards."""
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


def started_elsewhere(node, release):
    """Run a node outside its directory, so that its working directory doesn't identify it."""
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
    with started_elsewhere(node, THIS_VERSION):
        # The database in a copy of the directory lists the node too, but `stop` leaves it running.
        without_socket = shutil.ignore_patterns("*-api")
        copy = shutil.copytree(node.directory, tmp_path / "copy", ignore=without_socket)
        stop = everbell(copy, os.environ, "stop")
        assert stop.returncode == EXIT_NOT_FOUND
        assert node.ready()

        # Uninstalling the service finds the node, shuts it down cleanly, and deletes its directory.
        uninstall = everbell(tmp_path, os.environ, *UNINSTALL)
        assert uninstall.returncode == EXIT_OK, uninstall.stderr
        assert node.process.poll() == EXIT_OK, uninstall.stderr
        assert not node.directory.exists()


@pytest.mark.usefixtures("as_service")
def test_nothing_is_deleted_under_a_node_that_reports_no_directory(tmp_path):
    node = NodeProcess(tmp_path / "node")
    with contextlib.closing(node):
        node.process = subprocess.Popen([sys.executable, "-c", APPLICATION], cwd=node.directory)
        until(lambda: node.cli("node", "list", "-q"), 20, "the node has started")

        # `stop` leaves the application alone.
        assert run(node, "stop").returncode == EXIT_NOT_FOUND
        assert node.process.poll() is None

        # Uninstalling is refused.
        assert run(node, *UNINSTALL).returncode == EXIT_CONFLICT

        # It is refused even if the configuration can't be read, and the database survives.
        (node.directory / "everbell.toml").write_text("not a configuration")
        assert run(node, *UNINSTALL).returncode == EXIT_CONFLICT
        assert (node.directory / "everbell.db").exists()


def test_a_move_needs_a_node_that_will_run_its_jobs(tmp_path, cron_root, monkeypatch):
    machine = fake_machine(None, cron_root, monkeypatch)
    roots_crontab = machine.write(f"{SPOOL}/root", "@daily true\n")
    node = NodeProcess(tmp_path / "node")
    with started(node, THIS_VERSION, node.directory, "-c", UNPRIVILEGED):
        # The move is refused, because the only node can't run root's commands.
        refused = run(node, *MOVE)
        assert refused.returncode == EXIT_CONFLICT
        assert "can't run commands as root" in refused.stderr

        # Once the node is drained, the refusal names that reason.
        [listed] = node.call("GET", "/api/v1/nodes")[1]["data"]
        run(node, "node", "drain", listed["name"]).check_returncode()
        refused = run(node, *MOVE)
        assert refused.returncode == EXIT_CONFLICT
        assert "is drained" in refused.stderr

    # Neither attempt has touched the crontab.
    assert roots_crontab.read_text() == "@daily true\n"


def test_a_node_that_reports_nothing_is_only_known_to_run_commands_as_itself(monkeypatch):
    monkeypatch.setattr(importing, "state", lambda: SimpleNamespace(host=lambda: "here"))
    # No label says whether the node can switch users, and pid 0 has no process to inspect.
    node = {"labels": ["user=everbell"], "state": "up", "host": "here", "pid": 0}

    assert importing.can_run_as(node, "root") is None  # None means unknown
    assert importing.can_run_as(node, "everbell") is True


def test_a_move_prefers_a_node_that_is_not_drained():
    available = {"state": "up", "host": "here", "roles": ["worker"], "drained": ""}
    drained = available | {"drained": "repairs"}

    assert move.runner_on("here", [drained, available]) == available
