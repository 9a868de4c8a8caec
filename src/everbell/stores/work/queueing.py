"""Queues further runs of existing work, on all databases: retries, backfills and repeats."""

from collections.abc import Sequence

from everbell.domain.run import NewRun
from everbell.stores import rows
from everbell.stores.locks import lock_definitions
from everbell.stores.sql import Sql
from everbell.stores.work.fragments import (
    GIVEN,
    IS_DONE,
    IS_UNFINISHED,
    Key,
    has_key,
    has_linked_run,
    has_run,
)
from everbell.stores.work.links import LINK_COLUMNS, link_retries, link_values


async def queue_work(sql: Sql, runs: Sequence[NewRun]) -> int:
    """See WorkStore."""
    # Job edits, marks and other retries take the same lock, so they can't race the checks.
    await lock_definitions(sql)
    dialect = sql.dialect
    runs_json = rows.json_list(
        (
            *link_values(new.key, new.work),
            new.version,
            new.trigger,
            new.reason,
            new.due_us,
            new.parent,
            new.input or None,
            new.replaces_until_us,
        )
        for new in runs
    )

    # Each row of `g` starts with two keys (LINK_COLUMNS): the run's own, GIVEN, and that of its
    # work. The column `cause` stores `new.trigger`.
    columns = f"{LINK_COLUMNS} version cause:text reason:text due parent:text input:text replaces"
    work = Key("g.work_slot", "g.job", "g.work_trigger")
    is_replaced = "coalesce(r.claimed_us, r.finished_us, g.replaces + 1) <= g.replaces"
    holds_work = f"({IS_DONE} OR {IS_UNFINISHED}) AND NOT {is_replaced}"
    insert = t"""
        INSERT INTO runs
            ({rows.KEY:sql}, project_id, version, state, cause, reason, due_us, parent, input)
        SELECT {GIVEN:sql}, j.project_id, g.version, 'queued', g.cause, g.reason, g.due, g.parent,
            g.input
        FROM {dialect.given(columns, runs_json)}
        {dialect.lookup("jobs", "j", "j.id = g.job"):sql}
        WHERE j.version = g.version
        AND NOT {has_run(dialect, f"{has_key('r', work)} AND {holds_work}"):sql}
        AND NOT {has_linked_run(dialect, work, holds_work):sql}
        -- On PostgreSQL, an ended run is in another table, so its key causes no conflict.
        AND NOT {has_run(dialect, has_key("r", GIVEN)):sql}
        ON CONFLICT DO NOTHING
    """
    queued = await sql.change(insert)
    await link_retries(sql, runs)
    return queued
