"""Links retries and backfills to the run whose work they repeat, on all databases.

Suppose that the 02:00 export fails, and a user retries it at 09:00. The retry is a new run, but it
attempts the same *work*, which is identified by the key of the first run. A row of ``run_links``
*links* the retry to that key, and makes it a *stand-in*: if it succeeds, the work is done.

In the SQL, ``l`` is a link, and ``r`` is a run. ``g`` is a row of the JSON parameter, which
``dialect.given`` reads as a table, and ``GIVEN`` is the key in that row.
"""

from collections.abc import Mapping, Sequence
from itertools import starmap
from typing import Any

from msgspec.structs import astuple

from everbell.domain.run import BackfillPass, NewRun, Run, RunKey, WorkIds
from everbell.domain.runs.keys import BACKFILL
from everbell.ports.work import STAND_INS_MAX
from everbell.stores import conditions, rows
from everbell.stores.sql import Sql
from everbell.stores.work.fragments import (
    GIVEN,
    IS_DONE,
    IS_UNFINISHED,
    KEY_COLUMNS,
    Key,
    given_keys,
    has_key,
    join_run,
    links_to,
)

LINK_COLUMNS = f"{KEY_COLUMNS} work_slot work_trigger:text"
"""The columns of ``link_values``, for ``Dialect.given``. A run and its work have the same job."""


def link_values(key: RunKey, work: RunKey | None) -> tuple[int | str, ...]:
    """Return the values of ``LINK_COLUMNS``. Without ``work``, the run is its work's first one."""
    work = work or key
    return key.slot_us, key.job_id, key.trigger_id, work.slot_us, work.trigger_id


async def read_columns(sql: Sql, keys: Sequence[RunKey], *columns: str) -> dict[RunKey, Any]:
    """Return some columns of the link of each run, unless the first of them is NULL."""
    query = t"""
        SELECT {GIVEN:sql}, {", ".join(columns):sql} FROM {given_keys(sql.dialect, keys)}
        {sql.dialect.lookup("run_links", "l", has_key("l", GIVEN)):sql}
        WHERE {columns[0]:sql} IS NOT NULL
    """
    return {rows.key(row): row[3:] for row in await sql.rows(query)}


async def read_links(sql: Sql, keys: Sequence[RunKey]) -> list[tuple[RunKey, RunKey]]:
    """Return (run, work) for each of these runs that has a link."""
    links = await read_columns(sql, keys, "work_slot_us", "job_id", "work_trigger_id")
    return [(key, rows.key(work)) for key, work in links.items()]


async def add_links(sql: Sql, links: Mapping[RunKey, RunKey]) -> None:
    """Link each run to its work. A run that isn't stored gets no link, and existing links stay."""
    given = sql.dialect.given(LINK_COLUMNS, starmap(link_values, links.items()))
    # Without a WHERE, SQLite would take ON CONFLICT for a part of the join.
    insert = t"""
        INSERT INTO run_links ({rows.KEY:sql}, work_slot_us, work_trigger_id)
        SELECT {GIVEN:sql}, g.work_slot, g.work_trigger
        FROM {given} {join_run(sql.dialect, GIVEN):sql}
        WHERE true ON CONFLICT DO NOTHING
    """
    await sql.execute(insert)


async def link_queued(sql: Sql, queued: Sequence[NewRun]) -> None:
    """Link the runs that were just queued to their work, and store their options, pass and ids.

    - ``period_version``: a job may process the period since its previous slot. For a backfill
      across a change of schedule, this is the version of the job whose schedule gives that period.
      A retry without one inherits it from the run that it retries, whose ``trigger_id`` is
      ``g.retried``.
    - ``asks_check``: the run begins with the job's *check*, an action that skips the run if there
      is nothing to do. A retry normally omits it, but needs it if its slot never started.
    """
    backfill_columns = "pass_job pass_us pass_reason:text pass_repeats"
    columns = f"{LINK_COLUMNS} period_version retried:text asks_check {backfill_columns}"
    columns += " work_id:text call_id:text"
    is_retried = has_key("l", Key("g.slot", "g.job", "g.retried"))
    inherited = f"SELECT period_version FROM run_links l WHERE {is_retried}"
    values = (
        (
            *link_values(new.key, new.work),
            new.period_version,
            new.retried_trigger_id,
            int(new.asks_check),
            *_pass_values(new.backfill_pass),
            *((None, None) if new.ids is None else astuple(new.ids)),
        )
        for new in queued
    )
    insert = t"""
        INSERT INTO run_links (
            {rows.KEY:sql}, work_slot_us, work_trigger_id, asks_check,
            pass_job_id, pass_us, pass_reason, pass_repeats, work_id, call_id, period_version
        )
        SELECT {GIVEN:sql}, g.work_slot, g.work_trigger, g.asks_check = 1,
            g.pass_job, g.pass_us, g.pass_reason, g.pass_repeats = 1, g.work_id, g.call_id,
            coalesce(g.period_version, ({inherited:sql}))
        FROM {sql.dialect.given(columns, values)}
        {join_run(sql.dialect, GIVEN):sql}
        WHERE true ON CONFLICT DO NOTHING
    """
    await sql.execute(insert)


