"""`job edit` lets the node on its machine make the change, if that node responds."""

import json
import os
import signal
from contextlib import closing, suppress
from pathlib import Path

import apsw
import pytest

from support.callers.cli import everbell
from support.processes.nodes import NodeProcess, until

pytestmark = pytest.mark.system


@pytest.fixture
def node(tmp_path):
    with closing(NodeProcess(tmp_path)) as started:
        started.cli("job", "create", "backup", "--schedule", "0 2 1 1 *", "--", "true")
        started.start()
        yield started


def edit(node, description, **variables):
    words = ("job", "edit", "backup", "--description", description)
    return everbell(node.directory, os.environ | variables, *words)


def stored(node):
    return json.loads(node.cli("job", "get", "backup", "--json"))["data"]


def test_the_node_makes_the_change_in_the_name_of_the_person_who_used_sudo(node):
    done = edit(node, "nightly", SUDO_USER="zoë", PYTHONPROFILEIMPORTTIME="1")

    [entry, *_] = json.loads(node.cli("audit", "--json"))["data"]
    assert stored(node)["description"] == "nightly"
    assert entry["who"] == "local (zoë)"
    assert "apsw" not in done.stderr  # the command hasn't opened the database


def is_suspended(pid):
    statuses = Path(f"/proc/{pid}/task").glob("*/status")
    with suppress(OSError):  # a thread has ended meanwhile
        return all("(stopped)" in status.read_text() for status in statuses)
    return False


def suspend_between_writes(node):
    """A node that is suspended in a write would lock the database, which is another scenario."""
    with closing(apsw.Connection(str(node.directory / "everbell.db"))) as database:
        database.set_busy_timeout(60_000)
        database.execute("BEGIN IMMEDIATE")
        node.process.send_signal(signal.SIGSTOP)
        until(lambda: is_suspended(node.process.pid), 60, "the node is suspended")


def test_a_suspended_node_does_not_repeat_a_change_later(node):
    suspend_between_writes(node)
    done = edit(node, "nightly")
    node.process.send_signal(signal.SIGCONT)

    assert done.returncode == 0, done.stderr
    assert stored(node)["description"] == "nightly"
    assert stored(node)["version"] == 2
