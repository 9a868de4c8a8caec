"""What all databases share of ``NeedsStore``, which serves jobs that wait for other jobs.

Suppose that ``report`` names ``export`` in its ``needs``. Its 02:00 run is then queued with the
reason ``needs``, and its due time is the deadline at which it would give up. When ``export`` has
succeeded, a node makes the run due at once. If an edit changes how long ``report`` waits, the node
*moves* the deadline.

Each database has three more queries in its own ``needs`` module. Most functions here help with two
of them: ``needing_jobs`` finds the jobs that need a given job, and ``slot_runs`` returns the runs
at a job's latest slot up to a given time.
"""

from collections.abc import Iterable, Sequence
from string.templatelib import Template
from typing import Any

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


def latest_slots(ledger: str) -> tuple[str, str]:
    """Return two subqueries for the latest slot of ``job`` up to the time ``at_us``.

    The enclosing query must have these two columns. The first subquery finds the latest slot that a
    node has planned, and the second also counts backfilled slots.
    """

    def latest(condition: str) -> str:
        return (
            f"(SELECT slot_us FROM {ledger} WHERE job_id = job AND slot_us <= at_us AND {condition}"
            " ORDER BY job_id DESC, slot_us DESC LIMIT 1)"
        )

    return latest("trigger_id = ''"), latest(f"(trigger_id = '' OR {conditions.IS_BACKFILL})")


def by_position(run_rows: Iterable[Any], count: int) -> list[list[Run]]:
    """Group the rows of ``slot_runs`` into one list of runs for each of its ``count`` items.

    An item is a (job id, time) that the caller asked for. Each row begins with its item's position.
    """
    runs_of_item: list[list[Run]] = [[] for _ in range(count)]
    for row in run_rows:
        runs_of_item[row[0]].append(rows.run(row[1:]))
    return [sorted(runs, key=lambda run: run.key) for runs in runs_of_item]


def stored_name(name: str | None) -> str:
    """Return the string to search for in the stored definitions that need the job ``name``.

    That is the name as JSON. None = any job, so we return a quote, which every definition contains.
    """
    return '"' if name is None else msgspec.json.encode(name).decode()


def needing(job_rows: Iterable[Any], name: str | None, limit: int) -> list[Job]:
    """Build the jobs that really need the job ``name``, from the rows of the text search.

    That search also finds jobs that have the name in another field, such as their data.
    """
    jobs = []
    for job in map(rows.job, job_rows):
        names = needed_names(job.definition)
        if names and (name is None or name in names) and not job.is_retired:
            jobs.append(job)
    return jobs[:limit]
