"""Each member of rqlite may have its own statistics. They change neither results nor costs.

SQLite's query planner uses statistics, so members can read the same rows in different orders, or
choose a scan. The store sends its writes in *batches*. For each earlier read, a batch has a
*guard*: a statement that fails if that read would return other rows by then.
"""

import re
from collections.abc import Iterator

import apsw
import pytest

from everbell.config.addresses import rqlite_address
from everbell.stores.rqlite import Client, RqliteStore, decisions, ledger, queued, updates
from everbell.stores.rqlite.replay import Recording, _Pending
from everbell.stores.rqlite.schema import OWN
from everbell.stores.rqlite.statements import Result, Statement
from everbell.stores.sqlite.connection import migrations
from everbell.system import SystemClock, SystemEntropy
from support import contracts
from support.servers.rqlite_cluster import RqliteCluster, statistics_script

# The SQL constants of the modules that send batches, by names of the form `module._CONSTANT`.
BATCH_STATEMENTS = {
    f"{module.__name__.rpartition('.')[2]}.{name}": text
    for module in (decisions, ledger, queued)
    for name, text in vars(module).items()
    if name.startswith("_") and isinstance(text, str)
    if text.lstrip().startswith(("UPDATE", "INSERT", "REPLACE", "SELECT"))
}
# These are the names and aliases of the tables that grow with the number of runs or jobs.
SCAN_OF_LARGE_TABLE = re.compile(r"SCAN (runs|r|own|jobs|j)\b|SEARCH (runs|r|own|jobs|j) .*ANY\(")
# Rows of one column that are easy to sort differently. In UTF-16, the last two would be swapped.
ROWS = [None, -1, 9, 10, "", "a", "a b", "a'", "B", "é", "\uff5e", "\U0001f514"]


@pytest.fixture
async def cluster(rqlite_cluster: RqliteCluster) -> RqliteCluster:
    """A cluster with Everbell's tables."""
    store = await rqlite_cluster.open_store()
    await store.close()
    return rqlite_cluster


@pytest.fixture
def local_db() -> Iterator[apsw.Connection]:
    """A local SQLite with the same tables."""
    db = apsw.Connection(":memory:")
    db.execute(";".join([OWN, *(sql for _, sql in migrations())])).fetchall()
    yield db
    db.close()


def guard_of_read(*, rows_then: list[object], rows_now: list[object]) -> Statement:
    """Return the store's guard for a query that has returned some rows, and now returns others."""
    placeholders = ", ".join("(?)" for _ in rows_now)
    query = f"SELECT * FROM (VALUES {placeholders})"

    # The store records an operation. The first pass stops at a read, whose result is still unknown.
    recording = Recording()
    with pytest.raises(_Pending):
        recording.execute(query, rows_now)

    # We supply that result in place of rqlite. The second pass uses it, and creates the guard.
    [read] = recording.steps
    read.result = Result(columns=["value"], values=[[value] for value in rows_then])
    recording.rewind()
    recording.execute(query, rows_now)
    [guard] = read.guards
    return guard


@pytest.mark.parametrize("rows_now", [ROWS, ROWS[::-1]], ids=["same order", "reversed"])
def test_a_guard_accepts_the_same_rows_in_any_order(
    cluster: RqliteCluster, rows_now: list[object]
) -> None:
    guard = guard_of_read(rows_then=ROWS, rows_now=rows_now)

    reply = cluster.nodes[0].ask("/db/execute", [guard])

    assert b"constraint failed: guard" not in reply
    assert b"error" not in reply


@pytest.mark.parametrize(
    "rows_now",
    [
        pytest.param(ROWS[1:], id="a row is missing"),
        pytest.param([*ROWS, "a"], id="a row is there twice"),
        pytest.param([*ROWS[1:], "other"], id="a row was replaced"),
    ],
)
def test_a_guard_fails_for_other_rows(cluster: RqliteCluster, rows_now: list[object]) -> None:
    guard = guard_of_read(rows_then=ROWS, rows_now=rows_now)

    reply = cluster.nodes[0].ask("/db/execute", [guard])

    assert b"constraint failed: guard" in reply
    assert b"error" in reply


@pytest.mark.parametrize("queued_runs", [0, 1])
@pytest.mark.parametrize(("jobs", "runs"), [(0, 0), (2, 3), (5, 30), (20, 5000)])
def test_no_batch_scans_runs_or_jobs(
    local_db: apsw.Connection, jobs: int, runs: int, queued_runs: int
) -> None:
    """The statistics are from a small database, which may have grown since.

    A local SQLite makes the plans, because rqlite doesn't explain writes.
    """
    local_db.execute(statistics_script(jobs=jobs, runs=runs, queued_runs=queued_runs))

    scans = []
    for name, text in BATCH_STATEMENTS.items():
        dummy_values = dict.fromkeys(re.findall(r":([a-z_]+)", text), "[]")
        plan = local_db.execute(f"EXPLAIN QUERY PLAN {text}", dummy_values).fetchall()
        scans += [f"{name}: {step}" for *_, step in plan if SCAN_OF_LARGE_TABLE.match(step)]

    assert not scans, "\n".join(scans)


@pytest.mark.parametrize("table", [updates.RUNS, updates.JOBS], ids=lambda table: table.name)
def test_updates_list_the_columns_that_the_schema_requires(
    local_db: apsw.Connection, table: updates.Table
) -> None:
    query = (
        'SELECT name FROM pragma_table_info(?) WHERE "notnull" AND dflt_value IS NULL AND NOT pk'
    )

    required_by_schema = {name for (name,) in local_db.execute(query, (table.name,))}

    assert set(table.required) == required_by_schema


async def test_opening_the_store_removes_the_statistics_of_everbells_own_members(
    rqlite_analyzed: RqliteCluster,
) -> None:
    # The cluster has Everbell's tables, and statistics about them.
    creator = await rqlite_analyzed.open_store()
    await creator.close()
    rqlite_analyzed.empty()
    rqlite_analyzed.execute(statistics_script(jobs=1, runs=1, queued_runs=1))

    # `has_members` says that Everbell's nodes run this cluster themselves.
    client = Client(rqlite_address(rqlite_analyzed.url), SystemClock(), SystemEntropy())
    store = await RqliteStore.open(client, has_members=True)

    # The tables of statistics are gone. So is `never_stored`, which the removal creates and rolls
    # back so that SQLite also forgets the statistics in its memory.
    query = "SELECT name FROM sqlite_schema WHERE name GLOB 'sqlite_stat*' OR name = 'never_stored'"
    [leftovers] = await client.query([[query]], level="strong")
    await store.close()
    assert leftovers.rows() == []
    assert not leftovers.error


@pytest.mark.parametrize("store", ["rqlite_analyzed"], indirect=True)
class TestClaims(contracts.ClaimsContract):
    """A part of the contract, with statistics. `make test-deep` runs all of it."""
