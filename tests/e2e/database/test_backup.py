"""Backups of a running node, one after another; each is a whole and consistent installation."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from support.processes.nodes import NodeProcess, until

pytestmark = pytest.mark.timeout(300)


def test_backups_in_a_loop_under_load_then_a_restore(new_node: Callable[..., NodeProcess]) -> None:
    node = new_node()
    node.start()
    jobs = [
        {"name": f"j{n}", "schedule": "@every 1s", "overlap": "allow", "max_running": 9,
         "action": {"kind": "command", "argv": ["true"]}}
        for n in range(8)
    ]  # fmt: skip
    node.make("/api/v1/jobs", jobs)
    counts = []
    end = time.monotonic() + 6
    while time.monotonic() < end or len(counts) < 3:
        shown = json.loads(node.cli("backup", f"copy{len(counts)}.db", "--json"))["data"]
        counts.append(shown["runs"])
    assert counts == sorted(counts)
    assert counts[-1] > counts[0]
    assert node.process is not None
    assert node.process.poll() is None
    assert len(node.runs()) >= counts[-1]
    assert node.cli("restore", "copy0.db", "--yes", check=False) == "", "refused: the node runs"
    assert node.stop() == 0
    for number in range(len(counts)):
        # Fails unless every slot is accounted for.
        node.cli("verify", "--database", f"copy{number}.db")
    node.cli("restore", f"copy{len(counts) - 1}.db", "--yes", "--hold")
    node.start()
    assert "crashed" not in node.cli("doctor", check=False)
    [hold] = node.call("GET", "/api/v1/holds")[1]["data"]
    time.sleep(1.5)
    kept = node.runs()
    assert all(run["trigger"] != "catch_up" for run in kept), "nothing starts under the hold"
    node.cli("hold", "release", str(hold["id"]), "--missed", "once")
    until(lambda: len(node.runs()) > len(kept), 20, "it continues after the release")
    time.sleep(2)
    node.cli("verify")
    ids = [run["id"] for run in node.runs()]
    assert len(ids) == len(set(ids))


def test_a_paused_node_is_a_running_one(new_node: Callable[..., NodeProcess]) -> None:
    node = new_node()
    node.start()
    node.cli("backup", "copy.db")
    assert node.process is not None
    os.kill(node.process.pid, signal.SIGSTOP)
    try:
        time.sleep(2.5)  # longer than its lease
        assert node.cli("restore", "copy.db", "--yes", check=False) == ""
    finally:
        os.kill(node.process.pid, signal.SIGCONT)
    assert node.stop() == 0
    node.cli("restore", "copy.db", "--yes")
    assert list(Path(node.directory).glob("everbell.db.before-restore-*"))


STALLED_BACKUP = """
import sys
from everbell.cli.main import main
from everbell.stores.sqlite import backup

def endless(path, _):
    with backup._opened(path) as db:
        print("checking", flush=True)
        db.execute("WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n")
backup.examine = endless
main(sys.argv[1:])
"""


def test_an_interrupted_backup_leaves_no_copy(tmp_path):
    node, backups = NodeProcess(tmp_path / "node"), tmp_path / "backups"
    backups.mkdir()

    def hidden():
        return {it.name for it in backups.glob(".*")}

    @contextlib.contextmanager
    def stalled():
        command = [sys.executable, "-c", STALLED_BACKUP, "backup", backups / "stalled.db"]
        with subprocess.Popen(command, cwd=node.directory, stdout=subprocess.PIPE) as process:
            try:
                assert process.stdout.readline() == b"checking\n"
                yield process
            finally:
                process.kill()

    with stalled() as process:
        running = hidden()
        node.cli("backup", str(backups / "first.db"))
        assert hidden() == running, "another backup leaves a running one alone"
        assert running != set(), "another backup leaves a running one alone"
        process.terminate()
        process.wait(60)
    assert hidden() == set()
    with stalled():
        pass
    shutil.copy(backups / "first.db", backups / f".monday.db.{process.pid}.tmp")  # as 1.0 left it
    (backups / f".notes.{process.pid}.tmp").write_text("another program's")
    assert len(hidden()) == 3
    node.cli("backup", str(backups / "second.db"))
    assert hidden() == {f".notes.{process.pid}.tmp"}
