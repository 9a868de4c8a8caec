"""Copies runs between databases of any kind, for a restore; see ``ports.done_work``.

The columns are read from the database itself, so a source may have the previous release's tables.
"""

from collections.abc import Collection, Mapping, Sequence
from itertools import batched
from typing import Any

from msgspec.structs import astuple

from everbell.domain.database.done_work import Continuation
from everbell.domain.database.stored import encode
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.states import FINAL
from everbell.domain.storable import storable_text
from everbell.ports.done_work import TableRows
from everbell.stores import restoring, rows
from everbell.stores.conditions import IS_RETIRED
from everbell.stores.sql import Sql
from everbell.stores.statements import joined
from everbell.stores.work.fragments import GIVEN, given_keys, has_key

_TABLES_OF_RUN = (
    "runs",
    "attempts",
    "output",
    "run_links",
    "failed_work",
    "keyed_runs",
    "earlier_keyed_runs",
)
_LANE_COLUMNS = ("line", "lane_hash")
"""A trigger sets these columns of a run from its job."""
_REPOINT_KEY = """(job_id, key) DO UPDATE SET
    slot_us = excluded.slot_us, trigger_id = excluded.trigger_id,
    changed_us = excluded.changed_us, check_us = excluded.check_us
    WHERE excluded.changed_us >= keyed_runs.changed_us
"""
_ROWS_PER_INSERT = 500
"""A statement can have 32,766 parameters."""


async def runs_after(
    sql: Sql, after: RunKey | None, limit: int, *, only_unfinished: bool = False
) -> list[Run]:
    """See DoneWorkStore."""
    start = astuple(after or RunKey(-rows.MAX_ID, 0))
    source = "runs" if only_unfinished else sql.dialect.ledger
    # With `|| ''`, no index of states is used, which would need a sort for each page.
    condition = f"state || '' IN {rows.UNFINISHED_STATES}" if only_unfinished else "true"
    query = t"""
        SELECT {rows.RUN:sql} FROM {source:sql}
        WHERE ({rows.KEY:sql}) > ({start:each}) AND {condition:sql}
        ORDER BY {rows.KEY:sql} LIMIT {limit:sql}
    """
    return [rows.run(row) for row in await sql.rows(query)]


async def _column_types(sql: Sql, table: str) -> dict[str, str]:
    """Return the types of a table's columns by name; {} = there is no such table."""
    if sql.dialect.is_sqlite:
        query = t"SELECT name, type FROM pragma_table_info({table})"
    else:
        query = t"""
            SELECT attname, format_type(atttypid, NULL) FROM pg_attribute
            WHERE attrelid = to_regclass({table}) AND attnum > 0 AND NOT attisdropped
        """
    return {row[0]: row[1] for row in await sql.rows(query) if row[0] not in _LANE_COLUMNS}


async def export_runs(sql: Sql, keys: Collection[RunKey], versions: Mapping[int, int]) -> TableRows:
    """See DoneWorkStore."""
    dialect = sql.dialect
    given = given_keys(dialect, keys)
    tables: TableRows = {}
    for table in _TABLES_OF_RUN:
        columns = await _column_types(sql, table)
        if not columns:
            continue
        source = dialect.ledger if table == "runs" else table
        if dialect.is_sqlite and table == "keyed_runs":  # or it would read all keys of the job
            source = "(SELECT * FROM keyed_runs INDEXED BY keyed_runs_by_run)"
        names = ", ".join(f"r.{column}" for column in columns)
        join = dialect.lookup(source, "r", has_key("r", GIVEN))
        found = await sql.rows(t"SELECT {names:sql} FROM {given} {join:sql}")
        tables[table] = [dict(zip(columns, row, strict=True)) for row in found]
    for run in tables["runs"]:
        run["version"] = min(run["version"], versions[run["job_id"]])
    for link in tables.get("run_links", ()):
        if link.get("period_version"):
            link["period_version"] = min(link["period_version"], versions[link["job_id"]])
    return tables


async def export_dismissals(sql: Sql, job_ids: Collection[int]) -> TableRows:
    """See DoneWorkStore."""
    if not await sql.has_table("dismissed_slots"):
        return {}
    columns = "job_id, first_us, last_us, at_us"
    found = await sql.rows(t"SELECT {columns:sql} FROM dismissed_slots WHERE job_id {job_ids:in}")
    return {"dismissed_slots": [rows.named(columns, row) for row in found]}


async def import_rows(sql: Sql, tables: TableRows, outdated: Collection[RunKey] = ()) -> None:
    """See DoneWorkStore."""
    dialect = sql.dialect
    if outdated:
        keys = t"SELECT {GIVEN:sql} FROM {given_keys(dialect, outdated)}"
        for table in dict.fromkeys(("runs", dialect.ended_runs, "attempts", "output", "run_links")):
            await sql.execute(t"DELETE FROM {table:sql} WHERE ({rows.KEY:sql}) IN ({keys})")

    for table, new_rows in tables.items():
        if table != "runs":
            await _insert(sql, table, new_rows)
            continue
        await _insert(sql, "runs", [row for row in new_rows if row["state"] not in FINAL])
        await _insert(sql, dialect.ended_runs, [row for row in new_rows if row["state"] in FINAL])
        # `ranged_until_us` is the end of a job's last row that stands for several slots.
        range_ends = {row["job_id"]: row["until_us"] for row in new_rows if row["until_us"]}
        extend = t"""
            UPDATE jobs SET ranged_until_us = g.range_end
            FROM {dialect.given("job range_end", range_ends.items())}
            WHERE id = g.job AND ranged_until_us < g.range_end
        """
        await sql.execute(extend)


async def _insert(sql: Sql, table: str, new_rows: Sequence[dict[str, Any]]) -> None:
    if not new_rows:
        return
    types = await _column_types(sql, table)
    on_conflict = _REPOINT_KEY if table == "keyed_runs" else "DO NOTHING"
    columns = ", ".join(new_rows[0])
    for batch in batched(new_rows, _ROWS_PER_INSERT, strict=False):
        fitted = ([_fitted(value, types[name]) for name, value in row.items()] for row in batch)
        values = joined(", ", (t"({row:each})" for row in fitted))
        await sql.execute(
            t"INSERT INTO {table:sql} ({columns:sql}) VALUES {values} ON CONFLICT {on_conflict:sql}"
        )


def _fitted(value: Any, column_type: str) -> Any:
    """Return a value that may come from SQLite as a column of PostgreSQL accepts it."""
    if value is not None and column_type == "boolean":
        return bool(value)
    if value is not None and column_type == "text":
        return storable_text(value)
    return value


async def continue_jobs(sql: Sql, continuations: Sequence[Continuation]) -> None:
    """See DoneWorkStore."""
    versions = [
        {
            "job_id": version.job_id,
            "version": version.version,
            "since_us": version.since_us,
            "enabled": version.enabled,
            "definition": encode(version.definition),
        }
        for job in continuations
        for version in job.versions
    ]
    await _insert(sql, "job_versions", versions)
    values = ((job.job_id, job.version, job.cursor_us) for job in continuations)
    update = t"""
        UPDATE jobs SET version = g.new_version, next_slot_us = g.next_slot,
            retired_version = CASE WHEN {IS_RETIRED:sql} THEN g.new_version ELSE 0 END
        FROM {sql.dialect.given("job new_version next_slot", values)} WHERE id = g.job
    """
    await sql.execute(update)
    await sql.execute(restoring.COUNT_CLAIMS_AS_STARTED)