def _pass_values(of_pass: BackfillPass | None) -> tuple[int | str | None, ...]:
    if of_pass is None:
        return None, None, None, None
    return of_pass.job_id, of_pass.started_us, of_pass.reason, int(of_pass.repeats)


async def period_versions(sql: Sql, keys: Sequence[RunKey]) -> dict[RunKey, int]:
    """Return the ``period_version`` of each of these runs for which ``link_queued`` stored one."""
    links = await read_columns(sql, keys, "period_version")
    return {key: version for key, (version,) in links.items()}


async def read_work_ids(sql: Sql, keys: Sequence[RunKey]) -> dict[RunKey, WorkIds]:
    """Return the ids of each of these runs for which ``link_queued`` stored them."""
    links = await read_columns(sql, keys, "work_id", "call_id")
    return {key: WorkIds(*ids) for key, ids in links.items()}


async def asks_check(sql: Sql, key: RunKey) -> bool:
    """Return whether a retry was queued to begin with its job's check."""
    query = t"SELECT 1 FROM run_links WHERE {rows.has_key(key)} AND asks_check"
    return bool(await sql.rows(query))


async def stand_ins(sql: Sql, works: Sequence[RunKey]) -> list[tuple[RunKey, Run]]:
    """Return (work, run) for the runs that are linked to these works.

    The order puts successes first, then unfinished runs. So if there are more than
    ``STAND_INS_MAX``, those left out are the oldest that ended without success.
    """
    dialect = sql.dialect
    query = t"""
        SELECT {GIVEN:sql}, {rows.RUN_OF_R:sql}
        FROM {given_keys(dialect, works)}
        {dialect.lookup("run_links", "l", links_to(GIVEN)):sql}
        {join_run(dialect, Key.of("l")):sql}
        ORDER BY {IS_DONE:sql} DESC, {IS_UNFINISHED:sql} DESC, r.finished_us DESC,
            r.slot_us, r.job_id, r.trigger_id  -- no ties, so each member of rqlite finds the same
        LIMIT {STAND_INS_MAX:sql}
    """
    return [(rows.key(row), rows.run(row[3:])) for row in await sql.rows(query)]


async def unlinked_runs(sql: Sql, beside: Sequence[RunKey] | None, limit: int) -> list[Run]:
    """Return retries and backfills that have no link, sorted by key.

    Everbell up to 1.2 queued them without one. Callers need to find them, or they would repeat work
    that such a run has done. We search at the job and slot of each key in ``beside``, or if that is
    None, of the last run of all failed work.
    """
    dialect = sql.dialect
    if beside is None:
        slots = t"SELECT DISTINCT last_slot_us AS slot, job_id AS job FROM failed_work"
    else:
        slots = t"SELECT DISTINCT slot, job FROM {given_keys(dialect, beside)}"

    # The range of trigger ids begins at `backfill`, and includes the retries (`r...`). It leaves
    # out the runs that were requested for a certain time (`at-...`), of which thousands can share a
    # slot.
    of_slot = f"r.slot_us = s.slot AND r.job_id = s.job AND r.trigger_id >= '{BACKFILL}'"
    query = t"""
        SELECT {rows.RUN_OF_R:sql} FROM ({slots}) s
        {dialect.lookup(dialect.ledger, "r", of_slot):sql}
        WHERE (r.cause = 'backfill' OR {conditions.IS_RETRY:sql})
        AND (SELECT 1 FROM run_links l WHERE {has_key("l", Key.of("r")):sql}) IS NULL
        ORDER BY {Key.of("r"):sql} LIMIT {limit:sql}
    """
    return [rows.run(row) for row in await sql.rows(query)]
