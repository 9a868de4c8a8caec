"""Undoes the decisions that were made while a clock was ahead.

Suppose that a node's clock jumps from Monday to Friday, and is then corrected. The node has
recorded the slots in between as missed, and a run that was requested meanwhile is due on Friday.
Unless we undo that, they all wait for four days. So we find the affected jobs, delete the rows of
those slots, and move back each job's *cursor*, its first undecided slot. ``domain.ledger.rewind``
works out how far: the slots after a time ``since`` are planned again.

``ahead_us`` is now plus the tolerance ``AHEAD_US``, and a stored time after it counts as *ahead*. A
*range* is one row for several slots that were skipped or missed, from its ``slot_us`` to its
``until_us``. It can begin in the real past. A correct clock never ends one in the future, so the
end of a range gets no tolerance.
"""

from collections.abc import Sequence
from string.templatelib import Template

from everbell.domain.ledger.rewind import AHEAD_US, LEASE_MAX_US, AheadJob, Rewind
from everbell.domain.reasons import ReasonCode
from everbell.domain.runs.keys import SUMMARY
from everbell.domain.runs.states import NOT_RUN, WAITING
from everbell.stores import conditions, rows
from everbell.stores.dialect import Dialect
from everbell.stores.reasons import has_code
from everbell.stores.sql import Sql

DECIDED_TOO_EARLY = f"""
    r.trigger_id = '' AND r.started_us IS NULL AND (
        r.state = 'queued' AND r.attempt = 1
        OR r.state IN {NOT_RUN} AND NOT {has_code(ReasonCode.BY_HAND, "r.reason")}
    )
"""
"""Whether the run ``r``, whose slot is ahead, can be deleted and decided again.

It is a planned slot (an empty ``trigger_id``) that never started, and that no user has skipped.
"""


async def ahead_jobs(sql: Sql, now_us: int, limit: int) -> list[AheadJob]:
    """Return the jobs that were decided, created or edited while a clock was ahead, sorted by id.

    ``first_us`` is a job's first slot that was decided too early. None = it has none, and only its
    own times, such as that of its creation, need to be corrected.
    """
    ledger = sql.dialect.ledger
    ahead_us = now_us + AHEAD_US
    first_slots_ahead = t"""
        SELECT job_id, min(slot_us) FROM {ledger:sql} r
        WHERE slot_us > {ahead_us} AND {DECIDED_TOO_EARLY:sql}
        GROUP BY job_id ORDER BY job_id LIMIT {limit}
    """

    # That query misses a range from Monday to Friday, because its slot isn't ahead. A range has no
    # other rows within it, so we find it as the job's last row that isn't ahead. The job's
    # `ranged_until_us` is the end of its last range, which saves most jobs this search.
    last_row_not_ahead = t"""
        SELECT * FROM {ledger:sql} l
        WHERE l.job_id = j.id AND l.slot_us <= {ahead_us} AND l.trigger_id = ''
        AND j.ranged_until_us > {now_us}
        ORDER BY l.slot_us DESC LIMIT 1
    """
    range_start = t"""
        SELECT r.slot_us FROM ({last_row_not_ahead}) r
        WHERE r.until_us > {now_us} AND {DECIDED_TOO_EARLY:sql}
    """
    # The jobs that have such a range, with its start. Also those that were only created or edited
    # at a time that is ahead, with NULL.
    other_jobs = t"""
        SELECT id, ({range_start}) FROM jobs j
        WHERE ranged_until_us > {now_us} OR updated_us > {ahead_us} OR created_us > {ahead_us}
        ORDER BY id LIMIT {limit}
    """

    first_us = dict(await sql.rows(first_slots_ahead))
    for job_id, range_start_us in await sql.rows(other_jobs):
        # Such a range begins before any slot that the first query has found.
        if range_start_us is not None or job_id not in first_us:
            first_us[job_id] = range_start_us
    job_ids = sorted(first_us)[:limit]
    return [AheadJob(job_id=job_id, first_us=first_us[job_id]) for job_id in job_ids]


async def rewind(
    sql: Sql, rewinds: Sequence[Rewind], now_us: int, silent: Sequence[int] = ()
) -> int:
    """Move jobs, runs and leases back to the present, and return how many jobs were moved.

    A lease that ends in the future may belong to a dead node, or to a live one that will correct
    it. ``silent`` has the last heartbeat times of the nodes that the caller has seen sending no
    more heartbeats. Their leases end now.
    """
    applicable = await _lock_unchanged(sql, rewinds)
    for table in dict.fromkeys(("runs", sql.dialect.ended_runs)):
        if applicable:
            await _keep_parts_of_ranges(sql, table, applicable)
            await _delete_decisions(sql, table, applicable, now_us)
        await _set_back_started_runs(sql, table, now_us)
    if applicable:
        await _set_back_jobs(sql, applicable, now_us)
    await _set_back_waits(sql, now_us)
    await _end_leases(sql, silent, now_us)
    return len(applicable)


def _given(dialect: Dialect, rewinds: Sequence[Rewind]) -> Template:
    """Return the rewinds as the table ``g``."""
    given = ((job.job_id, job.since_us, job.next_slot_us, job.created_us) for job in rewinds)
    return dialect.given("job since next_slot created", given)


