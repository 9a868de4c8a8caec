"""Changes runs after their claim: start, cancel, recover.

An *orphan* is an active run whose node is no longer alive.
"""

from collections.abc import Sequence

from everbell.domain.run import Run, RunKey
from everbell.domain.runs.run_rules import cancel_reason, may_cancel
from everbell.domain.runs.states import FINAL
from everbell.ports.store import Verdict, WriteOutcome
from everbell.stores import future_counts, rows
from everbell.stores.history import get_run
from everbell.stores.postgres.queries import arrays, lookups
from everbell.stores.postgres.session import Session
from everbell.stores.postgres.transaction import PostgresSql
from everbell.stores.skips import leave_skipped
from everbell.stores.work.undone_requests import failures_json, failures_of

CANCEL_WAIT = "100ms"
"""How long one try to cancel a run waits for the lock on its row."""


async def mark_running(
    session: Session, runs: Sequence[tuple[Run, int]], *, begins: bool = False
) -> list[WriteOutcome]:
    """Store that runs have started, each with its time; answer stored, stale or busy for each.

    With ``begins``, the actions wait for this answer, so a run that may no longer start, as under a
    new hold, is stale. So is a run whose *fence* (key, attempt and token) shows a takeover.
    """
    fences = arrays.fences([run for run, _ in runs])
    starts = [started_us for _, started_us in runs]
    call = arrays.call("store_starts", p_begins=begins, p_starts=starts, **fences)
    [answers] = await session.fetch_one(*call)
    return list(answers)


async def request_cancel(sql: PostgresSql, key: RunKey, now_us: int, reason: str = "") -> Run:
    """Cancel a queued run, or ask the node of an active one to stop it; return the run.

    Raises StoreUnavailable if the run stays locked for ``CANCEL_WAIT``.
    """
    # Nodes call this too, when a new run replaces an old one. Waiting would delay their other jobs.
    await sql.value(t"SELECT set_config('lock_timeout', {CANCEL_WAIT}, true)")
    while True:
        run = await get_run(sql, key)
        if run.state in FINAL:
            return run
        if await _cancel_if_unchanged(sql, run, now_us, reason or cancel_reason(run)):
            if may_cancel(run):
                await future_counts.count_cancelled(sql, run, now_us)
                await leave_skipped(sql, run)
            sql.affects_claims = True  # so that nodes check their runs at once
            return await get_run(sql, key)


async def _cancel_if_unchanged(sql: PostgresSql, run: Run, now_us: int, reason: str) -> bool:
    """Cancel a run, or ask its node to. Return False if the run has changed since it was read."""
    change = t"cancel_requested = true"
    if may_cancel(run):
        change += t", state = 'cancelled', finished_us = {now_us}, reason = {reason}"
    update = t"""
        UPDATE runs SET {change} WHERE {rows.has_key(run.key)}
        AND (state, token, due_us) = ({run.state}, {run.token}, {run.due_us})
    """
    return await sql.change(update) > 0


async def recover(session: Session, verdicts: Sequence[Verdict], now_us: int) -> int:
    """Queue orphans again or end them as lost, as each verdict says; return how many changed."""
    call = arrays.call(
        "recover_runs",
        p_now=now_us,
        p_verdicts=rows.json_list(verdicts),
        p_failed_work=failures_json(failures_of(verdicts)),
    )
    [count] = await session.fetch_one(*call)
    return int(count)


async def still_claimed(sql: PostgresSql, claims: Sequence[tuple[RunKey, int]]) -> list[RunKey]:
    """Return the keys of the runs that are still active with the given token."""
    wanted = ((key.slot_us, key.job_id, key.trigger_id, token) for key, token in claims)
    query = t"""
        SELECT {rows.KEY:sql} FROM {arrays.unnest("bigint bigint text bigint", wanted)}
            WITH ORDINALITY AS a (slot, job, trigger, token, place)
        {lookups.GIVEN_RUN:sql}
        WHERE r.token = a.token AND r.state IN {rows.ACTIVE_STATES:sql}
        ORDER BY a.place
    """
    return [rows.key(row) for row in await sql.rows(query)]
