"""Lists and counts runs, and deletes old ones; ``stores.history`` has what all databases share.

Much of this module chooses indexes. A *future* run was requested for a time that hasn't come yet,
and there may be a million of them, which other queries must avoid reading. ``RunFilter.future`` is
True to select only those, False to leave them out, and None to include them.
"""

from collections.abc import Mapping, Sequence
from string.templatelib import Template

import apsw
from msgspec.structs import replace

from everbell.domain.run import Run, RunKey
from everbell.domain.runs.states import FINAL
from everbell.ports.store import RunFilter
from everbell.stores import conditions, expiry, permits, rows
from everbell.stores.dialect import SQLITE
from everbell.stores.history import IS_OF_GIVEN_JOB, given_jobs, matches, order, runs_by_job
from everbell.stores.sqlite.queries.job_cleanups import BATCH_BYTES
from everbell.stores.sqlite.queries.shared import execute, many_rows, run_shared
from everbell.stores.statements import joined


def _narrowed(index: str, condition: Template) -> Template:
    """Return the runs that match a condition on the columns of an index, for use after FROM.

    Otherwise SQLite reads each row before it checks the condition, and there may be many to skip.
    """
    keys = t"SELECT {rows.KEY:sql} FROM runs INDEXED BY {index:sql} WHERE {condition}"
    return t"({keys}) CROSS JOIN runs USING ({rows.KEY:sql})"


def _sources(where: RunFilter) -> list[Template]:
    """Return where to find the runs of a filter: each is what follows FROM, with a WHERE.

    These only choose the indexes. The caller adds the filter's condition, and combines the results.
    """
    if where.states and not where.future and FINAL.isdisjoint(where.states):
        # Only unfinished runs are wanted. In the order of the key, SQLite would read all runs to
        # find these few. Active and queued runs have separate indexes.
        sources = [t"runs INDEXED BY runs_active WHERE state IN {rows.ACTIVE_STATES:sql}"]
        if "queued" in where.states:
            sources.append(_queued_source(where))
        return sources

    # In the history of one job, skip its future runs within the index.
    if where.future is False and where.job_id is not None:
        not_future = conditions.is_not_future(where.now_us)
        return [t"{_narrowed('runs_of_job', not_future)} WHERE true"]
    return [t"runs WHERE true"]


def _queued_source(where: RunFilter) -> Template:
    """Return where to find the queued runs of a filter without reading future runs."""
    # The filter wants runs that count against concurrency limits. In the queue, only retries do.
    if where.with_permit:
        return t"runs INDEXED BY runs_retrying WHERE {permits.IS_QUEUED_RETRY:sql}"

    # Across all jobs, use the index on `WAITING_FROM`, which is the slot of a run that was
    # requested for a later time, and 0 for other runs. `max` keeps those if the bound is negative.
    is_of_jobs = where.job_id is not None or bool(where.job_ids)
    until_us = where.now_us if where.future is False else where.to_us
    if until_us is not None and not is_of_jobs:
        is_waiting = t"{conditions.WAITING_FROM:sql} <= max({until_us}, 0)"
        return t"runs INDEXED BY runs_by_waiting_from WHERE state = 'queued' AND {is_waiting}"

    # What remains uses the index of each job's queued runs: with the future runs, or without them.
    if where.future is None:
        return t"runs INDEXED BY runs_waiting WHERE state = 'queued'"
    not_future = conditions.is_not_future(where.now_us)
    is_waiting = t"state = 'queued' AND {not_future}"
    return t"{_narrowed('runs_waiting', is_waiting)} WHERE true"


def list_runs(
    sql: apsw.Cursor, where: RunFilter, limit: int, before: RunKey | None = None
) -> list[Run]:
    """Return the runs of a filter, in its order; ``before`` is the previous page's last key."""
    condition = matches(where, SQLITE, before)
    sources = _sources(where)
    selects = [t"SELECT {rows.RUN:sql} FROM {source} AND {condition}" for source in sources]
    union = joined(" UNION ALL ", selects)
    query = t"{union} ORDER BY {order(where):sql} LIMIT {limit}"
    return [rows.run(row) for row in execute(sql, query).fetchall()]


def runs_of_jobs(
    sql: apsw.Cursor, from_us_by_job: Mapping[int, int | None], where: RunFilter, limit: int
) -> dict[int, list[Run]]:
    """Do ``list_runs`` for many jobs in one query, each from its own slot on; None = any slot."""
    condition = t"{IS_OF_GIVEN_JOB:sql} AND {matches(where, SQLITE)}"
    sources = _sources(replace(where, job_id=0))  # the same indexes as for any one job
    selects = [t"SELECT {rows.KEY:sql} FROM {source} AND {condition}" for source in sources]
    union = joined(" UNION ALL ", selects)
    keys = t"{union} ORDER BY {order(where):sql} LIMIT {limit}"
    query = t"""
        SELECT {rows.RUN:sql} FROM {given_jobs(from_us_by_job, SQLITE)}
        CROSS JOIN runs ON ({rows.KEY:sql}) IN (SELECT * FROM ({keys}))
    """
    run_rows = many_rows(sql, query, width=len(rows.RUN.split(",")))
    return runs_by_job(from_us_by_job, run_rows, where)


