"""Runs the changes of ``stores.keyed_runs``. PostgreSQL adds a step to them."""

from collections.abc import Sequence

import apsw

from everbell.domain.run import NewRun, Run
from everbell.domain.runs.own_keys import Withdrawn
from everbell.stores import keyed_runs
from everbell.stores.sqlite.queries.shared import run_shared


def enqueue_keyed(
    sql: apsw.Cursor, new: NewRun, key: str, now_us: int
) -> tuple[Run, Withdrawn | None]:
    """See FutureRunStore."""
    return run_shared(sql, keyed_runs.enqueue_keyed, new, key, now_us)


def withdraw_keys(
    sql: apsw.Cursor, job_id: int, keys: Sequence[str], now_us: int
) -> tuple[list[Run], list[Withdrawn]]:
    """See FutureRunStore."""
    return run_shared(sql, keyed_runs.withdraw_keys, job_id, keys, now_us)
