"""Queues further runs of existing work, on all databases: retries, backfills and repeats."""

from collections.abc import Sequence

from msgspec.structs import astuple

from everbell.domain.run import NewRun, RunKey
from everbell.stores import rows
from everbell.stores.locks import lock_definitions, lock_jobs
from everbell.stores.sql import Sql
from everbell.stores.work.fragments import (
    GIVEN,
    IS_DONE,
    IS_UNFINISHED,
    KEY_COLUMNS,
    Key,
    given_keys,
    has_key,
    has_linked_run,
    has_run,
)
from everbell.stores.work.links import LINK_COLUMNS, link_queued, link_values


async def queue_work(sql: Sql, runs: Sequence[NewRun]) -> int:
    """See WorkStore."""
    # Job edits, marks and other retries take the same lock, so they can't race the checks.
    await lock_definitions(sql)
    backfills = [new for new in runs if new.backfill_pass is not None]
    if backfills and await _is_outdated(sql, backfills):
        return 0

    wanted_keys = await _wanted_keys(sql, runs)
    wanted = [new for new in runs if new.key in wanted_keys]
    if wanted:
        await _insert(sql, wanted)
        await link_queued(sql, wanted)
        await _undo_dismissals(sql, wanted)
    return len(wanted_keys)


async def _wanted_keys(sql: Sql, runs: Sequence[NewRun]) -> set[RunKey]:
    """Return the keys of the new runs whose job is unchanged, and whose work needs a run."""
    dialect = sql.dialect
    values = ((*link_values(new.key, new.work), new.version, new.replaces_until_us) for new in runs)

    # Each row of `g` starts with two keys (LINK_COLUMNS): the run's own, GIVEN, and that of its
    # work.
    work = Key("g.work_slot", "g.job", "g.work_trigger")
    is_replaced = "coalesce(r.claimed_us, r.finished_us, g.replaces + 1) <= g.replaces"
    holds_work = f"({IS_DONE} OR {IS_UNFINISHED}) AND NOT {is_replaced}"
    query = t"""
        SELECT {GIVEN:sql} FROM {dialect.given(f"{LINK_COLUMNS} version replaces", values)}
        {dialect.lookup("jobs", "j", "j.id = g.job"):sql}
        WHERE j.version = g.version
        AND NOT {has_run(dialect, f"{has_key('r', work)} AND {holds_work}"):sql}
        AND NOT {has_linked_run(dialect, work, holds_work):sql}
        AND NOT {has_run(dialect, has_key("r", GIVEN)):sql}
    """
    return {rows.key(row) for row in await sql.rows(query)}


async def _insert(sql: Sql, runs: Sequence[NewRun]) -> None:
    values = (
        (
            *astuple(new.key),
            new.version,
            new.trigger,
            new.reason,
            new.due_us,
            new.parent,
            new.input or None,
        )
        for new in runs
    )
    columns = f"{KEY_COLUMNS} version cause:text reason:text due parent:text input:text"
    # Without a WHERE, SQLite would take ON CONFLICT for a part of the join.
    insert = t"""
        INSERT INTO runs
            ({rows.KEY:sql}, project_id, version, state, cause, reason, due_us, parent, input)
        SELECT {GIVEN:sql}, j.project_id, g.version, 'queued', g.cause, g.reason, g.due, g.parent,
            g.input
        FROM {sql.dialect.given(columns, values)}
        {sql.dialect.lookup("jobs", "j", "j.id = g.job"):sql}
        WHERE true ON CONFLICT DO NOTHING
    """
    await sql.execute(insert)


async def _undo_dismissals(sql: Sql, queued: Sequence[NewRun]) -> None:
    """Reopen the work of these runs: a user who retries dismissed work wants it done after all."""
    works = given_keys(sql.dialect, (new.work or new.key for new in queued))
    reopen = t"""
        UPDATE failed_work SET dismissed_us = NULL
        WHERE dismissed_us IS NOT NULL AND ({rows.KEY:sql}) IN (SELECT {GIVEN:sql} FROM {works})
    """
    await sql.execute(reopen)


async def _is_outdated(sql: Sql, backfills: Sequence[NewRun]) -> bool:
    """Return whether a job has changed since a backfill chose these runs.

    Either it was edited, or a node has decided a slot whose own key the backfill wants to take.
    """
    undecided = [new for new in backfills if new.key.is_planned]
    await lock_jobs(sql, {new.key.job_id for new in undecided})

    expected = dict.fromkeys((new.key.job_id, new.version, None) for new in backfills)
    with_slots = [(new.key.job_id, new.version, new.key.slot_us) for new in undecided]
    given = sql.dialect.given("job version slot", [*expected, *with_slots])
    query = t"""
        SELECT count(*) FROM {given}
        {sql.dialect.lookup("jobs", "j", "j.id = g.job", is_optional=True):sql}
        WHERE j.id IS NULL OR j.version <> g.version
        OR g.slot IS NOT NULL AND (j.next_slot_us IS NULL OR j.next_slot_us > g.slot)
    """
    return bool(await sql.value(query))
