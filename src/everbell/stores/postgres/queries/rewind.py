"""Undoes what nodes have stored while a clock was ahead; ``domain.ledger.rewind`` plans that.

Suppose that a clock jumps from Monday to Friday. Nodes record the slots in between as missed, and
move each job's *cursor* (its first undecided slot) to Friday. Once the clock is right again,
nothing would run for four days. So we delete the rows of those slots, and move the cursors back.

In the SQL, a time after ``:ahead``, which is now plus a margin, is from the wrong clock. ``since``
is the time after which a job's slots are planned again. It can be before now, because a *range*,
one row for many skipped or missed slots, can begin in the real past.
"""

from collections.abc import Sequence

from everbell.domain.ledger.rewind import AHEAD_US, LEASE_MAX_US, Rewind
from everbell.stores.postgres.transaction import PostgresSql
from everbell.stores.rewind import DECIDED_TOO_EARLY, set_back_waits
from everbell.stores.sql import named

_RUN_TABLES = ("runs", "ended_runs")

# Copies a part of the range that begins at `:range_us` into a row of its own.
_KEEP_RANGE_PART = """
    INSERT INTO {table} AS r (
        slot_us, job_id, trigger_id, project_id, version, state, cause, reason,
        due_us, finished_us, until_us, slots
    )
    SELECT :first_us, job_id, '', project_id, :version, state, cause, reason,
        :first_us, finished_us, :last_us, :slots
    FROM {table}
    WHERE job_id = :job AND slot_us = :range_us AND trigger_id = ''
    AND until_us IS NOT NULL  -- the row is a range
    -- A part that begins with the range has the same key, so the range is shortened instead.
    ON CONFLICT (slot_us, job_id, trigger_id) DO UPDATE SET until_us = :last_us, slots = :slots
    WHERE r.until_us > :last_us
"""
# Deletes the rows of slots that were queued, missed or skipped too early. Slots that have run, and
# those that a user has skipped, stay.
_DELETE_DECISIONS = f"""
    DELETE FROM {{table}} r USING unnest(:jobs::bigint[], :since::bigint[]) AS a (job, since)
    WHERE r.job_id = a.job
    AND r.slot_us > a.since
    AND CASE
        -- A single slot must be ahead.
        WHEN r.until_us IS NULL THEN r.slot_us > :ahead
        -- A range gets no such margin, because a correct clock never ends one in the future.
        ELSE r.until_us > :now
    END
    AND {DECIDED_TOO_EARLY}
"""
_SET_BACK_VERSIONS = """
    UPDATE job_versions v SET since_us = a.since
    FROM unnest(:jobs::bigint[], :since::bigint[]) AS a (job, since)
    WHERE v.job_id = a.job AND v.since_us > :ahead
"""
_REWINDS = """
    unnest(:jobs::bigint[], :since::bigint[], :next_slots::bigint[], :created::bigint[])
    AS a (job, since, next_us, created)
"""
# A job that was created by the wrong clock gets an earlier time of creation, because intervals
# count from that time. It then also gets a new version with the same definition, so that no node
# uses slots that it has computed before.
_ADD_VERSIONS = f"""
    INSERT INTO job_versions (job_id, version, since_us, enabled, definition)
    SELECT v.job_id, v.version + 1, a.since, v.enabled, v.definition
    FROM {_REWINDS}
    JOIN jobs j ON j.id = a.job AND j.created_us <> a.created
    JOIN job_versions v ON v.job_id = j.id AND v.version = j.version
"""
# `ranged_until_us` is the end of the job's last range, so it goes back with the deleted ranges.
_SET_BACK_JOBS = f"""
    UPDATE jobs SET
        version = version + (created_us <> a.created)::int,
        next_slot_us = a.next_us,
        ranged_until_us = least(ranged_until_us, a.since),
        created_us = a.created,
        updated_us = least(updated_us, :now)
    FROM {_REWINDS}
    WHERE id = a.job
"""
# Runs that really started keep their rows, so that they don't run twice.
_SET_BACK_STARTED_RUNS = """
    UPDATE {table} SET
        claimed_us = least(claimed_us, :now),
        started_us = least(started_us, :now),
        -- `least` ignores NULL, so it would give an end to a run that is still running.
        finished_us = CASE WHEN finished_us > :now THEN :now ELSE finished_us END
    WHERE slot_us > :ahead AND started_us > :ahead
"""
# If a node that used a wrong clock died, its lease ends in the future.
_END_LEASES = f"""
    UPDATE nodes SET
        lease_until_us = :now,
        heartbeat_us = least(heartbeat_us, :now),
        started_us = least(started_us, :now)
    WHERE (heartbeat_us > :ahead OR lease_until_us > :ahead + {LEASE_MAX_US})
    -- The node has ended, or has sent no heartbeat since the caller found it silent.
    AND (state IN ('dead', 'left') OR heartbeat_us = ANY (:silent_heartbeats::bigint[]))
"""