def _at_most(column: str, time_us: int) -> Template:
    """Return the assignment that moves a later time back. NULL, as in a run's end, stays NULL."""
    return t"{column:sql} = CASE WHEN {column:sql} > {time_us} THEN {time_us} ELSE {column:sql} END"


async def _lock_unchanged(sql: Sql, rewinds: Sequence[Rewind]) -> list[Rewind]:
    """Lock the jobs, and return the rewinds of those that still have their version and cursor."""
    ids = {job.job_id for job in rewinds}
    # Rows that another session has locked are left for the next call.
    lock = "" if sql.dialect.is_sqlite else "FOR NO KEY UPDATE SKIP LOCKED"
    query = t"SELECT id, version, next_slot_us FROM jobs WHERE id {ids:in} {lock:sql}"
    locked = {tuple(row) for row in await sql.rows(query)}
    return [job for job in rewinds if (job.job_id, job.version, job.cursor_us) in locked]


async def _keep_parts_of_ranges(sql: Sql, table: str, rewinds: Sequence[Rewind]) -> None:
    """Copy the parts of ranges that stay into rows of their own, before the ranges are deleted.

    If a job was edited during a range, only the slots since that edit can be planned again.
    """
    for job in rewinds:
        for part in job.kept:
            copy = t"""
                INSERT INTO {table:sql} AS r (
                    slot_us, job_id, trigger_id, project_id, version, state, cause, reason,
                    due_us, finished_us, until_us, slots
                )
                SELECT {part.first_us}, job_id, '', project_id, {part.version}, state, cause,
                    reason, {part.first_us}, finished_us, {part.last_us}, {part.slots}
                FROM {table:sql}
                WHERE job_id = {job.job_id} AND slot_us = {part.range_us} AND trigger_id = ''
                AND until_us IS NOT NULL  -- the row is a range
                -- The first part has the key of the range itself, so it shortens that row.
                ON CONFLICT (slot_us, job_id, trigger_id)
                DO UPDATE SET until_us = excluded.until_us, slots = excluded.slots
                WHERE r.until_us > excluded.until_us
            """
            await sql.execute(copy)


async def _delete_decisions(sql: Sql, table: str, rewinds: Sequence[Rewind], now_us: int) -> None:
    """Delete the rows of slots that were queued, missed or skipped too early."""
    later_runs = sql.dialect.lookup(table, "l", "l.job_id = g.job AND l.slot_us > g.since")
    delete = t"""
        DELETE FROM {table:sql} AS r
        WHERE ({rows.KEY:sql}) IN (
            SELECT {rows.KEY:sql} FROM {_given(sql.dialect, rewinds)} {later_runs:sql}
        )
        -- This lets PostgreSQL leave out the partitions of earlier days.
        AND slot_us > {min(job.since_us for job in rewinds)}
        AND (until_us IS NULL AND slot_us > {now_us + AHEAD_US} OR until_us > {now_us})
        AND {DECIDED_TOO_EARLY:sql}
    """
    await sql.execute(delete)


async def _set_back_started_runs(sql: Sql, table: str, now_us: int) -> None:
    """Correct the times of runs that really started. Their rows keep them from running twice."""
    ahead_us = now_us + AHEAD_US
    update = t"""
        UPDATE {table:sql} SET
            started_us = {now_us},
            {_at_most("claimed_us", now_us)},
            {_at_most("finished_us", now_us)}
        WHERE slot_us > {ahead_us} AND started_us > {ahead_us}
    """
    await sql.execute(update)


async def _set_back_jobs(sql: Sql, rewinds: Sequence[Rewind], now_us: int) -> None:
    """Move back the cursors and times of jobs, and of their versions."""
    given = _given(sql.dialect, rewinds)
    set_back_versions = t"""
        UPDATE job_versions SET since_us = g.since FROM {given}
        WHERE job_id = g.job AND since_us > {now_us + AHEAD_US}
    """
    # A job that was created by the wrong clock gets an earlier time of creation, because intervals
    # count from that time. It then also gets a new version with the same definition, so that no
    # node uses slots that it has computed before.
    add_versions = t"""
        INSERT INTO job_versions (job_id, version, since_us, enabled, definition)
        SELECT v.job_id, v.version + 1, g.since, v.enabled, v.definition
        FROM {given} CROSS JOIN jobs j CROSS JOIN job_versions v
        WHERE j.id = g.job AND j.created_us <> g.created
        AND v.job_id = j.id AND v.version = j.version
    """
    # `ranged_until_us` is the end of the job's last range, so it goes back with the deleted ranges.
    set_back_jobs = t"""
        UPDATE jobs SET
            version = version + CAST(created_us <> g.created AS integer),
            next_slot_us = g.next_slot,
            ranged_until_us =
                CASE WHEN ranged_until_us > g.since THEN g.since ELSE ranged_until_us END,
            created_us = g.created,
            {_at_most("updated_us", now_us)}
        FROM {given} WHERE id = g.job
    """
    # The jobs come last, because `add_versions` reads their old versions and times of creation.
    for statement in (set_back_versions, add_versions, set_back_jobs):
        await sql.execute(statement)


