"""The operations of ``NeedsStore``, which serves jobs that wait for other jobs.

Suppose that ``report`` names ``export`` in its ``needs``. Its 02:00 run is then queued with the
reason ``needs``, and its due time is the deadline at which it would give up. When ``export`` has
succeeded, a node makes the run due at once. If an edit changes how long ``report`` waits, the node
*moves* the deadline.
"""

from collections.abc import Sequence
from string.templatelib import Template

import msgspec
from msgspec.structs import astuple

from everbell.domain.job import Job
from everbell.domain.jobs.definition import needed_names
from everbell.domain.reasons import ReasonCode
from everbell.domain.run import Run, RunKey
from everbell.ports.needs import MovedWait, WaitingRun
from everbell.stores import conditions, rows
from everbell.stores.dialect import Dialect
from everbell.stores.reasons import has_code
from everbell.stores.run_updates import update_runs
from everbell.stores.sql import Sql

_WAITS = (
    f"state = 'queued' AND attempt = 1 AND {has_code(ReasonCode.NEEDS)}"
    f" AND (trigger_id = '' OR {conditions.IS_BACKFILL}"
    f" OR {conditions.IS_RETRY} OR {conditions.IS_REPLACEMENT})"
)
"""Whether a run waits for other jobs. Its key must be that of a planned slot (an empty
``trigger_id``), a backfill, a manual retry, or a slot that was moved with ``run-instead``."""
FIELD = """'"needs":{"jobs":['"""
"""What the stored definition of a job with ``needs`` contains. Both databases index these jobs.

It is a search in the text, because an index with a JSON function would refuse a damaged row.
"""
SIMILAR_MAX = 100
"""How many extra jobs ``needing_jobs`` reads, because its text search can find false matches."""


async def waiting_runs(
    sql: Sql, now_us: int, limit: int, after: WaitingRun | None = None
) -> list[WaitingRun]:
    """Return a page of the runs that wait for other jobs, sorted by deadline and key.

    ``after`` is the last run of the previous page. In the result, ``version`` is the job's current
    version, and ``wait_version`` the one that the deadline is based on. They differ after an edit.
    """
    if after is None or after.due_us <= now_us:
        start = (now_us, rows.MAX_ID, 0, "")  # after every run that is due now
    else:
        start = (after.due_us, after.key.slot_us, after.key.job_id, after.key.trigger_id)

    # Runs that users have requested for a later time are also queued and due later, and there may
    # be very many. Their WAITING_FROM isn't 0, so the index passes over them.
    query = t"""
        SELECT {rows.KEY:sql}, due_us, (SELECT version FROM jobs WHERE id = job_id), version
        FROM runs {sql.dialect.indexed_by("runs_by_waiting_from"):sql}
        WHERE {_WAITS:sql} AND (due_us, {rows.KEY:sql}) > ({start:each})
        -- This leaves out future runs without reading them.
        AND {conditions.WAITING_FROM:sql} = 0
        ORDER BY due_us, {rows.KEY:sql} LIMIT {limit}
    """
    return [
        WaitingRun(key=rows.key(row), due_us=row[3], version=row[4], wait_version=row[5])
        for row in await sql.rows(query)
    ]


def advance(dialect: Dialect, keys: Sequence[RunKey], now_us: int) -> Template:
    """Return the change that makes waiting runs due now, but not before their slot."""
    return update_runs(
        dialect,
        "new_due",
        ((*astuple(key), max(now_us, key.slot_us)) for key in keys),
        where=f"{_WAITS} AND due_us > g.new_due",
        change="due_us = g.new_due",
    )


def move_waits(dialect: Dialect, moves: Sequence[MovedWait]) -> Template:
    """Return the change that gives waiting runs new deadlines, if they are as the caller read them.

    A deadline follows the job's ``wait``, which an edit can change. So each run also stores the
    version of the job that its deadline is based on.
    """
    given = (
        (*astuple(move.run.key), move.run.due_us, move.run.wait_version, move.due_us, move.version)
        for move in moves
    )
    return update_runs(
        dialect,
        "old_due old_version new_due new_version",
        given,
        where=f"{_WAITS} AND due_us = g.old_due AND version = g.old_version",
        change="due_us = g.new_due, version = g.new_version",
    )


