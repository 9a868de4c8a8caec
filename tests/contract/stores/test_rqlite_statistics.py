"""Each member of rqlite may have its own statistics. They change neither results nor costs."""

from __future__ import annotations

import re

import apsw
import pytest

from everbell.config.addresses import rqlite_address
from everbell.stores.rqlite import Client, RqliteStore, decisions, ledger, queued, updates
from everbell.stores.rqlite.replay import Recording
from everbell.stores.rqlite.schema import OWN
from everbell.stores.rqlite.statements import Result, Statement
from everbell.stores.sqlite.connection import migrations
from everbell.telemetry.clock import SystemClock, SystemEntropy
from support import contracts
from support.servers.rqlite_cluster import RqliteCluster, statistics_script

BATCH_STATEMENTS = {
    f"{module.__name__.rpartition('.')[2]}.{name}": text
    for module in (decisions, ledger, queued)
    for name, text in vars(module).items()
    if name.startswith("_") and isinstance(text, str)
    if text.lstrip().startswith(("UPDATE", "INSERT", "REPLACE", "SELECT"))
}
# These are the names and aliases of the tables that grow with the number of runs or jobs.
SCAN_OF_LARGE_TABLE = re.compile(r"SCAN (runs|r|own|jobs|j)\b|SEARCH (runs|r|own|jobs|j) .*ANY\(")
# In UTF-16, the last two texts would have the opposite order.
VALUES = [None, -1, 9, 10, "", "a", "a b", "a'", "B", "é", "\uff5e", "\U0001f514"]


def _schema() -> str:
    return ";".join([OWN, *(sql for _, sql in migrations())])


@pytest.fixture
async def with_tables(rqlite_cluster: RqliteCluster) -> RqliteCluster:
    store = await rqlite_cluster.open_store()
    await store.close()
    return rqlite_cluster


def _guard(rows: list[object], current_rows: list[object]) -> Statement:
    """Return the guard of a query that has returned ``rows``, and now returns ``current_rows``."""
    query = "VALUES " + ", ".join("(?)" for _ in current_rows)
    recording = Recording()
    with pytest.raises(BaseException, match=r"^$"):  # the recording waits for the result
        recording.execute(f"SELECT * FROM ({query})", current_rows)
    [step] = recording.steps
    step.result = Result(columns=["value"], values=[[value] for value in rows])
    recording.rewind()
    recording.execute(step.sql, current_rows)
    [guard] = step.guards
    return guard


@pytest.mark.parametrize(
    ("current_rows", "fails"),
    [
        (VALUES, False),
        (VALUES[::-1], False),
        (VALUES[1:], True),
        ([*VALUES, "a"], True),
        ([*VALUES[1:], "other"], True),
    ],
)
def test_a_guard_compares_rows_but_not_their_order(
    with_tables: RqliteCluster, current_rows: list[object], *, fails: bool
) -> None:
    answer = with_tables.nodes[0].ask("/db/execute", [_guard(VALUES, current_rows)])
    assert (b"constraint failed: guard" in answer) == fails
    assert (b"error" in answer) == fails


@pytest.mark.parametrize("queued_runs", [0, 1])
@pytest.mark.parametrize(("jobs", "runs"), [(0, 0), (2, 3), (5, 30), (20, 5000)])
def test_no_batch_scans_runs_or_jobs(jobs: int, runs: int, queued_runs: int) -> None:
    """The statistics are from a small database, which may have grown since.

    A local SQLite makes the plans, because rqlite doesn't explain writes.
    """
    db = apsw.Connection(":memory:")
    db.execute(_schema()).fetchall()
    db.execute(statistics_script(jobs=jobs, runs=runs, queued_runs=queued_runs))
    scans = []
    for name, text in BATCH_STATEMENTS.items():
        values = dict.fromkeys(re.findall(r":([a-z_]+)", text), "[]")
        plan = db.execute(f"EXPLAIN QUERY PLAN {text}", values).fetchall()
        scans += [f"{name}: {step}" for *_, step in plan if SCAN_OF_LARGE_TABLE.match(step)]
    db.close()
    assert not scans, "\n".join(scans)


@pytest.mark.parametrize("table", [updates.RUNS, updates.JOBS], ids=lambda table: table.name)
def test_updates_know_the_required_columns(table: updates.Table) -> None:
    db = apsw.Connection(":memory:")
    db.execute(_schema()).fetchall()
    query = (
        'SELECT name FROM pragma_table_info(?) WHERE "notnull" AND dflt_value IS NULL AND NOT pk'
    )
    assert {name for (name,) in db.execute(query, (table.name,))} == set(table.required)
    db.close()


async def test_statistics_of_everbells_own_members_are_removed(
    rqlite_analyzed: RqliteCluster,
) -> None:
    await (await rqlite_analyzed.open_store()).close()
    rqlite_analyzed.empty()
    rqlite_analyzed.execute(statistics_script(jobs=1, runs=1, queued_runs=1))
    client = Client(rqlite_address(rqlite_analyzed.url), SystemClock(), SystemEntropy())
    store = await RqliteStore.open(client, has_members=True)
    query = "SELECT name FROM sqlite_schema WHERE name GLOB 'sqlite_stat*' OR name = 'never_stored'"
    [tables] = await client.query([[query]], level="strong")
    await store.close()
    assert tables.rows() == []
    assert not tables.error


@pytest.mark.parametrize("store", ["rqlite_analyzed"], indirect=True)
class TestClaims(contracts.ClaimsContract):
    """A part of the contract, with statistics. `make test-deep` runs all of it."""
