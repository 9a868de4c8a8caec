"""Runs the operations of ``stores.keyed_runs``, and notifies nodes if they must end a run.

That notification updates one row, so a burst of requests must not send it each time.
"""

from collections.abc import Sequence

from everbell.domain.run import NewRun, Run
from everbell.domain.runs.own_keys import Withdrawn
from everbell.stores import keyed_runs
from everbell.stores.postgres.transaction import PostgresSql


async def enqueue_keyed(
    sql: PostgresSql, new: NewRun, key: str, now_us: int
) -> tuple[Run, Withdrawn | None]:
    """See FutureRunStore."""
    run, earlier = await keyed_runs.enqueue_keyed(sql, new, key, now_us)
    sql.affects_claims = earlier is not None and bool(earlier.stopping)
    return run, earlier


async def withdraw_keys(
    sql: PostgresSql, job_id: int, keys: Sequence[str], now_us: int
) -> tuple[list[Run], list[Withdrawn]]:
    """See FutureRunStore."""
    changed, withdrawn = await keyed_runs.withdraw_keys(sql, job_id, keys, now_us)
    sql.affects_claims = any(work.stopping for work in withdrawn)
    return changed, withdrawn
