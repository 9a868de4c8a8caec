"""The two tables of runs: ``runs`` for active and queued ones, ``ended_runs``, partitioned by day,
for the others.

The view ``ledger`` contains both. A run is in only one of them; inserting into one checks the
other.
"""

from __future__ import annotations

from collections.abc import Iterable

from everbell.domain.run import FINAL, Run, RunKey
from everbell.stores import rows
from everbell.stores.postgres import arrays
from everbell.stores.postgres.session import PostgresSql

# The planner never turns this subquery into a join, so it is one lookup by key for each row.
_NOT_IN = (
    "(SELECT true FROM {} o WHERE o.slot_us = a.slot_us AND o.job_id = a.job_id"
    " AND o.trigger_id = a.trigger_id LIMIT 1) IS NULL"
)
_INSERT = (
    f"INSERT INTO {{}} ({rows.RUN}) SELECT * FROM {arrays.RUNS_GIVEN} AS a ({rows.RUN})"
    f" WHERE {_NOT_IN} ON CONFLICT DO NOTHING RETURNING {rows.KEY}"
)
_INSERT_OPEN = _INSERT.format("runs", "ended_runs")
_INSERT_ENDED = _INSERT.format("ended_runs", "runs")
_TWICE = (
    "DELETE FROM runs r USING unnest($1::bigint[], $2::bigint[], $3::text[])"
    " AS a (slot_us, job_id, trigger_id) WHERE r.slot_us = a.slot_us AND r.job_id = a.job_id"
    f" AND r.trigger_id = a.trigger_id AND NOT {_NOT_IN.format('ended_runs')}"
    " RETURNING r.slot_us, r.job_id, r.trigger_id"
)


async def insert(sql: PostgresSql, runs: Iterable[Run]) -> set[RunKey]:
    """Store runs with new keys; return these keys."""
    parts: dict[bool, list[Run]] = {False: [], True: []}
    for run in runs:
        parts[run.state in FINAL].append(run)
    made: set[RunKey] = set()
    if parts[True]:
        inserted_rows = await sql.returning(_INSERT_ENDED, *arrays.runs_values(parts[True]))
        made = {rows.key(row) for row in inserted_rows}
    if parts[False]:
        inserted_rows = await sql.returning(_INSERT_OPEN, *arrays.runs_values(parts[False]))
        made |= await only_new(sql, {rows.key(row) for row in inserted_rows})
    return made


async def only_new(sql: PostgresSql, keys: set[RunKey]) -> set[RunKey]:
    """Delete rows just inserted into ``runs`` if the run was being moved at the same time."""
    if not keys:
        return keys
    wanted = arrays.columns(((key.slot_us, key.job_id, key.trigger_id) for key in keys), 3)
    return keys - {rows.key(row) for row in await sql.rows(_TWICE, *wanted)}
