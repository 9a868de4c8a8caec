"""Changes runs after their claim: start, cancel, recover."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from everbell.domain.run import FINAL, Run, RunKey
from everbell.domain.runs.run_rules import cancel_reason, may_cancel
from everbell.ports.store import Marked, Verdict
from everbell.stores import conditions, rows
from everbell.stores.failed_work import failures_json, failures_of
from everbell.stores.history import get_run
from everbell.stores.postgres import arrays
from everbell.stores.postgres.cluster import LEASE
from everbell.stores.postgres.session import PostgresSql, Session

ACTIVE = f"state IN {rows.ACTIVE_STATES}"
_SAME_KEY = "r.slot_us = a.slot AND r.job_id = a.job AND r.trigger_id = a.trigger"
# `|| ''` prevents the planner from using the partial index on active runs: rows are found by their
# key, one by one, even if the plan was made while the table was empty.
BY_KEY_ACTIVE = f"r.state || '' IN {rows.ACTIVE_STATES}"
CANCEL_WAIT = "100ms"
_START = "SELECT mark_running_3($1, $2, $3, $4, $5, $6, $7)"
_RECOVER = "SELECT recover_4($1, $2, $3)"


async def mark_running(
    session: Session,
    runs: Sequence[tuple[Run, int]],
    now_us: int,  # noqa: ARG001
    *,
    begins: bool = False,
) -> list[Marked]:
    """See RunStore.mark_running."""
    starts = ((*rows.key_of(run), run.attempt, run.token, at_us) for run, at_us in runs)
    [answers] = await session.fetch_one(_START, begins, *arrays.columns(starts, 6))
    return list(answers)


async def request_cancel(sql: PostgresSql, key: RunKey, now_us: int) -> Run:
    """See RunStore.request_cancel."""
    # Nodes cancel runs that are replaced. A locked run must not delay their other jobs.
    await sql.value("SELECT set_config('lock_timeout', $1, true)", CANCEL_WAIT)
    while (run := await get_run(sql, key)).state not in FINAL:
        change = "cancel_requested = true"
        values: list[object] = [*rows.key_of(run), run.state, run.token, run.due_us]
        if may_cancel(run):
            change += ", state = 'cancelled', finished_us = $7, reason = $8"
            values += [now_us, cancel_reason(run)]
        unchanged = f"({rows.KEY}, state, token, due_us) = ($1, $2, $3, $4, $5, $6)"
        if await sql.change(f"UPDATE runs SET {change} WHERE {unchanged}", *values):
            sql.affects_claims = True
            return await get_run(sql, key)
    return run


async def orphans(sql: PostgresSql, now_us: int, limit: int) -> list[Run]:
    """See RunStore.orphans."""
    run_rows = await sql.rows(
        f"SELECT {rows.RUN} FROM runs WHERE {ACTIVE} AND node <> ALL (ARRAY("
        f"SELECT id FROM nodes WHERE {LEASE} >= $1 AND {conditions.IS_LIVING}))"
        f" ORDER BY {rows.KEY} LIMIT $2",
        now_us,
        limit,
    )
    return [rows.run(row) for row in run_rows]


async def recover(session: Session, verdicts: Sequence[Verdict], now_us: int) -> int:
    """See RunStore.recover."""
    clean_verdicts = [replace(verdict, reason=arrays.clean(verdict.reason)) for verdict in verdicts]
    failures = failures_json(failures_of(clean_verdicts))
    [count] = await session.fetch_one(_RECOVER, now_us, rows.json_list(clean_verdicts), failures)
    return int(count)


async def still_claimed(sql: PostgresSql, claims: Sequence[tuple[RunKey, int]]) -> list[RunKey]:
    """See RunStore.still_claimed."""
    wanted = ((key.slot_us, key.job_id, key.trigger_id, token) for key, token in claims)
    key_rows = await sql.rows(
        f"SELECT {rows.KEY} FROM unnest($1::bigint[], $2::bigint[], $3::text[], $4::bigint[])"
        " WITH ORDINALITY AS a (slot, job, trigger, token, place) CROSS JOIN LATERAL"
        f" (SELECT * FROM runs r WHERE {_SAME_KEY} LIMIT 1) r"
        f" WHERE r.token = a.token AND {BY_KEY_ACTIVE} ORDER BY a.place",
        *arrays.columns(wanted, 4),
    )
    return [rows.key(row) for row in key_rows]


async def cancel_flags(sql: PostgresSql, node: str) -> list[RunKey]:
    """See RunStore.cancel_flags."""
    key_rows = await sql.rows(
        f"SELECT {rows.KEY} FROM runs WHERE cancel_requested AND node = $1 AND {ACTIVE}"
        f" ORDER BY {rows.KEY}",
        node,
    )
    return [rows.key(row) for row in key_rows]
