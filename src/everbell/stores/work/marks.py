"""Stores that a person has done the work of a run by hand, on all databases."""

from collections.abc import Sequence

from msgspec.structs import astuple

from everbell.domain.run import NewRun
from everbell.domain.work.marks import NOT_STARTED
from everbell.stores import rows
from everbell.stores.locks import lock_definitions, lock_jobs
from everbell.stores.sql import Sql
from everbell.stores.work.fragments import (
    GIVEN,
    IS_UNFINISHED,
    KEY_COLUMNS,
    Key,
    has_key,
    has_linked_run,
    has_run,
)
from everbell.stores.work.links import LINK_COLUMNS, link_queued, link_values


async def add_mark(
    sql: Sql, new: NewRun, ended_us: int, ended_failures: int, followers: Sequence[NewRun] = ()
) -> bool:
    """See WorkStore."""
    # Deletions and bulk retries take the same lock, so they can't race the checks.
    await lock_definitions(sql)
    if new.key.is_planned:  # no node has decided this slot yet, and none may do so meanwhile
        await lock_jobs(sql, [new.key.job_id])
    dialect = sql.dialect
    columns = f"{LINK_COLUMNS} cause:text reason:text parent:text ended"
    values = (*link_values(new.key, new.work), new.trigger, new.reason, new.parent, ended_us)
    work = Key("g.work_slot", "g.job", "g.work_trigger")
    # The row has no start, so it counts for no duration. On PostgreSQL, the sweep moves it from
    # `runs` to `ended_runs`, where a key causes no conflict with this insert.
    insert = t"""
        INSERT INTO runs
            ({rows.KEY:sql}, project_id, version, state, cause, reason, parent, due_us, finished_us)
        SELECT {GIVEN:sql}, j.project_id, j.version, 'succeeded', g.cause, g.reason, g.parent,
            g.ended, g.ended
        FROM {dialect.given(columns, [values])}
        {dialect.lookup("jobs", "j", "j.id = g.job"):sql}
        WHERE NOT {has_run(dialect, has_key("r", GIVEN)):sql}
        AND NOT {has_run(dialect, f"{has_key('r', work)} AND {IS_UNFINISHED}"):sql}
        AND NOT {has_linked_run(dialect, work, IS_UNFINISHED):sql}
        AND (g.trigger_id <> '' OR j.next_slot_us <= g.slot)
        ON CONFLICT DO NOTHING
    """
    if not await sql.change(insert):
        return False
    if new.work is not None:
        await link_queued(sql, [new])
    if followers:
        await _add_unstarted(sql, followers, ended_us)
    if ended_failures:
        reset = t"""
            UPDATE jobs SET failures = 0
            WHERE id = {new.key.job_id} AND failures = {ended_failures} AND parked = ''
        """
        await sql.execute(reset)
    return True


async def _add_unstarted(sql: Sql, followers: Sequence[NewRun], ended_us: int) -> None:
    """Store the followers of a mark as failed. That doesn't count toward parking their jobs."""
    dialect = sql.dialect
    columns = f"{KEY_COLUMNS} cause:text reason:text parent:text error:text ended"
    values = (
        (*astuple(new.key), new.trigger, new.reason, new.parent, NOT_STARTED, ended_us)
        for new in followers
    )
    insert = t"""
        INSERT INTO runs (
            {rows.KEY:sql}, project_id, version, state, cause, reason, parent, error,
            due_us, finished_us
        )
        SELECT {GIVEN:sql}, j.project_id, j.version, 'failed', g.cause, g.reason, g.parent, g.error,
            g.ended, g.ended
        FROM {dialect.given(columns, values)}
        {dialect.lookup("jobs", "j", "j.id = g.job"):sql}
        WHERE true ON CONFLICT DO NOTHING
    """
    await sql.execute(insert)
