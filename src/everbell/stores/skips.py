"""Corrects or undoes a person's skip or move of a slot, on all databases."""

from everbell.domain.errors import slots_decided
from everbell.domain.ledger.decision import RevisedSkip
from everbell.domain.run import RunKey
from everbell.domain.runs.states import UNTOUCHED
from everbell.stores import rows
from everbell.stores.sql import Sql

_NEVER_STARTED = f"state IN {UNTOUCHED} AND attempt = 1 AND started_us IS NULL"


async def revise_skip(sql: Sql, job_id: int, revised: RevisedSkip) -> None:
    """Store a part of ``change_job``. Raises StoreConflict if a node has taken a replacement."""
    ended_runs = sql.dialect.ended_runs
    # A replacement is deleted, not cancelled, because a cancelled run would decide its slot.
    for key in revised.replacements:
        deleted = 0
        for table in dict.fromkeys(("runs", ended_runs)):
            delete = t"DELETE FROM {table:sql} WHERE {rows.has_key(key)} AND {_NEVER_STARTED:sql}"
            deleted += await sql.change(delete)
        if not deleted:
            raise slots_decided(job_id)
        await sql.execute(t"DELETE FROM run_links WHERE {rows.has_key(key)}")

    is_slot = rows.has_key(RunKey(revised.slot_us, job_id))
    if revised.reason is None:
        await sql.execute(t"DELETE FROM {ended_runs:sql} WHERE {is_slot}")
    else:
        await sql.execute(t"UPDATE {ended_runs:sql} SET reason = {revised.reason} WHERE {is_slot}")
