"""Undoes decisions made while a clock was ahead; see ``stores.rewind``.

In these statements, a stored time counts as *ahead* if it is after ``:ahead``. A job moves back to
``:since``. ``domain.ledger.rewind.Rewind`` explains the other parameters.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import apsw

from everbell.domain.ledger.rewind import AHEAD_US, LEASE_MAX_US, Rewind
from everbell.stores import rows
from everbell.stores.rewind import DECIDED_TOO_EARLY, set_back_waits
from everbell.stores.sql import named
from everbell.stores.sqlite.shared import execute, run_shared

_KEEP_PART_OF_RANGE = """
    INSERT INTO runs AS r (
        slot_us, job_id, trigger_id, project_id, version, state, cause, reason,
        due_us, finished_us, until_us, slots
    )
    SELECT :first, job_id, '', project_id, :version, state, cause, reason,
        :first, finished_us, :last, :slots
    FROM runs
    WHERE job_id = :job AND slot_us = :range AND trigger_id = '' AND until_us IS NOT NULL
    -- The first part has the key of the range itself, so it shortens that row.
    ON CONFLICT (slot_us, job_id, trigger_id) DO UPDATE SET until_us = :last, slots = :slots
    WHERE r.until_us > :last
"""
_FORGET_DECISIONS = f"""
    DELETE FROM runs AS r
    WHERE job_id = :job
    AND slot_us > :since
    -- A slot that is ahead, or a range that extends into the future.
    AND coalesce(until_us + {AHEAD_US}, slot_us) > :ahead
    AND {DECIDED_TOO_EARLY}
"""
_SET_BACK_VERSIONS = """
    UPDATE job_versions SET since_us = :since WHERE job_id = :job AND since_us > :ahead
"""
_ADD_VERSION = """
    INSERT INTO job_versions (job_id, version, since_us, enabled, definition)
    SELECT job_id, version + 1, :since, enabled, definition FROM job_versions
    WHERE (job_id, version) = (
        SELECT id, version FROM jobs WHERE id = :job
        -- Only a new creation time makes a new version.
        AND created_us <> :created
    )
"""
_SET_BACK_JOB = """
    UPDATE jobs SET
        version = version + (created_us <> :created),
        next_slot_us = :next_slot,
        ranged_until_us = min(ranged_until_us, :since),
        created_us = :created,
        updated_us = min(updated_us, :now)
    WHERE id = :job
"""
_SET_BACK_EARLY_RUNS = """
    UPDATE runs SET
        claimed_us = min(claimed_us, :now),
        started_us = min(started_us, :now),
        finished_us = min(finished_us, :now)
    WHERE slot_us > :ahead AND started_us > :ahead
"""
# If a node that used a wrong clock died, its lease ends in the future.
_END_LEASES = f"""
    UPDATE nodes SET
        lease_until_us = :now,
        heartbeat_us = min(heartbeat_us, :now),
        started_us = min(started_us, :now)
    -- The lease was renewed by a clock that was ahead.
    WHERE (heartbeat_us > :ahead OR lease_until_us > :ahead + {LEASE_MAX_US})
    -- The node has ended, or has sent no heartbeat since the caller looked.
    AND (state IN ('dead', 'left') OR heartbeat_us IN (SELECT value FROM json_each(:silent)))
"""


def rewind(
    sql: apsw.Cursor, rewinds: Sequence[Rewind], now_us: int, silent: Sequence[int] = ()
) -> int:
    """See RunStore.rewind."""
    ahead_us = now_us + AHEAD_US
    count = 0
    job_rows: list[Any] = sql.execute(
        "SELECT id, version, next_slot_us FROM jobs WHERE id IN (SELECT value FROM json_each(?))",
        (rows.json_list(job_rewind.job_id for job_rewind in rewinds),),
    ).fetchall()
    current = {job_id: (version, cursor_us) for job_id, version, cursor_us in job_rows}
    for job_rewind in rewinds:
        is_unchanged = current.get(job_rewind.job_id) == (job_rewind.version, job_rewind.cursor_us)
        if is_unchanged:
            _rewind_job(sql, job_rewind, now_us)
            count += 1
    execute(sql, *named(_SET_BACK_EARLY_RUNS, ahead=ahead_us, now=now_us))
    run_shared(sql, set_back_waits, now_us)
    execute(sql, *named(_END_LEASES, ahead=ahead_us, now=now_us, silent=rows.json_list(silent)))
    return count


def _rewind_job(sql: apsw.Cursor, job_rewind: Rewind, now_us: int) -> None:
    for part in job_rewind.kept:
        keep = named(
            _KEEP_PART_OF_RANGE,
            job=job_rewind.job_id,
            range=part.range_us,
            version=part.version,
            first=part.first_us,
            last=part.last_us,
            slots=part.slots,
        )
        execute(sql, *keep)
    parameters = {
        "job": job_rewind.job_id,
        "since": job_rewind.since_us,
        "created": job_rewind.created_us,
        "next_slot": job_rewind.next_slot_us,
        "ahead": now_us + AHEAD_US,
        "now": now_us,
    }
    # The job comes last, because `_ADD_VERSION` reads its old version and creation time.
    for statement in (_FORGET_DECISIONS, _SET_BACK_VERSIONS, _ADD_VERSION, _SET_BACK_JOB):
        execute(sql, *named(statement, **parameters))
