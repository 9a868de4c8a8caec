"""The queries about backfills, on all databases. ``ports.work.WorkStore`` describes them.

A run's *pass* is the backfill that has queued it, and is stored in the run's row of ``run_links``.
In the SQL, ``l`` is such a link, ``r`` is a run, and ``g`` is a row of the JSON parameter.
"""

from collections.abc import Iterable, Sequence
from string.templatelib import Template

from everbell.domain.reasons import ReasonCode
from everbell.domain.run import BackfillPass, Run, RunKey
from everbell.stores import conditions, rows
from everbell.stores.locks import lock_definitions, lock_jobs
from everbell.stores.sql import Sql
from everbell.stores.work.fragments import (
    GIVEN,
    IS_DONE,
    IS_UNFINISHED,
    Key,
    given_keys,
    has_key,
    join_run,
)
from everbell.stores.work.links import read_columns


async def read_passes(sql: Sql, keys: Sequence[RunKey]) -> dict[RunKey, BackfillPass]:
    """Return the pass of each of these runs that has one."""
    links = await read_columns(sql, keys, "pass_us", "pass_job_id", "pass_reason", "pass_repeats")
    return {
        key: BackfillPass(job_id, started_us, reason, bool(repeats))
        for key, (started_us, job_id, reason, repeats) in links.items()
    }


async def unfinished_pass_runs(sql: Sql, job_id: int, limit: int) -> list[Run]:
    """Return the unfinished runs of the passes that have named a job, or have one of its runs."""
    dialect = sql.dialect
    is_member = "l.pass_job_id = p.pass_job_id AND l.pass_us = p.pass_us"
    passes = t"""
        SELECT pass_job_id, pass_us FROM run_links
        WHERE pass_job_id = {job_id} AND pass_us IS NOT NULL
        UNION
        SELECT pass_job_id, pass_us FROM run_links WHERE job_id = {job_id} AND pass_us IS NOT NULL
    """
    query = t"""
        SELECT {rows.RUN_OF_R:sql} FROM ({passes}) p
        {dialect.lookup("run_links", "l", is_member):sql}
        {dialect.lookup("runs", "r", has_key("r", Key.of("l"))):sql}
        WHERE {IS_UNFINISHED:sql}
        ORDER BY {Key.of("r"):sql} LIMIT {limit}
    """
    return [rows.run(row) for row in await sql.rows(query)]


async def withdraw_backfills(sql: Sql, keys: Sequence[RunKey], now_us: int) -> set[RunKey]:
    """Take back those of these runs that have never started; return their keys."""
    await lock_definitions(sql)
    await lock_jobs(sql, {key.job_id for key in keys})
    dialect = sql.dialect

    # A backfill of an undecided slot has that slot's own key. If the job's cursor has passed the
    # slot since, no node returns to it. Without its row, the work would vanish from all lists.
    is_passed = "g.trigger_id = '' AND (j.next_slot_us IS NULL OR j.next_slot_us > g.slot)"
    query = t"""
        SELECT {GIVEN:sql}, {is_passed:sql} FROM {given_keys(dialect, keys)}
        {dialect.lookup("runs", "r", has_key("r", GIVEN)):sql}
        {dialect.lookup("jobs", "j", "j.id = g.job"):sql}
        WHERE r.state || '' = 'queued' AND r.attempt = 1 AND r.started_us IS NULL
    """
    unstarted = await sql.rows(query)
    withdrawn = {rows.key(row) for row in unstarted}
    passed = {rows.key(row) for row in unstarted if row[3]}

    def is_among(some_keys: Iterable[RunKey]) -> Template:
        return t"({rows.KEY:sql}) IN (SELECT {GIVEN:sql} FROM {given_keys(dialect, some_keys)})"

    # On PostgreSQL, a node that has given a run up may still be storing its result.
    is_queued = "state || '' = 'queued'"
    if passed:
        reason = ReasonCode.BACKFILL_CANCELLED.value
        miss = t"state = 'missed', reason = {reason}, finished_us = {now_us}"
        await sql.execute(t"UPDATE runs SET {miss} WHERE {is_among(passed)} AND {is_queued:sql}")
    # The others are deleted, because a cancelled run would be the result of its slot.
    await sql.execute(t"DELETE FROM runs WHERE {is_among(withdrawn - passed)} AND {is_queued:sql}")
    await sql.execute(t"DELETE FROM run_links WHERE {is_among(withdrawn)}")
    return withdrawn


async def undone_pass_runs(sql: Sql, job_ids: Sequence[int], limit: int) -> list[Run]:
    """Return those runs of the jobs that are in a pass, and haven't done their work."""
    dialect = sql.dialect
    query = t"""
        SELECT {rows.RUN_OF_R:sql} FROM {dialect.given_ids(job_ids)}
        {dialect.lookup("run_links", "l", "l.job_id = g.job AND l.pass_us IS NOT NULL"):sql}
        {join_run(dialect, Key.of("l")):sql}
        WHERE NOT {IS_DONE:sql}
        ORDER BY r.slot_us DESC, r.job_id, r.trigger_id LIMIT {limit}
    """
    return [rows.run(row) for row in await sql.rows(query)]


async def requeue_backfills(sql: Sql, job_id: int, due_us: int) -> None:
    """Give a job's queued backfills that are due earlier this due time."""
    dialect = sql.dialect
    update = t"""
        UPDATE runs SET due_us = {due_us} WHERE ({rows.KEY:sql}) IN (
            SELECT {rows.KEY:sql} FROM {dialect.runs_of(job_id, "runs_waiting")} own
            WHERE state = 'queued' AND attempt = 1 AND due_us < {due_us}
            AND {conditions.IS_BACKFILL:sql}
            {"" if dialect.is_sqlite else "FOR UPDATE SKIP LOCKED":sql}
        )
    """
    await sql.execute(update)
