"""From one node on SQLite to two on PostgreSQL while jobs are due every second."""

from __future__ import annotations

import contextlib
import subprocess
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from support.processes import program
from support.processes.nodes import NodeProcess, until
from support.servers.postgres_server import PostgresServer

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(300)]


def written(log: Path) -> list[str]:
    return log.read_text().split() if log.exists() else []


def has_all_slots(node: NodeProcess, job_id: int, until_us: int) -> bool:
    slots = [int(run["id"].split("-")[1]) for run in node.runs(f"&job={job_id}")]
    assert len(slots) == len(set(slots))
    return set(range(min(slots), until_us, 1_000_000)) <= set(slots)


@pytest.mark.parametrize("end", ["stopped", "killed"])
def test_every_slot_before_while_and_after_the_move_has_one_row_and_at_most_one_start(
    new_node: Callable[..., NodeProcess], postgres_server: PostgresServer, tmp_path: Path, end: str
) -> None:
    url = postgres_server.url(postgres_server.new_database())
    node = new_node()
    other = node.sibling()
    log = tmp_path / "outside.log"
    argv = ["sh", "-c", 'echo "$EVERBELL_RUN_ID" >> "$0"', str(log)]
    jobs = [
        {
            "name": f"tick{number}",
            "schedule": "@every 1s",
            "action": {"kind": "command", "argv": argv},
            "misfire": {"policy": "all", "window": 600, "max_catch_up": 1000},
            "overlap": "allow",
            "delivery": "at_most_once",
        }
        for number in range(3)
    ]
    try:
        node.start()
        made = node.make("/api/v1/jobs", jobs)
        until(lambda: len(written(log)) >= 6, 20, "it runs")
        refused = program.run(["migrate", "--to", url], node.directory)
        assert "is in use" in refused.stderr
        assert refused.returncode == 6
        assert node.stop() == 0 if end == "stopped" else not node.kill()
        begun = len(written(log))
        move_although_killed(node, url)
        with pytest.raises(AssertionError, match="was moved to postgresql://"):
            node.start()
        config = node.directory / "everbell.toml"
        config.write_text(config.read_text() + f'\n[database]\nurl = "{url}"\n')
        node.start()
        other.start()
        until(lambda: len(written(log)) >= begun + 30, 60, "it continues where it stopped")
        time.sleep(3)
        until_us = int((time.time() - 2) * 1_000_000)
        for job in made:
            until(partial(has_all_slots, node, job["id"], until_us), 20, "every slot has a run")
        found = written(log)
        assert len(found) == len(set(found)), "a run that starts at most once started twice"
        node.cli("verify")
        assert node.stop() == 0
        assert other.stop() == 0
    finally:
        other.close()


def move_although_killed(node: NodeProcess, url: str) -> None:
    for wait_s in (0.05, 0.1, 0.2, 0.4):
        with contextlib.suppress(subprocess.TimeoutExpired):
            program.run(["migrate", "--to", url], node.directory, timeout=wait_s)
    node.cli("migrate", "--to", url)
    assert '"already done"' in node.cli("migrate", "--to", url, "--json")
