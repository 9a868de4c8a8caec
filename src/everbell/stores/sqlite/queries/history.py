"""Lists and counts runs, and deletes old ones; ``stores.history`` has what all databases share.

Much of this module chooses indexes. A *future* run was requested for a time that hasn't come yet,
and there may be a million of them, which other queries must avoid reading. ``RunFilter.future`` is
True to select only those, False to leave them out, and None to include them.
"""

from collections.abc import Mapping, Sequence

import apsw
from msgspec.structs import replace

from everbell.domain.run import Run, RunKey
from everbell.domain.runs.states import FINAL
from everbell.ports.store import RunFilter
from everbell.stores import conditions, expiry, permits, rows
from everbell.stores.dialect import SQLITE
from everbell.stores.history import IS_OF_GIVEN_JOB, given_jobs, matches, order, runs_by_job
from everbell.stores.sql import Parameters, named
from everbell.stores.sqlite.queries.job_cleanups import BATCH_BYTES
from everbell.stores.sqlite.queries.shared import execute, many_rows, run_shared


def _narrowed(index: str, condition: str) -> str:
    """Return the runs that match a condition on the columns of an index, for use after FROM.

    Otherwise SQLite reads each row before it checks the condition, and there may be many to skip.
    """
    keys = f"SELECT {rows.KEY} FROM runs INDEXED BY {index} WHERE {condition}"
    return f"({keys}) CROSS JOIN runs USING ({rows.KEY})"


def _sources(where: RunFilter, parameters: Parameters) -> list[str]:
    """Return where to find the runs of a filter: each is what follows FROM, with a WHERE.

    These only choose the indexes. The caller adds the filter's condition, and combines the results.
    """
    if where.states and not where.future and FINAL.isdisjoint(where.states):
        # Only unfinished runs are wanted. In the order of the key, SQLite would read all runs to
        # find these few. Active and queued runs have separate indexes.
        sources = [f"runs INDEXED BY runs_active WHERE state IN {rows.ACTIVE_STATES}"]
        if "queued" in where.states:
            sources.append(_queued_source(where, parameters))
        return sources

    # In the history of one job, skip its future runs within the index.
    if where.future is False and where.job_id is not None:
        not_future = conditions.NOT_FUTURE.format(parameters.add(where.now_us))
        return [f"{_narrowed('runs_of_job', not_future)} WHERE true"]
    return ["runs WHERE true"]


def _queued_source(where: RunFilter, parameters: Parameters) -> str:
    """Return where to find the queued runs of a filter without reading future runs."""
    # The filter wants runs that count against concurrency limits. In the queue, only retries do.
    if where.with_permit:
        return f"runs INDEXED BY runs_retrying WHERE {permits.IS_QUEUED_RETRY}"

    # Across all jobs, use the index on `WAITING_FROM`, which is the slot of a run that was
    # requested for a later time, and 0 for other runs. `max` keeps those if the bound is negative.
    is_of_jobs = where.job_id is not None or bool(where.job_ids)
    until_us = where.now_us if where.future is False else where.to_us
    if until_us is not None and not is_of_jobs:
        is_waiting = f"{conditions.WAITING_FROM} <= max({parameters.add(until_us)}, 0)"
        return f"runs INDEXED BY runs_by_waiting_from WHERE state = 'queued' AND {is_waiting}"

    # What remains uses the index of each job's queued runs: with the future runs, or without them.
    if where.future is None:
        return "runs INDEXED BY runs_waiting WHERE state = 'queued'"
    not_future = conditions.NOT_FUTURE.format(parameters.add(where.now_us))
    is_waiting = f"state = 'queued' AND {not_future}"
    return f"{_narrowed('runs_waiting', is_waiting)} WHERE true"


def list_runs(
    sql: apsw.Cursor, where: RunFilter, limit: int, before: RunKey | None = None
) -> list[Run]:
    """Return the runs of a filter, in its order; ``before`` is the previous page's last key."""
    parameters = Parameters(SQLITE)
    condition = matches(where, parameters, before)
    sources = _sources(where, parameters)
    selects = [f"SELECT {rows.RUN} FROM {source} AND {condition}" for source in sources]
    query = f"{' UNION ALL '.join(selects)} ORDER BY {order(where)} LIMIT {parameters.add(limit)}"
    return [rows.run(row) for row in execute(sql, query, *parameters.values).fetchall()]


