"""SQLite plans a statement once, and reads no more of the ledger than it needs."""

from collections.abc import Iterator
from pathlib import Path

import apsw
import pytest

from everbell.ports.store import RunFilter
from everbell.stores import expiry, holds
from everbell.stores.dialect import SQLITE
from everbell.stores.history import orphans
from everbell.stores.sqlite.connection import open_read_only_file, open_reader, open_writer
from everbell.stores.sqlite.queries import history
from everbell.stores.sqlite.queries.shared import execute, run_shared
from support.contracts.making import NOW, hold

RUNS = 20_000
STEPS = 100
FILL = f"""
WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < {RUNS})
INSERT INTO runs (slot_us, job_id, trigger_id, project_id, version, state, cause, due_us, node)
    SELECT n, 1, '', 1, 1, CASE n % 1000 WHEN 7 THEN 'running' WHEN 8 THEN 'queued'
    ELSE 'succeeded' END, 'schedule', n, 'n1' FROM numbers
"""


@pytest.fixture
def file(tmp_path: Path) -> Path:
    """A database with a long ledger, in which one run of a thousand is active."""
    path = tmp_path / "everbell.db"
    db = open_writer(str(path), synchronous="off", busy_timeout_s=1)
    db.execute(FILL)
    db.close()
    return path


@pytest.fixture
def counted(file: Path) -> Iterator[tuple[apsw.Cursor, list[int]]]:
    """A cursor, and a list that grows with each hundred steps of SQLite's machine."""
    db = open_reader(str(file), busy_timeout_s=1)
    steps: list[int] = []
    db.set_progress_handler(lambda: steps.append(STEPS) or False, STEPS)
    yield db.cursor(), steps
    db.close()


def test_no_connection_plans_a_statement_again_for_each_value(file: Path) -> None:
    opened = [
        open_writer(str(file), synchronous="off", busy_timeout_s=1),
        open_reader(str(file), busy_timeout_s=1),
        open_read_only_file(str(file)),
    ]
    stable = [db.config(apsw.SQLITE_DBCONFIG_ENABLE_QPSG, -1) for db in opened]
    for db in opened:
        db.close()
    assert stable == [1, 1, 1]


def test_unfinished_runs_are_found_without_reading_the_ledger(
    counted: tuple[apsw.Cursor, list[int]],
) -> None:
    sql, steps = counted
    assert len(run_shared(sql, orphans, NOW, 100)) == RUNS // 1000
    for where in (
        RunFilter(states=("claimed", "running"), nodes=("n1",)),
        RunFilter(states=("queued",)),
        RunFilter(states=("queued", "claimed", "running"), job_id=1),
    ):
        found = [run.key.slot_us for run in history.list_runs(sql, where, 100, None)]
        assert found == sorted(found, reverse=True)
        assert len(found) == RUNS // 1000 * (2 if len(where.states) == 3 else 1)
    assert sum(steps) < RUNS


def test_a_release_finds_queued_runs_without_reading_the_ledger(file: Path) -> None:
    db = open_writer(str(file), synchronous="off", busy_timeout_s=1)
    steps: list[int] = []
    db.set_progress_handler(lambda: steps.append(STEPS) or False, STEPS)
    held = run_shared(db.cursor(), holds.add_hold, hold())
    run_shared(db.cursor(), holds.release, held.id, "skip", NOW + 1)
    db.close()
    assert sum(steps) < RUNS


def test_expired_runs_are_found_without_reading_the_ledger(
    counted: tuple[apsw.Cursor, list[int]],
) -> None:
    sql, steps = counted
    assert len(execute(sql, expiry.expired_runs(SQLITE, 5, 100)).fetchall()) == 4
    assert sum(steps) < RUNS


def test_jobs_bound_to_machines_are_found_without_reading_all_jobs(
    counted: tuple[apsw.Cursor, list[int]],
) -> None:
    """Each node asks for them every other second."""
    asked = "SELECT id FROM jobs WHERE 1 AND run_on <> '' ORDER BY id LIMIT 1000 OFFSET 0"
    [step] = counted[0].execute(f"EXPLAIN QUERY PLAN {asked}").fetchall()
    assert "jobs_bound" in str(step)


@pytest.mark.parametrize(
    "write",
    ["UPDATE runs SET state = 'succeeded', started_us = 1", "DELETE FROM runs"],
)
def test_no_index_builds_a_temporary_table_when_a_run_is_written(file: Path, write: str) -> None:
    """SQLite does that for an IN with three or more values, in each execution of the statement."""
    db = open_writer(str(file), synchronous="off", busy_timeout_s=1)
    one_run = "slot_us = 1 AND job_id = 1 AND trigger_id = ''"
    opcodes = [row[1] for row in db.execute(f"EXPLAIN {write} WHERE {one_run}")]
    db.close()
    assert "OpenWrite" in opcodes
    assert "OpenEphemeral" not in opcodes
