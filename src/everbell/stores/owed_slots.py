"""The shared operations (``stores.sql``) on the slots that jobs owe; see ``domain.runs.owed``.

``stores.work`` defines the aliases in these statements.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from msgspec.structs import astuple

from everbell.domain.run import NewRun, Run, RunKey
from everbell.domain.runs.owed import Dismissal
from everbell.ports.work import SlotEnd
from everbell.stores import conditions, rows
from everbell.stores.links import LINK_COLUMNS, link_queued, link_values
from everbell.stores.locks import lock_definitions
from everbell.stores.sql import Parameters, Sql
from everbell.stores.work import (
    GIVEN,
    IS_DONE,
    IS_UNFINISHED,
    Key,
    has_key,
    has_linked_run,
    has_run,
)

_DISMISSAL = "job_id, first_us, last_us, at_us"


async def runs_at_slots(sql: Sql, slots: Collection[RunKey]) -> list[Run]:
    """See WorkStore.runs_at_slots."""
    dialect = sql.dialect
    is_at_slot = "r.slot_us = g.slot AND r.job_id = g.job"
    query = f"""
        SELECT {rows.RUN_OF_R}
        FROM {dialect.given("slot job")} {dialect.lookup(dialect.ledger, "r", is_at_slot)}
        WHERE NOT {conditions.COMES_FROM_LATER}
        ORDER BY {Key.of("r")}
    """
    distinct = rows.json_list(sorted({(key.slot_us, key.job_id) for key in slots}))
    return [rows.run(row) for row in await sql.rows(query, distinct)]


async def jobs_with_later_run(sql: Sql, ends: Sequence[SlotEnd], now_us: int) -> set[int]:
    """See WorkStore.jobs_with_later_run."""
    is_later_run = f"""
        r.job_id = g.job AND r.slot_us >= g.searched_from
        AND (r.slot_us > g.slot OR r.finished_us IS NULL OR r.finished_us > g.ended)
        AND {conditions.NOT_FUTURE.format("$2")}
        AND r.input IS NULL
        AND ({IS_DONE} OR {IS_UNFINISHED})
    """
    query = f"""
        SELECT g.job FROM {sql.dialect.given("job slot ended searched_from")}
        WHERE {has_run(sql.dialect, is_later_run)}
    """
    return {row[0] for row in await sql.rows(query, rows.json_list(ends), now_us)}


async def retry_slots(sql: Sql, retries: Sequence[NewRun]) -> int:
    """See WorkStore.retry_slots."""
    await lock_definitions(sql)
    dialect = sql.dialect
    retries_json = rows.json_list(
        (
            *link_values(new.key, new.work),
            new.version,
            new.trigger,
            new.reason,
            new.due_us,
            new.parent,
        )
        for new in retries
    )
    work = Key("g.work_slot", "g.job", "g.work_trigger")
    insert = f"""
        INSERT INTO runs ({rows.KEY}, project_id, version, state, cause, reason, due_us, parent)
        SELECT {GIVEN}, j.project_id, g.version, 'queued', g.cause, g.reason, g.due, g.parent
        FROM {dialect.given(f"{LINK_COLUMNS} version cause:text reason:text due parent:text")}
        {dialect.lookup("jobs", "j", "j.id = g.job")}
        WHERE j.version = g.version
        AND NOT {has_linked_run(dialect, work, f"({IS_DONE} OR {IS_UNFINISHED})")}
        -- On PostgreSQL, an ended run is in another table, so its key causes no conflict.
        AND NOT {has_run(dialect, has_key("r", GIVEN))}
        ON CONFLICT DO NOTHING
    """
    queued = await sql.change(insert, retries_json)
    await link_queued(sql, retries)
    return queued


async def add_dismissals(sql: Sql, dismissals: Sequence[Dismissal]) -> None:
    """See WorkStore.add_dismissals."""
    await lock_definitions(sql)
    insert = f"""
        INSERT INTO dismissed_slots ({_DISMISSAL})
        SELECT g.* FROM {sql.dialect.given("job first_us last_us at_us")}
        WHERE (SELECT 1 FROM jobs WHERE id = g.job) IS NOT NULL
        ON CONFLICT DO NOTHING
    """
    await sql.execute(insert, rows.json_list(map(astuple, dismissals)))


async def list_dismissals(sql: Sql, job_ids: Collection[int]) -> list[Dismissal]:
    """See WorkStore.list_dismissals."""
    parameters = Parameters(sql.dialect)
    query = f"""
        SELECT {_DISMISSAL} FROM dismissed_slots
        WHERE job_id {parameters.one_of(job_ids)} ORDER BY {_DISMISSAL}
    """
    return [
        Dismissal(job_id=job_id, first_us=first_us, last_us=last_us, at_us=at_us)
        for job_id, first_us, last_us, at_us in await sql.rows(query, *parameters.values)
    ]
