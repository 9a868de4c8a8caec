"""Backups and restores beside a real node on SQLite, and backups that are interrupted.

`node.cli` fails the test if the command fails. `everbell verify` fails unless every slot (planned
time) of every job is accounted for.
"""

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from everbell.cli.messages import EXIT_CONFLICT, EXIT_OK
from support.processes import program
from support.processes.nodes import NodeProcess, until

pytestmark = pytest.mark.timeout(300)


def create_eight_jobs_that_run_every_second(node: NodeProcess) -> None:
    action = {"kind": "command", "argv": ["true"]}
    job = {"schedule": "@every 1s", "overlap": "allow", "max_running": 9, "action": action}
    node.make("/api/v1/jobs", [{"name": f"j{number}", **job} for number in range(8)])


def back_up_for_six_seconds(node: NodeProcess) -> dict[str, int]:
    """Make at least three backups in a row. Return each file's name and its number of runs."""
    runs_by_file: dict[str, int] = {}
    end = time.monotonic() + 6
    while time.monotonic() < end or len(runs_by_file) < 3:
        file = f"copy{len(runs_by_file)}.db"
        summary = json.loads(node.cli("backup", file, "--json"))["data"]
        runs_by_file[file] = summary["runs"]
    return runs_by_file


def test_backups_under_load_are_consistent_and_a_node_continues_from_the_last_one(
    new_node: Callable[..., NodeProcess],
) -> None:
    node = new_node()
    node.start()
    create_eight_jobs_that_run_every_second(node)

    # The node keeps working during the backups, so later backups have more runs.
    runs_by_file = back_up_for_six_seconds(node)
    oldest, *_, newest = runs_by_file
    run_counts = list(runs_by_file.values())
    assert run_counts == sorted(run_counts)
    assert runs_by_file[newest] > runs_by_file[oldest]
    assert node.process is not None
    assert node.process.poll() is None, "the node is still running"
    assert len(node.runs()) >= runs_by_file[newest]

    # A restore is refused while the node runs.
    refused = program.run(["restore", oldest, "--yes"], node.directory)
    assert refused.returncode == EXIT_CONFLICT, refused.stderr
    assert refused.stdout == ""
    assert node.stop() == EXIT_OK

    # Each backup accounts for every slot.
    for file in runs_by_file:
        node.cli("verify", "--database", file)

    # Restore the newest backup under a hold. The node that was running in it isn't seen as crashed.
    node.cli("restore", newest, "--yes", "--hold")
    node.start()
    assert "crashed" not in node.cli("doctor", check=False)

    # The hold keeps the node from catching up on the slots since the backup.
    _, holds = node.call("GET", "/api/v1/holds")
    [hold] = holds["data"]
    time.sleep(1.5)  # longer than the jobs' interval
    runs_under_hold = node.runs()
    triggers = {run["trigger"] for run in runs_under_hold}
    assert "catch_up" not in triggers

    # After the release, the jobs continue, and no slot is missing or stored twice.
    node.cli("hold", "release", str(hold["id"]), "--missed", "once")
    until(lambda: len(node.runs()) > len(runs_under_hold), 20, "it continues after the release")
    time.sleep(2)  # two more slots of each job
    node.cli("verify")
    run_ids = [run["id"] for run in node.runs()]
    assert len(run_ids) == len(set(run_ids))


def test_a_restore_is_refused_while_a_node_is_only_paused(
    new_node: Callable[..., NodeProcess],
) -> None:
    node = new_node()
    node.start()
    node.cli("backup", "copy.db")
    assert node.process is not None

    # The paused node sends no heartbeats, but still has the database open.
    os.kill(node.process.pid, signal.SIGSTOP)
    try:
        time.sleep(2.5)
        refused = program.run(["restore", "copy.db", "--yes"], node.directory)
    finally:
        os.kill(node.process.pid, signal.SIGCONT)
    assert refused.returncode != EXIT_OK
    assert refused.stdout == ""

    # After a shutdown, the restore works, and keeps the replaced database.
    assert node.stop() == EXIT_OK
    node.cli("restore", "copy.db", "--yes")
    assert list(node.directory.glob("everbell.db.before-restore-*"))


# --- interrupted backups --------------------------------------------------------------------------
# A backup keeps its unfinished copy in a hidden directory beside its target.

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


@pytest.fixture
def installation(tmp_path: Path) -> NodeProcess:
    """A directory with a database. Its node isn't started."""
    return NodeProcess(tmp_path / "node")


@pytest.fixture
def backups(tmp_path: Path) -> Path:
    directory = tmp_path / "backups"
    directory.mkdir()
    return directory


def hidden_names(directory: Path) -> set[str]:
    return {path.name for path in directory.glob(".*")}


@contextlib.contextmanager
def stalled_backup(installation: NodeProcess, backups: Path):
    """Yield a backup process that never finishes checking its copy, and kill it afterwards."""
    command = [sys.executable, "-c", STALLED_BACKUP, "backup", backups / "stalled.db"]
    with subprocess.Popen(command, cwd=installation.directory, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline() == b"checking\n"
            yield process
        finally:
            process.kill()


def test_an_unfinished_copy_stays_until_its_own_backup_is_terminated(installation, backups):
    with stalled_backup(installation, backups) as process:
        [unfinished_copy] = hidden_names(backups)

        # Another backup to the same directory leaves the copy alone.
        installation.cli("backup", str(backups / "first.db"))
        assert hidden_names(backups) == {unfinished_copy}

        # On SIGTERM, the stalled backup removes its copy.
        process.terminate()
        process.wait(60)
        assert hidden_names(backups) == set()


def test_a_backup_removes_the_copies_of_killed_backups_but_no_other_file(installation, backups):
    installation.cli("backup", str(backups / "first.db"))
    with stalled_backup(installation, backups) as killed:
        killed.kill()
    [left_by_backup] = hidden_names(backups)
    of_another_program = f".notes.{killed.pid}.tmp"
    (backups / of_another_program).write_text("another program's")
    assert hidden_names(backups) == {left_by_backup, of_another_program}

    installation.cli("backup", str(backups / "second.db"))

    assert hidden_names(backups) == {of_another_program}