def count_unfinished_runs(sql: apsw.Cursor, where: RunFilter) -> int:
    """Count the runs of a filter that selects only queued or active states."""
    condition = matches(where, SQLITE)
    sources = _sources(where)
    counts = [t"(SELECT count(*) FROM {source} AND {condition})" for source in sources]
    return int(execute(sql, t"SELECT {joined(' + ', counts)}").get)


def count_future_runs(sql: apsw.Cursor, where: RunFilter) -> int:
    """Count the runs of a filter whose ``future`` is True."""
    index = "runs_queued_of" if where.job_id is None else "runs_waiting"
    query = t"SELECT count(*) FROM runs INDEXED BY {index:sql} WHERE {matches(where, SQLITE)}"
    return int(execute(sql, query).get)


def last_runs(
    sql: apsw.Cursor, job_ids: Sequence[int], now_us: int = 0
) -> dict[int, tuple[Run | None, Run | None]]:
    """Return for each job its newest run that has started or ended, and its newest skipped one."""
    of_job = t"job_id = job AND {conditions.is_not_future(now_us)}"
    # A run that has begun has no slot far ahead, unless a clock was wrong. So the search starts at
    # `last_us`, an hour from now, instead of stepping through all future runs.
    last_us = rows.last_slot_us(now_us)
    up_to_last_slot = _narrowed("runs_of_job", t"{of_job} AND slot_us <= {last_us}")
    has_begun = t"state IN {rows.BEGUN_STATES:sql} AND NOT {conditions.IS_WITHDRAWN_MOVE:sql}"
    begun_runs = t"{up_to_last_slot} WHERE {has_begun}"
    skipped_runs = t"runs INDEXED BY runs_skipped WHERE state = 'skipped' AND {of_job}"
    begun = _newest(sql, begun_runs, job_ids)
    skipped = _newest(sql, skipped_runs, job_ids)
    return {job_id: (begun.get(job_id), skipped.get(job_id)) for job_id in job_ids}


def _newest(sql: apsw.Cursor, runs: Template, job_ids: Sequence[int]) -> dict[int, Run]:
    """Return the newest of ``runs`` for each job that has one; ``runs`` calls the id ``job``."""
    query = t"""
        SELECT {rows.RUN:sql} FROM (SELECT value AS job FROM json_each({rows.json_list(job_ids)}))
        CROSS JOIN runs ON ({rows.KEY:sql}) = (
            SELECT {rows.KEY:sql} FROM {runs} ORDER BY slot_us DESC, trigger_id DESC LIMIT 1
        )
    """
    newest = execute(sql, query)
    return {run.key.job_id: run for run in map(rows.run, newest)}


def purge(sql: apsw.Cursor, before_us: int, limit: int) -> int:
    """Delete a batch of expired history, and return the most rows that one table has lost.

    A result below ``limit`` tells the caller that nothing is left. So if much output ends the batch
    early, the result is ``limit``.
    """
    # The keys of the expired runs, each with the size of its output.
    query = t"""
        SELECT {rows.KEY:sql}, (
            SELECT coalesce(sum(length(data)), 0) FROM output
            WHERE ({rows.KEY:sql}) = (r.slot_us, r.job_id, r.trigger_id)
        )
        FROM ({expiry.expired_runs(SQLITE, before_us, limit)}) r
    """

    # Limit the bytes too, because SQLite overwrites deleted data while other writers wait.
    purged_rows = []
    purged_bytes = 0
    for *key, output_bytes in execute(sql, query):
        purged_rows.append(key)
        purged_bytes += output_bytes
        if purged_bytes >= BATCH_BYTES:
            break

    keys = rows.json_list(purged_rows)
    for table in expiry.RUN_TABLES:
        delete = t"""
            DELETE FROM {table:sql}
            WHERE ({rows.KEY:sql}) IN (
                SELECT value ->> 0, value ->> 1, value ->> 2 FROM json_each({keys})
            )
        """
        execute(sql, delete)

    if purged_bytes >= BATCH_BYTES:
        return limit
    return max(len(purged_rows), run_shared(sql, expiry.purge_beside_runs, before_us, limit))


def last_seen_us(sql: apsw.Cursor) -> int:
    """Return the latest time at which something was stored in the file."""
    # Only the runs of the latest slots are read, because their other times have no index.
    query = """
        SELECT max(
            coalesce((SELECT max(heartbeat_us) FROM nodes), 0),
            coalesce((SELECT max(updated_us) FROM jobs), 0),
            coalesce((
                SELECT max(max(coalesce(claimed_us, 0), coalesce(finished_us, 0)))
                FROM (SELECT claimed_us, finished_us FROM runs ORDER BY slot_us DESC LIMIT 1000)
            ), 0)
        )
    """
    return int(sql.execute(query).get)
