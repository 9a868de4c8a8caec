"""The command of the image's health check, against a real node outside a container."""

import json
import re
import signal
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from support.processes.nodes import FAST_NODE, until

pytestmark = pytest.mark.e2e

DOCKERFILE = (Path(__file__).parents[3] / "Dockerfile").read_text().replace("\\\n", "")
COMMAND = re.search(r"^HEALTHCHECK .* CMD (.*)", DOCKERFILE, re.MULTILINE)[1]


def check_health(node):
    words = json.loads(COMMAND.replace("9091", str(node.port)))
    return subprocess.run(words, capture_output=True, text=True, timeout=60)


def test_a_ready_node_passes(new_node):
    node = new_node()
    node.start()

    done = check_health(node)

    assert done.returncode == 0
    assert done.stdout == "200 OK\n"


def test_an_unready_node_fails_with_its_status(new_node):
    node = new_node(config=FAST_NODE)
    node.start()

    with closing(sqlite3.connect(node.directory / "everbell.db", timeout=30)) as blocker:
        blocker.execute("BEGIN IMMEDIATE")
        until(lambda: not node.ready(), 10, "the node notices that its database is locked")
        done = check_health(node)

    assert done.returncode == 1
    assert done.stdout == "503 Service Unavailable\n"


def test_a_node_that_hangs_fails(new_node):
    node = new_node()
    node.start()
    node.process.send_signal(signal.SIGSTOP)

    done = check_health(node)

    assert done.returncode == 1
    assert done.stdout == "no HTTP response\n"


def test_a_stopped_node_fails(new_node):
    node = new_node()
    node.start()
    node.stop()

    done = check_health(node)

    assert done.returncode == 1
    assert "Connection refused" in done.stderr
