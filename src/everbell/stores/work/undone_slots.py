"""The queries for finding and dismissing undone slots, on all supported databases.

A *slot* is one scheduled time of a job. It is *undone* if it failed or was missed, and still needs
a run; for most jobs, only the latest counts. No table lists undone slots: callers work them out
from the runs and from the *dismissals*, which are ranges of slots that a user has decided not to
retry.

Most statements take a whole batch as one JSON parameter. With ``batch = "[[900, 7], [960, 7]]"``::

    FROM {dialect.given("slot job", batch)} {dialect.lookup("jobs", "j", "j.id = g.job"):sql}

is a portable way to write the following, with the join forced to use an index::

    FROM (VALUES (900, 7), (960, 7)) AS g (slot, job) JOIN jobs j ON j.id = g.job

The batch always has the alias ``g``, and its columns are integers unless marked ``:text``.
The alias ``r`` is a run in ``dialect.ledger``, the table or view that holds all runs.
``has_run`` and ``has_linked_run`` build EXISTS tests on such an ``r``.
"""

from collections.abc import Collection, Sequence

from msgspec.structs import astuple

from everbell.domain.run import Run, RunKey
from everbell.domain.work.slots import Dismissal
from everbell.ports.work import SHORT_HISTORY, SlotEnd
from everbell.stores import conditions, rows
from everbell.stores.locks import lock_definitions
from everbell.stores.sql import Sql
from everbell.stores.work.fragments import (
    IS_DONE,
    IS_UNFINISHED,
    Key,
    has_run,
)

_DISMISSAL = "job_id, first_us, last_us, at_us"


async def runs_at_slots(sql: Sql, slots: Collection[RunKey]) -> list[Run]:
    """Return all runs at these slots, including retries, sorted by key.

    A one-off run that a user requested for a later time stores that time as its slot, so it can
    coincide with a real slot without doing its work. Such runs and their retries
    (``COMES_FROM_LATER``) are left out.
    """
    dialect = sql.dialect
    distinct = sorted({(key.slot_us, key.job_id) for key in slots})
    is_at_slot = "r.slot_us = g.slot AND r.job_id = g.job"
    query = t"""
        SELECT {rows.RUN_OF_R:sql}
        FROM {dialect.given("slot job", distinct)}
        {dialect.lookup(dialect.ledger, "r", is_at_slot):sql}
        WHERE NOT {conditions.COMES_FROM_LATER:sql}
        ORDER BY {Key.of("r"):sql}
    """
    return [rows.run(row) for row in await sql.rows(query)]


async def jobs_with_later_run(sql: Sql, ends: Sequence[SlotEnd], now_us: int) -> set[int]:
    """Given failed or missed slots, return the ids of the jobs where a later run makes up for it.

    This is for jobs that do the same thing every time: if the 02:00 sync failed and someone ran it
    by hand at 09:00, there is nothing left to retry. A run counts if it

    - has a later slot, or was still unfinished when the failed slot ended,
    - wasn't requested for a time that is still in the future,
    - has no custom input, which could make it do something else, and
    - has done its work, or still may.

    ``searched_from`` only limits how far back the job's history is read.
    """
    is_later_run = f"""
        r.job_id = g.job AND r.slot_us >= g.searched_from
        AND (r.slot_us > g.slot OR r.finished_us IS NULL OR r.finished_us > g.ended)
        AND (r.slot_us <= g.now OR NOT {conditions.IS_LATER})
        AND r.input IS NULL
        AND ({IS_DONE} OR {IS_UNFINISHED})
    """
    values = ((*end, now_us) for end in ends)
    query = t"""
        SELECT g.job FROM {sql.dialect.given("job slot ended searched_from now", values)}
        WHERE {has_run(sql.dialect, is_later_run):sql}
    """
    return {row[0] for row in await sql.rows(query)}


async def short_histories(sql: Sql, job_ids: Collection[int]) -> dict[int, bool]:
    """Return the jobs with few runs, and whether all of their runs are done."""
    dialect = sql.dialect
    jobs = dialect.given_ids(job_ids)
    some_runs = f"""(
        SELECT state, started_us FROM {dialect.ledger} WHERE job_id = g.job LIMIT {SHORT_HISTORY}
    )"""
    undone = f"CASE WHEN count(*) < {SHORT_HISTORY} THEN count(*) FILTER (WHERE NOT {IS_DONE}) END"
    query = t"SELECT g.job, (SELECT {undone:sql} FROM {some_runs:sql} r) FROM {jobs}"
    return {job_id: not amount for job_id, amount in await sql.rows(query) if amount is not None}


async def add_dismissals(sql: Sql, dismissals: Sequence[Dismissal]) -> None:
    """Store dismissals, ignoring duplicates and those whose job has been deleted."""
    await lock_definitions(sql)  # so that no job is deleted between the check and the insert
    insert = t"""
        INSERT INTO dismissed_slots ({_DISMISSAL:sql})
        SELECT g.* FROM {sql.dialect.given("job first_us last_us at_us", map(astuple, dismissals))}
        WHERE (SELECT 1 FROM jobs WHERE id = g.job) IS NOT NULL
        ON CONFLICT DO NOTHING
    """
    await sql.execute(insert)


async def list_dismissals(sql: Sql, job_ids: Collection[int]) -> list[Dismissal]:
    """Return the dismissals of these jobs, sorted by job and then by first slot."""
    query = t"""
        SELECT {_DISMISSAL:sql} FROM dismissed_slots
        WHERE job_id {job_ids:in} ORDER BY {_DISMISSAL:sql}
    """
    return [
        Dismissal(job_id=job_id, first_us=first_us, last_us=last_us, at_us=at_us)
        for job_id, first_us, last_us, at_us in await sql.rows(query)
    ]