async def _end_leases(sql: Sql, silent: Sequence[int], now_us: int) -> None:
    """End the leases of nodes that have died while their clock was ahead."""
    ahead_us = now_us + AHEAD_US
    update = t"""
        UPDATE nodes SET
            lease_until_us = {now_us},
            {_at_most("heartbeat_us", now_us)},
            {_at_most("started_us", now_us)}
        WHERE (heartbeat_us > {ahead_us} OR lease_until_us > {ahead_us + LEASE_MAX_US})
        -- The node has ended, or has sent no heartbeat since the caller found it silent.
        AND (state IN ('dead', 'left') OR heartbeat_us {silent:in})
    """
    await sql.execute(update)
    if not sql.dialect.is_sqlite:
        await sql.execute(t"DELETE FROM spare_leases WHERE until_us > {now_us + LEASE_MAX_US}")


async def _set_back_waits(sql: Sql, now_us: int) -> None:
    """Correct the requested runs, retries and releases of holds that have a time ahead.

    Runs that wait only because of the wrong clock become due now. Runs that wait on purpose keep
    their time.
    """
    ahead_us = now_us + AHEAD_US
    # An alert's summary waits for more events, and a backfill or retry for the jobs that it
    # needs. Their due times are meant to be in the future.
    waits_for_others = t"""slot_us <= {ahead_us} AND (
        trigger_id = '{SUMMARY:sql}'
        OR state = 'queued' AND attempt = 1 AND {has_code(ReasonCode.NEEDS):sql}
    )"""

    # When a node dies, another one *takes over* its runs, which adds one to both `attempt` and
    # `crashes`. A retry after a failure only adds to `attempt`.
    has_had_no_retry = "attempt <= crashes + 1"
    was_only_taken_over = "attempt > 1 AND attempt = crashes + 1"

    # IS_FOR_NOW means that the run was requested to start at once.
    should_start_at_once = t"""
        {conditions.IS_FOR_NOW:sql}
        AND {has_had_no_retry:sql}
        AND NOT ({_follows_correct_end(sql.dialect.ledger, ahead_us)})
        AND NOT ({waits_for_others})
    """
    has_attempt_ahead = t"""EXISTS (
        SELECT 1 FROM attempts a WHERE a.slot_us = runs.slot_us AND a.job_id = runs.job_id
        AND a.trigger_id = runs.trigger_id AND a.finished_us > {ahead_us}
    )"""
    is_retry_from_ahead = t"attempt > 1 AND (slot_us > {ahead_us} OR {has_attempt_ahead})"

    make_due = t"""
        UPDATE runs SET due_us = {now_us} WHERE state IN {WAITING:sql} AND due_us > {ahead_us}
        AND (
            -- A requested run, unless it waits on purpose, as after a failure or as a follower.
            {should_start_at_once}
            -- A run that was only taken over has been due already.
            OR {was_only_taken_over:sql}
            -- A retry whose delay was counted from a time that is ahead.
            OR {is_retry_from_ahead}
        )
    """

    # A hold that was released "on Friday" would seem to cover the slots until then. With
    # `set_back_us`, the planner treats it as having ended now.
    mark_releases = t"""
        UPDATE releases SET set_back_us = {now_us}
        WHERE until_us > {ahead_us} AND set_back_us IS NULL
    """
    await sql.execute(make_due)
    await sql.execute(mark_releases)


def _follows_correct_end(ledger: str, ahead_us: int) -> Template:
    """Return the condition that a run is a follower whose parent has ended at a correct time.

    A *follower* is a run that the end of another run, its parent, has started, perhaps with a
    delay. If the parent's end isn't ahead, the follower's due time is correct too.
    """
    # The column `parent` is a run's id, JOB-SLOT or JOB-SLOT-TRIGGER. A follower usually has its
    # parent's slot, but so may thousands of other runs. So take the job and the trigger from the
    # id, and look up the parent `p` by its whole key.
    digit_count = "length(runs.parent) - length(ltrim(runs.parent, '0123456789'))"
    parent_job = f"substr(runs.parent, 1, {digit_count})"
    before_trigger = f"{parent_job} || '-' || runs.slot_us || '-'"
    parent_trigger = f"substr(runs.parent, length({before_trigger}) + 1)"

    # If the parent has another slot, that lookup may find the wrong run of its job. So build the id
    # of `p`, and compare it. `rtrim` removes the last dash if `p` has no trigger.
    id_of_found_run = "rtrim(p.job_id || '-' || p.slot_us || '-' || p.trigger_id, '-')"

    return t"""cause = 'chain' AND slot_us <= {ahead_us} AND EXISTS (
        SELECT 1 FROM {ledger:sql} p
        WHERE p.slot_us = runs.slot_us AND p.job_id = CAST(nullif({parent_job:sql}, '') AS bigint)
        AND p.trigger_id = {parent_trigger:sql}
        -- The message of an alert may have a parent with another slot.
        AND runs.parent = {id_of_found_run:sql}
        AND p.finished_us <= {ahead_us}
    )"""
