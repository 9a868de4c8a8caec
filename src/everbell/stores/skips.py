"""Corrects or undoes a person's skip or move of a slot, on all databases."""

from everbell.domain.errors import slots_decided
from everbell.domain.ledger.decision import RevisedSkip
from everbell.domain.reasons import Reason, ReasonCode
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.keys import work_in_key
from everbell.domain.runs.states import UNTOUCHED
from everbell.domain.stored_sentences import without_replacing_run
from everbell.domain.work.results import is_unstarted_replacement, replacement_in_note
from everbell.stores import rows
from everbell.stores.history import find_run
from everbell.stores.sql import Sql

_NEVER_STARTED = f"state IN {UNTOUCHED} AND attempt = 1 AND started_us IS NULL"


async def leave_skipped(sql: Sql, cancelled: Run) -> None:
    """If a queued run that is being cancelled was moved, make its slot a plain skipped one.

    The note of a moved slot names the run in its place, and all interfaces show that note.
    """
    slot = work_in_key(cancelled.key)
    if slot is None or not is_unstarted_replacement(cancelled):
        return
    skipped = await find_run(sql, slot)
    if skipped is None or replacement_in_note(skipped) != cancelled.key:
        return
    reason = Reason(ReasonCode.BY_HAND, without_replacing_run(skipped.note)).stored
    await _set_reason(sql, slot, reason)


async def _set_reason(sql: Sql, slot: RunKey, reason: str) -> None:
    ended_runs = sql.dialect.ended_runs
    await sql.execute(t"UPDATE {ended_runs:sql} SET reason = {reason} WHERE {rows.has_key(slot)}")


async def revise_skip(sql: Sql, job_id: int, revised: RevisedSkip) -> None:
    """Store a part of ``change_job``. Raises StoreConflict if a node has taken a replacement."""
    ended_runs = sql.dialect.ended_runs
    # A replacement is deleted, not cancelled, so that a correction leaves no trace among the runs.
    for key in revised.replacements:
        deleted = 0
        for table in dict.fromkeys(("runs", ended_runs)):
            delete = t"DELETE FROM {table:sql} WHERE {rows.has_key(key)} AND {_NEVER_STARTED:sql}"
            deleted += await sql.change(delete)
        if not deleted:
            raise slots_decided(job_id)
        await sql.execute(t"DELETE FROM run_links WHERE {rows.has_key(key)}")

    slot = RunKey(revised.slot_us, job_id)
    if revised.reason is None:
        await sql.execute(t"DELETE FROM {ended_runs:sql} WHERE {rows.has_key(slot)}")
    else:
        await _set_reason(sql, slot, revised.reason)