async def named_jobs(sql: Sql, names: Sequence[tuple[int, str]]) -> list[Job]:
    """Return the jobs with these (project id, name), and their copies on machines, by id."""
    dialect = sql.dialect
    if dialect.is_sqlite:
        by_name = "SELECT id FROM jobs WHERE project_id = g.project AND name = g.wanted"
    else:
        by_name = "SELECT job_id FROM definitions WHERE owner_id = g.project AND name = g.wanted"
    query = t"""
        WITH named AS MATERIALIZED (
            SELECT ({by_name:sql}) AS job FROM {dialect.given("project wanted:text", names)}
        )
        SELECT {rows.JOB:sql} FROM (
            SELECT job FROM named
            UNION
            -- Their copies on machines. `copy_of <> 0` allows the partial index of copies.
            SELECT id FROM named {dialect.lookup("jobs", "j", "copy_of = job AND copy_of <> 0"):sql}
        ) found
        {dialect.lookup("jobs", "jobs", "id = found.job"):sql}
        {dialect.lookup("definitions", "definitions", "job_id = id"):sql}
    """
    # Sorting the rows in SQL would copy every definition.
    return sorted(map(rows.job, await sql.rows(query)), key=lambda job: job.id)


async def needing_jobs(sql: Sql, project_id: int | None, name: str | None, limit: int) -> list[Job]:
    """Return a project's jobs that need the job ``name``, by id; None = any project or name."""
    dialect = sql.dialect
    lowest, highest = (0, rows.MAX_ID) if project_id is None else (project_id, project_id)
    # For any name, we search for a quote, which every definition contains.
    stored_name = '"' if name is None else msgspec.json.encode(name).decode()
    if dialect.is_sqlite:
        position, owner, order = "instr", "project_id", "job_id"
    else:
        # `+ 0` keeps PostgreSQL from reading all definitions in the order of their primary key.
        position, owner, order = "strpos", "owner_id", "job_id + 0"
    query = t"""
        SELECT {rows.JOB:sql} FROM definitions {dialect.indexed_by("definitions_needs"):sql}
        {dialect.lookup("jobs", "jobs", "id = job_id"):sql}
        WHERE {position:sql}(definition, {FIELD:sql}) > 0  -- the condition of the index
        AND {position:sql}(definition, {stored_name}) > 0
        AND {owner:sql} BETWEEN {lowest} AND {highest}
        ORDER BY {order:sql} LIMIT {limit + SIMILAR_MAX}
    """

    # That search also finds jobs that have the name in another field, such as their data.
    jobs = []
    for job in map(rows.job, await sql.rows(query)):
        names = needed_names(job.definition)
        if names and (name is None or name in names) and not job.is_retired:
            jobs.append(job)
    return jobs[:limit]


async def slot_runs(sql: Sql, wanted: Sequence[tuple[int, int]]) -> list[list[Run]]:
    """Return, for each (job id, time), the runs at the job's latest slot up to that time.

    If a backfilled slot is later than the latest decided one, the runs of both are returned.
    """
    dialect = sql.dialect
    decided = _latest_slot(dialect, "trigger_id = ''")
    with_backfills = _latest_slot(dialect, f"(trigger_id = '' OR {conditions.IS_BACKFILL})")
    if dialect.is_sqlite:
        join = f"CROSS JOIN runs r ON job_id = g.job AND slot_us IN ({decided}, {with_backfills})"
    else:
        at_slot = dialect.lookup("ledger", "r", "job_id = g.job AND slot_us = slot")
        join = f"CROSS JOIN LATERAL ({decided} UNION {with_backfills}) AS s (slot) {at_slot}"
    numbered = ((item, *job_and_time) for item, job_and_time in enumerate(wanted))
    given = dialect.given("item job at_us", numbered)

    runs_of_item: list[list[Run]] = [[] for _ in wanted]
    for row in await sql.rows(t"SELECT g.item, {rows.RUN_OF_R:sql} FROM {given} {join:sql}"):
        runs_of_item[row[0]].append(rows.run(row[1:]))
    return [sorted(runs, key=lambda run: run.key) for runs in runs_of_item]


def _latest_slot(dialect: Dialect, condition: str) -> str:
    """Return a subquery for the latest slot of ``g.job`` up to ``g.at_us`` with a condition."""
    return f"""(
        SELECT slot_us FROM {dialect.ledger} {dialect.indexed_by("runs_of_job")}
        WHERE job_id = g.job AND slot_us <= g.at_us AND {condition}
        ORDER BY job_id DESC, slot_us DESC LIMIT 1
    )"""