def runs_of_jobs(
    sql: apsw.Cursor, from_us_by_job: Mapping[int, int | None], where: RunFilter, limit: int
) -> dict[int, list[Run]]:
    """Do ``list_runs`` for many jobs in one query, each from its own slot on; None = any slot."""
    parameters = Parameters(SQLITE)
    condition = f"{IS_OF_GIVEN_JOB} AND {matches(where, parameters)}"
    sources = _sources(replace(where, job_id=0), parameters)  # the same indexes as for any one job
    selects = [f"SELECT {rows.KEY} FROM {source} AND {condition}" for source in sources]
    keys = f"{' UNION ALL '.join(selects)} ORDER BY {order(where)} LIMIT {parameters.add(limit)}"
    query = f"""
        SELECT {rows.RUN} FROM {given_jobs(from_us_by_job, parameters)}
        CROSS JOIN runs ON ({rows.KEY}) IN (SELECT * FROM ({keys}))
    """
    run_rows = many_rows(sql, query, *parameters.values, width=len(rows.RUN.split(",")))
    return runs_by_job(from_us_by_job, run_rows, where)


def count_unfinished_runs(sql: apsw.Cursor, where: RunFilter) -> int:
    """Count the runs of a filter that selects only queued or active states."""
    parameters = Parameters(SQLITE)
    condition = matches(where, parameters)
    sources = _sources(where, parameters)
    counts = [f"(SELECT count(*) FROM {source} AND {condition})" for source in sources]
    return int(execute(sql, f"SELECT {' + '.join(counts)}", *parameters.values).get)


def count_future_runs(sql: apsw.Cursor, where: RunFilter) -> int:
    """Count the runs of a filter whose ``future`` is True."""
    parameters = Parameters(SQLITE)
    index = "runs_queued_of" if where.job_id is None else "runs_waiting"
    query = f"SELECT count(*) FROM runs INDEXED BY {index} WHERE {matches(where, parameters)}"
    return int(execute(sql, query, *parameters.values).get)


def last_runs(
    sql: apsw.Cursor, job_ids: Sequence[int], now_us: int = 0
) -> dict[int, tuple[Run | None, Run | None]]:
    """Return for each job its newest run that has started or ended, and its newest skipped one."""
    of_job = f"job_id = job AND {conditions.NOT_FUTURE.format(':now')}"
    # A run that has begun has no slot far ahead, unless a clock was wrong. So the search starts at
    # `:last_slot`, an hour from now, instead of stepping through all future runs.
    up_to_last_slot = _narrowed("runs_of_job", f"{of_job} AND slot_us <= :last_slot")
    begun_runs = f"{up_to_last_slot} WHERE state IN {rows.BEGUN_STATES}"
    skipped_runs = f"runs INDEXED BY runs_skipped WHERE state = 'skipped' AND {of_job}"
    begun = _newest(sql, begun_runs, job_ids, now_us)
    skipped = _newest(sql, skipped_runs, job_ids, now_us)
    return {job_id: (begun.get(job_id), skipped.get(job_id)) for job_id in job_ids}


def _newest(sql: apsw.Cursor, runs: str, job_ids: Sequence[int], now_us: int) -> dict[int, Run]:
    """Return the newest of ``runs`` for each job that has one; ``runs`` calls the id ``job``."""
    query = f"""
        SELECT {rows.RUN} FROM (SELECT value AS job FROM json_each(:jobs))
        CROSS JOIN runs ON ({rows.KEY}) = (
            SELECT {rows.KEY} FROM {runs} ORDER BY slot_us DESC, trigger_id DESC LIMIT 1
        )
    """
    jobs = rows.json_list(job_ids)
    newest = execute(sql, *named(query, jobs=jobs, now=now_us, last_slot=rows.last_slot_us(now_us)))
    return {run.key.job_id: run for run in map(rows.run, newest)}


def purge(sql: apsw.Cursor, before_us: int, limit: int) -> int:
    """Delete a batch of expired history, and return the most rows that one table has lost.

    A result below ``limit`` tells the caller that nothing is left. So if much output ends the batch
    early, the result is ``limit``.
    """
    # The keys of the expired runs, each with the size of its output.
    query = f"""
        SELECT {rows.KEY}, (
            SELECT coalesce(sum(length(data)), 0) FROM output
            WHERE ({rows.KEY}) = (r.slot_us, r.job_id, r.trigger_id)
        )
        FROM ({expiry.expired_runs(SQLITE)}) r
    """

    # Limit the bytes too, because SQLite overwrites deleted data while other writers wait.
    purged_rows = []
    purged_bytes = 0
    for *key, output_bytes in execute(sql, query, before_us, limit):
        purged_rows.append(key)
        purged_bytes += output_bytes
        if purged_bytes >= BATCH_BYTES:
            break

    keys = rows.json_list(purged_rows)
    for table in expiry.RUN_TABLES:
        delete = f"""
            DELETE FROM {table}
            WHERE ({rows.KEY}) IN (SELECT value ->> 0, value ->> 1, value ->> 2 FROM json_each(?))
        """
        sql.execute(delete, (keys,))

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
