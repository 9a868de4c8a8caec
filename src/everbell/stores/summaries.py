"""Stores the summaries that remain of runs after their history has expired, on all databases.

A monthly job may have no run in 30 days of history, but its last success and its usual duration
still matter. So before old runs are deleted, the latest few of each job are copied to
``run_summaries``, without output or free text. ``domain.runs.summaries`` chooses them.

A batch is passed as one JSON list. ``dialect.given`` reads it as the table ``g``, whose columns are
integers unless marked ``:text``. ``dialect.ledger`` is the table or view with all runs.
"""

from collections.abc import Sequence

from msgspec.structs import astuple

from everbell.domain.run import RunKey
from everbell.domain.runs.summaries import KEPT, ExpiredRun, Summary
from everbell.ports.summaries import OldRunsPage
from everbell.stores import rows
from everbell.stores.sql import Sql
from everbell.stores.work.fragments import GIVEN, given_keys

_FIELD_BY_COLUMN = {
    "project_id": "project_id",
    "version": "version",
    "state:text": "state",
    "cause:text": "trigger",
    "reason:text": "reason",
    "due_us": "due_us",
    "started_us": "started_us",
    "finished_us": "finished_us",
    "code": "code",
    "until_us": "until_us",
    "slots": "count",
}
"""The name of each column, as ``dialect.given`` needs it, with the field of the run in it."""
_FIELDS = tuple(_FIELD_BY_COLUMN.values())
# `work_slot_us` is the slot that the run was planned for, or that it retried, backfilled or
# replaced. It is NULL if there is none, as for a manual run.
_TYPED_COLUMNS = ("slot_us", "job_id", "trigger_id:text", "work_slot_us", *_FIELD_BY_COLUMN)
_COLUMNS = ", ".join(column.removesuffix(":text") for column in _TYPED_COLUMNS)


async def jobs_of_old_runs(
    sql: Sql, before_us: int, limit: int, first: RunKey | None = None
) -> OldRunsPage:
    """Return the jobs of the next ``limit`` runs with a slot before a time, and the next key.

    The page begins at the key ``first``; None = at the oldest run.
    """
    start = astuple(first or RunKey(-rows.MAX_ID, 0))
    keys = t"""
        SELECT {rows.KEY:sql} FROM {sql.dialect.ledger:sql}
        WHERE slot_us < {before_us} AND ({rows.KEY:sql}) >= ({start:each})
        ORDER BY {rows.KEY:sql}
    """

    # Find where the next page begins before reading this one. If another node deletes runs in
    # between, the two pages then overlap, instead of leaving a gap.
    next_row = await sql.row(t"{keys} LIMIT 1 OFFSET {limit:sql}")
    query = t"SELECT DISTINCT job_id FROM ({keys} LIMIT {limit:sql}) page"
    job_ids = sorted(row[0] for row in await sql.many_rows(query, width=1))
    return OldRunsPage(job_ids, None if next_row is None else rows.key(next_row))


async def jobs_to_summarize(
    sql: Sql, job_ids: Sequence[int], from_us: int, now_us: int
) -> list[int]:
    """Return those of these jobs that have summaries, or may need some.

    The runs from ``from_us`` on stay in the history. A job that runs often has enough of them, and
    needs no summaries.
    """
    dialect = sql.dialect
    newer_runs = t"""
        SELECT 1 FROM {dialect.ledger:sql} {dialect.indexed_by("runs_of_job"):sql}
        WHERE job_id = g.job AND slot_us BETWEEN {from_us} AND {now_us}
    """

    # A job is returned if
    # - it has summaries, which newer runs may have made unnecessary,
    # - fewer than KEPT of its newer runs have succeeded, or
    # - none of its newer runs is a planned slot, which has an empty `trigger_id`. The `|| ''` keeps
    #   the database from choosing an index for that test.
    query = t"""
        SELECT g.job FROM {dialect.given_ids(job_ids)}
        WHERE (SELECT 1 FROM run_summaries WHERE job_id = g.job LIMIT 1) IS NOT NULL
        OR ({newer_runs} AND state = 'succeeded' LIMIT 1 OFFSET {KEPT - 1:sql}) IS NULL
        OR ({newer_runs} AND trigger_id || '' = '' LIMIT 1) IS NULL
    """
    job_rows = await sql.many_rows(query, width=1)
    return sorted(row[0] for row in job_rows)


async def read_summaries(sql: Sql, job_ids: Sequence[int]) -> dict[int, list[Summary]]:
    """Return the summaries of those of these jobs that have any, the latest slot first."""
    of_job = sql.dialect.lookup("run_summaries", "s", "s.job_id = g.job")
    query = t"SELECT {_COLUMNS:sql} FROM {sql.dialect.given_ids(job_ids)} {of_job:sql}"
    summary_rows = await sql.many_rows(query, width=len(_TYPED_COLUMNS))
    summary_rows.sort(key=rows.key, reverse=True)
    by_job: dict[int, list[Summary]] = {}
    for slot_us, job_id, trigger_id, work_slot_us, *values in summary_rows:
        fields = dict(zip(_FIELDS, values, strict=True))
        run = ExpiredRun(key=RunKey(slot_us, job_id, trigger_id), **fields)
        by_job.setdefault(job_id, []).append(Summary(run, work_slot_us))
    return by_job


async def change_summaries(sql: Sql, new: Sequence[Summary], unwanted: Sequence[RunKey]) -> None:
    """Add and delete summaries. Ignore a new one that exists already, or whose job is gone."""
    dialect = sql.dialect
    # Keeps the jobs from being deleted before the insert.
    job_ids = [summary.run.key.job_id for summary in new]
    await sql.lock(t"SELECT FROM jobs WHERE id {job_ids:in} ORDER BY id FOR KEY SHARE")
    # Sorted, so that two nodes lock the same rows in the same order.
    new_rows = (
        (*rows.key_of(run), work_slot_us, *(getattr(run, field) for field in _FIELDS))
        for run, work_slot_us in sorted(new, key=lambda summary: summary.run.key)
    )
    insert = t"""
        INSERT INTO run_summaries ({_COLUMNS:sql})
        SELECT * FROM {dialect.given(" ".join(_TYPED_COLUMNS), new_rows)}
        WHERE (SELECT 1 FROM jobs WHERE id = g.job_id) IS NOT NULL
        ON CONFLICT DO NOTHING
    """
    await sql.execute(insert)

    given = given_keys(dialect, unwanted)
    if dialect.is_sqlite:
        delete = t"""
            DELETE FROM run_summaries WHERE ({rows.KEY:sql}) IN (SELECT {GIVEN:sql} FROM {given})
        """
    else:
        # With outdated statistics, PostgreSQL may read the whole table for a join. So look up each
        # row's physical address (`ctid`) by its key, and delete the row at that address.
        address = f"SELECT ctid FROM run_summaries WHERE ({rows.KEY}) = ({GIVEN})"
        delete = t"DELETE FROM run_summaries s USING {given} WHERE s.ctid = ({address:sql})"
    await sql.execute(delete)