async def rewind(
    sql: PostgresSql, rewinds: Sequence[Rewind], now_us: int, silent: Sequence[int] = ()
) -> int:
    """Move jobs, runs and leases back to the present, and return how many jobs were moved.

    A lease that ends in the future may belong to a dead node, or to a live one that will correct
    it. ``silent`` has the last heartbeat times of the nodes that the caller has seen sending no
    more heartbeats. Their leases end now.
    """
    ahead_us = now_us + AHEAD_US
    applicable = await _lock_unchanged(sql, rewinds)
    if applicable:
        await _rewind_jobs(sql, applicable, now_us)
    for table in _RUN_TABLES:
        statement = _SET_BACK_STARTED_RUNS.format(table=table)
        await sql.change(*named(statement, ahead=ahead_us, now=now_us))
    await set_back_waits(sql, now_us)
    await sql.change(
        *named(_END_LEASES, ahead=ahead_us, now=now_us, silent_heartbeats=list(silent))
    )
    await sql.change(t"DELETE FROM spare_leases WHERE until_us > {now_us + LEASE_MAX_US}")
    return len(applicable)


async def _lock_unchanged(sql: PostgresSql, rewinds: Sequence[Rewind]) -> list[Rewind]:
    """Lock the jobs, and return the rewinds of those that still have their version and cursor."""
    job_ids = list(dict.fromkeys(change.job_id for change in rewinds))
    query = t"""
        SELECT id, version, next_slot_us FROM jobs WHERE id = ANY ({job_ids}::bigint[])
        -- Rows that another session has locked are left for the next call.
        FOR NO KEY UPDATE SKIP LOCKED
    """
    locked = {tuple(row) for row in await sql.rows(query)}
    return [
        change for change in rewinds if (change.job_id, change.version, change.cursor_us) in locked
    ]


async def _rewind_jobs(sql: PostgresSql, rewinds: Sequence[Rewind], now_us: int) -> None:
    """Delete what was decided too early, and set back the jobs and their versions."""
    values = {
        "now": now_us,
        "ahead": now_us + AHEAD_US,
        "jobs": [change.job_id for change in rewinds],
        "since": [change.since_us for change in rewinds],
        "next_slots": [change.next_slot_us for change in rewinds],
        "created": [change.created_us for change in rewinds],
    }
    for table in _RUN_TABLES:
        # If a job was edited during a range, only the slots since that edit can be planned again.
        # `change.kept` has the earlier parts of the range. Each is copied from the range's row, so
        # this comes before the deletion.
        keep_part = _KEEP_RANGE_PART.format(table=table)
        for change in rewinds:
            for part in change.kept:
                query = named(
                    keep_part,
                    job=change.job_id,
                    range_us=part.range_us,
                    version=part.version,
                    first_us=part.first_us,
                    last_us=part.last_us,
                    slots=part.slots,
                )
                await sql.change(*query)
        await sql.change(*named(_DELETE_DECISIONS.format(table=table), **values))
    for statement in (_SET_BACK_VERSIONS, _ADD_VERSIONS, _SET_BACK_JOBS):
        await sql.change(*named(statement, **values))
