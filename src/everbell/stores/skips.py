"""Corrects or undoes a person's skip or move of a slot, on all databases."""

from msgspec.structs import astuple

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
            delete = f"DELETE FROM {table} WHERE {rows.HAS_KEY} AND {_NEVER_STARTED}"
            deleted += await sql.change(delete, *astuple(key))
        if not deleted:
            raise slots_decided(job_id)
        await sql.execute(f"DELETE FROM run_links WHERE {rows.HAS_KEY}", *astuple(key))

    slot = astuple(RunKey(revised.slot_us, job_id))
    if revised.reason is None:
        await sql.execute(f"DELETE FROM {ended_runs} WHERE {rows.HAS_KEY}", *slot)
    else:
        update = f"UPDATE {ended_runs} SET reason = $4 WHERE {rows.HAS_KEY}"
        await sql.execute(update, *slot, revised.reason)
