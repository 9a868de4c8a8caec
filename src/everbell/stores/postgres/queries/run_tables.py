"""Inserts runs into the two tables that hold them.

``runs`` has the active and queued runs. ``ended_runs`` has the others, and is partitioned by day
(``days``). The view ``ledger`` contains both. A run is in only one of the tables, but no unique key
spans both. So an insert into one table checks the other.
"""

from collections.abc import Sequence

from everbell.domain.run import Run, RunKey
from everbell.domain.runs.states import FINAL
from everbell.stores import rows
from everbell.stores.postgres.queries import arrays, lookups
from everbell.stores.postgres.transaction import PostgresSql


def _is_missing_from(table: str, key: str) -> str:
    """Return the condition that a table has no run with a key."""
    return f"(SELECT true FROM {table} WHERE ({rows.KEY}) = ({key})) IS NULL"


def _insert_statement(table: str, other_table: str) -> str:
    return f"""
        INSERT INTO {table} ({rows.RUN})
        SELECT * FROM {arrays.UNNEST_RUNS} AS a ({rows.RUN})
        WHERE {_is_missing_from(other_table, "a.slot_us, a.job_id, a.trigger_id")}
        ON CONFLICT DO NOTHING
        RETURNING {rows.KEY}
    """


_INSERT_UNFINISHED = _insert_statement("runs", other_table="ended_runs")
_INSERT_ENDED = _insert_statement("ended_runs", other_table="runs")
_DELETE_DUPLICATES = f"""
    DELETE FROM runs r
    USING unnest($1::bigint[], $2::bigint[], $3::text[]) AS a (slot, job, trigger)
    WHERE {lookups.IS_GIVEN_RUN}
    AND NOT {_is_missing_from("ended_runs", "a.slot, a.job, a.trigger")}
    RETURNING r.slot_us, r.job_id, r.trigger_id
"""


async def insert(sql: PostgresSql, runs: Sequence[Run]) -> set[RunKey]:
    """Store runs with new keys; return these keys."""
    ended = [run for run in runs if run.state in FINAL]
    unfinished = [run for run in runs if run.state not in FINAL]
    new_keys: set[RunKey] = set()
    if ended:
        key_rows = await sql.returning(_INSERT_ENDED, *arrays.runs_values(ended))
        new_keys = {rows.key(row) for row in key_rows}
    if unfinished:
        key_rows = await sql.returning(_INSERT_UNFINISHED, *arrays.runs_values(unfinished))
        new_keys |= await only_new(sql, {rows.key(row) for row in key_rows})
    return new_keys


async def only_new(sql: PostgresSql, keys: set[RunKey]) -> set[RunKey]:
    """Undo the inserts into ``runs`` whose key is also in ``ended_runs``; return the other keys.

    An insert can't see a run that another transaction is moving to ``ended_runs``. It waits for
    that commit and then succeeds, so only a second statement finds the duplicate.
    """
    if not keys:
        return keys
    duplicate_rows = await sql.rows(_DELETE_DUPLICATES, *arrays.keys(keys))
    return keys - {rows.key(row) for row in duplicate_rows}
