"""From one node on SQLite to two on PostgreSQL while jobs are due every second.

Three jobs catch up every missed slot (planned time), and start each run at most once. Each start
appends the run's id, `JOB-SLOT`, to a log outside the database.
"""

import contextlib
import subprocess
import time
from functools import partial
from pathlib import Path

import pytest

from everbell.cli.messages import EXIT_CONFLICT
from support.processes import program
from support.processes.nodes import NodeProcess, until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(300)]

SECOND_US = 1_000_000


def logging_job(name: str, log: Path) -> dict[str, object]:
    argv = ["sh", "-c", 'echo "$EVERBELL_RUN_ID" >> "$0"', str(log)]
    return {
        "name": name,
        "schedule": "@every 1s",
        "action": {"kind": "command", "argv": argv},
        "misfire": {"policy": "all", "window": 600, "max_catch_up": 1000},
        "overlap": "allow",
        "delivery": "at_most_once",
    }


def started_runs(log: Path) -> list[str]:
    return log.read_text().split() if log.exists() else []


def has_one_row_per_slot(node: NodeProcess, job_id: int, until_us: int) -> bool:
    """Return whether no slot before ``until_us`` is missing. Fail at once if one has two rows."""
    slots = [int(run["id"].split("-")[1]) for run in node.runs(f"&job={job_id}")]
    assert len(slots) == len(set(slots)), "a slot has two rows"
    every_second = set(range(min(slots), until_us, SECOND_US))
    return every_second <= set(slots)


def stop_cleanly(node: NodeProcess) -> None:
    assert node.stop() == 0


def start_and_kill_moves(node: NodeProcess, url: str) -> None:
    """Start the move four times, and kill it a little later each time."""
    for kill_after_s in (0.05, 0.1, 0.2, 0.4):
        with contextlib.suppress(subprocess.TimeoutExpired):
            program.run(["migrate", "--to", url], node.directory, timeout=kill_after_s)


@pytest.mark.parametrize("end_node", [stop_cleanly, NodeProcess.kill], ids=["stopped", "killed"])
def test_every_slot_before_while_and_after_the_move_has_one_row_and_at_most_one_start(
    new_node, postgres_server, tmp_path, end_node
):
    url = postgres_server.url(postgres_server.new_database())
    node = new_node()
    log = tmp_path / "outside.log"
    bodies = [logging_job(f"tick{number}", log) for number in range(3)]

    with contextlib.closing(node.sibling()) as second_node:
        # The jobs run on SQLite.
        node.start()
        jobs = node.make("/api/v1/jobs", bodies)
        until(lambda: len(started_runs(log)) >= 6, 20, "the jobs run")

        # While the node is running, the move is refused.
        refused = program.run(["migrate", "--to", url], node.directory)
        assert "is in use" in refused.stderr
        assert refused.returncode == EXIT_CONFLICT

        # Without the node, the move succeeds even after interruptions, and only once.
        end_node(node)
        starts_before_move = len(started_runs(log))
        start_and_kill_moves(node, url)
        node.cli("migrate", "--to", url)
        assert '"already done"' in node.cli("migrate", "--to", url, "--json")

        # A node refuses to start on the old file.
        with pytest.raises(AssertionError, match="was moved to postgresql://"):
            node.start()

        # Two nodes continue on PostgreSQL.
        config = node.directory / "everbell.toml"
        config.write_text(config.read_text() + f'\n[database]\nurl = "{url}"\n')
        node.start()
        second_node.start()
        until(lambda: len(started_runs(log)) >= starts_before_move + 30, 60, "the jobs continue")
        time.sleep(3)

        # Every slot until two seconds ago has one row, and no run has started twice.
        until_us = int((time.time() - 2) * SECOND_US)
        for job in jobs:
            is_complete = partial(has_one_row_per_slot, node, job["id"], until_us)
            until(is_complete, 20, "every slot has a run")
        starts = started_runs(log)
        assert len(starts) == len(set(starts)), "a run that starts at most once started twice"
        node.cli("verify")

        stop_cleanly(node)
        stop_cleanly(second_node)
