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


async def _insert_into(sql: PostgresSql, table: str, other: str, runs: list[Run]) -> set[RunKey]:
    """Insert the runs that neither this table nor the other one has; return their keys."""
    if not runs:
        return set()
    statement = t"""
        INSERT INTO {table:sql} ({rows.RUN:sql})
        SELECT * FROM {arrays.unnest_runs(runs)} AS a ({rows.RUN:sql})
        WHERE {_is_missing_from(other, "a.slot_us, a.job_id, a.trigger_id"):sql}
        ON CONFLICT DO NOTHING
        RETURNING {rows.KEY:sql}
    """
    return {rows.key(row) for row in await sql.returning(statement)}


async def insert(sql: PostgresSql, runs: Sequence[Run]) -> set[RunKey]:
    """Store runs with new keys; return these keys."""
    ended = [run for run in runs if run.state in FINAL]
    unfinished = [run for run in runs if run.state not in FINAL]
    ended_keys = await _insert_into(sql, "ended_runs", "runs", ended)
    unfinished_keys = await _insert_into(sql, "runs", "ended_runs", unfinished)
    return ended_keys | await only_new(sql, unfinished_keys)


async def only_new(sql: PostgresSql, keys: set[RunKey]) -> set[RunKey]:
    """Undo the inserts into ``runs`` whose key is also in ``ended_runs``; return the other keys.

    An insert can't see a run that another transaction is moving to ``ended_runs``. It waits for
    that commit and then succeeds, so only a second statement finds the duplicate.
    """
    if not keys:
        return keys
    delete_duplicates = t"""
        DELETE FROM runs r USING {arrays.given_keys(keys)}
        WHERE {lookups.IS_GIVEN_RUN:sql}
        AND NOT {_is_missing_from("ended_runs", "a.slot, a.job, a.trigger"):sql}
        RETURNING r.slot_us, r.job_id, r.trigger_id
    """
    return keys - {rows.key(row) for row in await sql.rows(delete_duplicates)}
