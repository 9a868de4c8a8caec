"""Undoes the decisions that a node has made while its clock was ahead.

Suppose that a clock jumps a day ahead. The node records that day's slots as missed, and moves each
job's cursor, its first undecided slot, to tomorrow. Once the clock is right again, the jobs
wouldn't run for a day. So we delete those records, and move the cursors back. Slots that really ran
keep their rows, and so do slots that a user has skipped.

``domain.ledger.rewind`` computes a ``Rewind`` for each job, and this module stores it. In the SQL,
a time is *ahead* if it is after ``:ahead``, which is now plus the tolerance ``AHEAD_US``. The job
moves back to ``:since``. A *range* is one row for several missed or skipped slots, up to
``until_us``.
"""

from collections.abc import Sequence
from typing import Any

import apsw

from everbell.domain.ledger.rewind import AHEAD_US, LEASE_MAX_US, Rewind
from everbell.stores import rows
from everbell.stores.rewind import DECIDED_TOO_EARLY, set_back_waits
from everbell.stores.sql import named
from everbell.stores.sqlite.queries.shared import execute, run_shared

# If the job was edited during a range, the slots of its earlier versions can't be planned again. So
# each such version keeps a row for its part of the range: `:slots` slots from `:first` to `:last`.
# `:range` is the first slot of the original row.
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
# A correct clock decides a single slot slightly early, but never a range that ends in the future.
# So a range gets no tolerance: adding `AHEAD_US` to its end cancels the one in `:ahead`.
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
# A job that was created while the clock was ahead gets an earlier creation time, `:created`.
# Intervals are counted from that time, so a new version makes nodes compute the slots again.
_ADD_VERSION = """
    INSERT INTO job_versions (job_id, version, since_us, enabled, definition)
    SELECT job_id, version + 1, :since, enabled, definition FROM job_versions
    WHERE (job_id, version) = (
        SELECT id, version FROM jobs WHERE id = :job
        -- Only a new creation time makes a new version.
        AND created_us <> :created
    )
"""
# `ranged_until_us` is the end of the job's last range. If it stayed in the future, the job would be
# found for another rewind.
_SET_BACK_JOB = """
    UPDATE jobs SET
        version = version + (created_us <> :created),
        next_slot_us = :next_slot,
        ranged_until_us = min(ranged_until_us, :since),
        created_us = :created,
        updated_us = min(updated_us, :now)
    WHERE id = :job
"""
# Runs that really started while the clock was ahead stay, but their times move back to now.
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
    """Move jobs back to the present, and return how many. Also correct runs and leases.

    A job is skipped if its version or cursor has changed since the caller read it.

    ``silent`` identifies the nodes that have stopped sending heartbeats, by the time of their last
    one. If such a node has sent another meanwhile, its time no longer matches, and it keeps its
    lease.
    """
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
