"""Stores the rows of slots that a node skips, misses or queues instead of claiming them.

One row can stand for a range of slots, up to its ``until_us``. No other row may be within it.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import apsw

from everbell.domain.ledger.decision import ReplacementRun, UnclaimedSlot
from everbell.domain.run import RunKey
from everbell.stores.sqlite.connection import insert_rows
from everbell.stores.sqlite.queries.shared import execute

_INSERT = """
    INSERT INTO runs (
        slot_us, job_id, trigger_id, project_id, version, state, cause, reason,
        due_us, finished_us, until_us, slots, waited_for
    )
    VALUES {} ON CONFLICT DO NOTHING
"""
_ROW = "(?, ?, '', ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
_HAS_ROW_IN_RANGE = """
    SELECT 1 FROM runs WHERE job_id = ? AND slot_us BETWEEN ? AND ? AND trigger_id = '' LIMIT 1
"""
# `ranged_until_us` is the end of a job's last range. After a clock was ahead, it shows which jobs
# have a range that extends into the future, without a search of their runs.
_EXTEND_RANGED = "UPDATE jobs SET ranged_until_us = max(ranged_until_us, ?) WHERE id = ?"

NEVER_STARTS = """
    (SELECT enabled FROM jobs WHERE id = job_id) = 0
    -- Later attempts and manual runs start even if their job is disabled.
    AND attempt = 1 AND cause <> 'manual'
"""
"""Whether a run that hasn't started is skipped, because its job is disabled."""
_SKIP_IF_DISABLED = f"""
    UPDATE runs SET state = 'skipped', reason = 'disabled', finished_us = ?
    WHERE slot_us = ? AND job_id = ? AND trigger_id = ?
    AND +state = 'queued'  -- `+`: by key, not by a partial index
    AND {NEVER_STARTS}
"""


class JobOfSlot(NamedTuple):
    """What the row of a slot records about its job."""

    id: int
    project_id: int
    version: int


def store(
    sql: apsw.Cursor, slots_of_jobs: Sequence[tuple[JobOfSlot, UnclaimedSlot]], now_us: int
) -> None:
    """Store slots and ranges, except those whose first slot has a row."""
    values = [
        (
            slot.slot_us,
            job.id,
            job.project_id,
            job.version,
            slot.state,
            slot.trigger,
            slot.reason,
            slot.due_us or slot.slot_us,
            None if slot.state == "queued" else now_us,
            slot.until_us,
            slot.count,
            slot.waited_for,
        )
        for job, slot in slots_of_jobs
    ]
    insert_rows(sql, _INSERT, _ROW, values)
    ranges = [(slot.until_us, job.id) for job, slot in slots_of_jobs if slot.until_us is not None]
    if ranges:
        sql.executemany(_EXTEND_RANGED, ranges)


def queue(sql: apsw.Cursor, job: JobOfSlot, run: ReplacementRun) -> None:
    """Queue the run with which ``job run-instead`` replaces a slot, unless it exists.

    A user has requested it, so it is stored as a manual run.
    """
    insert = t"""
        INSERT INTO runs (
            slot_us, job_id, trigger_id, project_id, version, state, cause, reason, due_us
        )
        VALUES (
            {run.at_us}, {job.id}, {run.trigger_id}, {job.project_id}, {job.version},
            'queued', 'manual', {run.reason}, {run.due_us}
        )
        ON CONFLICT DO NOTHING
    """
    execute(sql, insert)


def overlap(sql: apsw.Cursor, job_id: int, unclaimed_slots: Iterable[UnclaimedSlot]) -> bool:
    """Return whether the job has rows within one of the ranges."""
    ranges = (slot for slot in unclaimed_slots if slot.until_us is not None)
    return any(
        sql.execute(_HAS_ROW_IN_RANGE, (job_id, slot.slot_us, slot.until_us)).get for slot in ranges
    )


def skip_if_disabled(sql: apsw.Cursor, key: RunKey, now_us: int) -> None:
    """End one queued run if it will never start, because its job is disabled."""
    sql.execute(_SKIP_IF_DISABLED, (now_us, key.slot_us, key.job_id, key.trigger_id))


def skip_of_disabled(sql: apsw.Cursor, job_id: int, now_us: int) -> None:
    """Do ``skip_if_disabled`` for all queued runs of a job."""
    update = t"""
        UPDATE runs INDEXED BY runs_waiting
        SET state = 'skipped', reason = 'disabled', finished_us = {now_us}
        -- The runs of an enabled job aren't even read.
        WHERE job_id IN (SELECT id FROM jobs WHERE id = {job_id} AND enabled = 0)
        AND state = 'queued' AND {NEVER_STARTS:sql}
    """
    execute(sql, update)
