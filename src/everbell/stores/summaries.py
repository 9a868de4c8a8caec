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
from everbell.stores.work import GIVEN, KEY_COLUMNS, keys_json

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
    keys = f"""
        SELECT {rows.KEY} FROM {sql.dialect.ledger}
        WHERE slot_us < $1 AND ({rows.KEY}) >= ($2, $3, $4) ORDER BY {rows.KEY}
    """
    values = (before_us, *astuple(first or RunKey(-rows.MAX_ID, 0)))

    # Find where the next page begins before reading this one. If another node deletes runs in
    # between, the two pages then overlap, instead of leaving a gap.
    next_row = await sql.row(f"{keys} LIMIT 1 OFFSET {limit:d}", *values)
    query = f"SELECT DISTINCT job_id FROM ({keys} LIMIT {limit:d}) page"
    job_ids = sorted(row[0] for row in await sql.many_rows(query, *values, width=1))
    return OldRunsPage(job_ids, None if next_row is None else rows.key(next_row))


async def jobs_to_summarize(
    sql: Sql, job_ids: Sequence[int], from_us: int, now_us: int
) -> list[int]:
    """Return those of these jobs that have summaries, or may need some.

    The runs from ``from_us`` on stay in the history. A job that runs often has enough of them, and
    needs no summaries.
    """
    dialect = sql.dialect
    newer_runs = f"""
        SELECT 1 FROM {dialect.ledger} {dialect.indexed_by("runs_of_job")}
        WHERE job_id = g.job AND slot_us BETWEEN $2 AND $3
    """

    # A job is returned if
    # - it has summaries, which newer runs may have made unnecessary,
    # - fewer than KEPT of its newer runs have succeeded, or
    # - none of its newer runs is a planned slot, which has an empty `trigger_id`. The `|| ''` keeps
    #   the database from choosing an index for that test.
    query = f"""
        SELECT g.job FROM {dialect.given_old("job")}
        WHERE (SELECT 1 FROM run_summaries WHERE job_id = g.job LIMIT 1) IS NOT NULL
        OR ({newer_runs} AND state = 'succeeded' LIMIT 1 OFFSET {KEPT - 1}) IS NULL
        OR ({newer_runs} AND trigger_id || '' = '' LIMIT 1) IS NULL
    """
    job_rows = await sql.many_rows(query, _ids_json(job_ids), from_us, now_us, width=1)
    return sorted(row[0] for row in job_rows)


async def read_summaries(sql: Sql, job_ids: Sequence[int]) -> dict[int, list[Summary]]:
    """Return the summaries of those of these jobs that have any, the latest slot first."""
    of_job = sql.dialect.lookup("run_summaries", "s", "s.job_id = g.job")
    query = f"SELECT {_COLUMNS} FROM {sql.dialect.given_old('job')} {of_job}"
    summary_rows = await sql.many_rows(query, _ids_json(job_ids), width=len(_TYPED_COLUMNS))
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
    lock = "SELECT FROM jobs WHERE id = ANY ($1::bigint[]) ORDER BY id FOR KEY SHARE"
    await sql.lock(lock, [summary.run.key.job_id for summary in new])
    insert = f"""
        INSERT INTO run_summaries ({_COLUMNS})
        SELECT * FROM {dialect.given_old(" ".join(_TYPED_COLUMNS))}
        WHERE (SELECT 1 FROM jobs WHERE id = g.job_id) IS NOT NULL
        ON CONFLICT DO NOTHING
    """
    # Sorted, so that two nodes lock the same rows in the same order.
    new_rows = (
        (*rows.key_of(run), work_slot_us, *(getattr(run, field) for field in _FIELDS))
        for run, work_slot_us in sorted(new, key=lambda summary: summary.run.key)
    )
    await sql.execute(insert, rows.json_list(new_rows))

    given = dialect.given_old(KEY_COLUMNS)
    if dialect.is_sqlite:
        delete = f"DELETE FROM run_summaries WHERE ({rows.KEY}) IN (SELECT {GIVEN} FROM {given})"
    else:
        # With outdated statistics, PostgreSQL may read the whole table for a join. So look up each
        # row's physical address (`ctid`) by its key, and delete the row at that address.
        address = f"SELECT ctid FROM run_summaries WHERE ({rows.KEY}) = ({GIVEN})"
        delete = f"DELETE FROM run_summaries s USING {given} WHERE s.ctid = ({address})"
    await sql.execute(delete, keys_json(unwanted))


def _ids_json(job_ids: Sequence[int]) -> str:
    return rows.json_list([job_id] for job_id in sorted(set(job_ids)))
