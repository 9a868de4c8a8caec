"""Lists runs, and deletes old ones. ``stores.history`` has the parts that all databases share.

Unfinished runs are in the table ``runs``, and finished ones in ``ended_runs``, which has a
partition for each day of slots. The view ``ledger`` contains both tables.

A *future run* is one that a user has requested for a later time. There may be a million of them in
``runs``, so the queries avoid reading them.
"""

from collections.abc import Mapping, Sequence
from string.templatelib import Template

from everbell.domain.run import Run, RunKey
from everbell.domain.runs.states import FINAL
from everbell.ports.store import RunFilter
from everbell.stores import conditions, expiry, permits, rows
from everbell.stores.dialect import POSTGRES
from everbell.stores.history import IS_OF_GIVEN_JOB, given_jobs, matches, order, runs_by_job
from everbell.stores.postgres.queries import lookups
from everbell.stores.postgres.queries.days import Days
from everbell.stores.postgres.session import Session
from everbell.stores.postgres.transaction import PostgresSql

# The runs of the job `g.job` that are active, or wait for a retry. Each part has its own index.
# With a single condition, PostgreSQL may read all future runs of the job to find these few.
_WITH_PERMIT = f"""(
    SELECT * FROM {POSTGRES.runs_of_job("g.job")} own WHERE state IN {rows.ACTIVE_STATES}
    UNION ALL
    SELECT * FROM {POSTGRES.runs_of_job("g.job")} own WHERE {permits.IS_QUEUED_RETRY}
    OFFSET 0
) runs"""


async def list_runs(
    sql: PostgresSql, where: RunFilter, limit: int, before: RunKey | None = None
) -> list[Run]:
    """Return a page of the runs that match; ``before`` is the last key of the previous page."""
    query = t"""
        SELECT {rows.RUN:sql} FROM {_source(where)}
        WHERE {matches(where, POSTGRES, before)}
        ORDER BY {order(where):sql} LIMIT {limit}
    """
    return [rows.run(row) for row in await sql.rows(query)]


async def runs_of_jobs(
    sql: PostgresSql, from_us_by_job: Mapping[int, int | None], where: RunFilter, limit: int
) -> dict[int, list[Run]]:
    """Return up to ``limit`` matching runs of each job, each job from its own start time on."""
    source = _WITH_PERMIT if where.with_permit else _table_for(where)
    query = t"""
        SELECT {rows.RUN_OF_R:sql} FROM {given_jobs(from_us_by_job, POSTGRES)}
        CROSS JOIN LATERAL (
            SELECT * FROM {source:sql}
            WHERE {IS_OF_GIVEN_JOB:sql} AND {matches(where, POSTGRES)}
            ORDER BY {order(where):sql} LIMIT {limit}
        ) r
    """
    return runs_by_job(from_us_by_job, await sql.rows(query), where)


def _table_for(where: RunFilter) -> str:
    """Return ``runs`` if the filter matches only unfinished runs, and otherwise ``ledger``."""
    are_unfinished = where.future or (where.states and FINAL.isdisjoint(where.states))
    return "runs" if are_unfinished else "ledger"


def _source(where: RunFilter) -> Template:
    """Return what follows FROM for a filter, if possible without reading future runs.

    This only narrows the search. The caller still applies the whole filter.
    """
    table = _table_for(where)
    # `future` is True for only future runs, False for none of them, and None for both kinds.
    until_us = where.now_us if where.future is False else where.to_us
    is_of_jobs = where.job_id is not None or bool(where.job_ids)
    # Only a list of unfinished runs across jobs is narrowed, and not if it asks for future runs.
    if table != "runs" or where.future or is_of_jobs:
        return t"{table:sql}"

    # Read the active runs, and those queued runs that can match. Each part has its own index.
    source = t"SELECT * FROM runs WHERE state IN {rows.ACTIVE_STATES:sql}"
    if "queued" in where.states:
        if where.with_permit:
            # The filter wants runs that count against limits. Of queued runs, only retries do.
            is_wanted = t"{permits.IS_QUEUED_RETRY:sql}"
        elif until_us is not None:
            # WAITING_FROM is the slot of a run that was requested for later, and 0 for all others.
            is_wanted = t"state = 'queued' AND {conditions.WAITING_FROM:sql} <= {max(until_us, 0)}"
        else:  # without a time limit, every queued run can match
            return t"{table:sql}"
        source += t" UNION ALL SELECT * FROM runs WHERE {is_wanted}"
    # Without OFFSET 0, PostgreSQL may read all runs in the order of the list.
    return t"({source} OFFSET 0) runs"


async def count_unfinished_runs(sql: PostgresSql, where: RunFilter) -> int:
    """Count the runs of a filter that matches only unfinished runs, such as future ones."""
    query = t"SELECT count(*) FROM runs WHERE {matches(where, POSTGRES)}"
    return int(await sql.value(query))


async def last_runs(
    sql: PostgresSql, job_ids: Sequence[int], now_us: int = 0
) -> dict[int, tuple[Run | None, Run | None]]:
    """Return for each job its newest run that has begun, and its newest skipped one, or None."""
    # Starting the search shortly after now saves passing over all future runs.
    has_begun = t"state IN {rows.BEGUN_STATES:sql} AND slot_us <= {rows.last_slot_us(now_us)}"
    has_begun += t" AND NOT {conditions.IS_WITHDRAWN_MOVE:sql}"
    begun = await _newest(sql, has_begun, job_ids, now_us)
    skipped = await _newest(sql, t"state = 'skipped'", job_ids, now_us)
    return {job_id: (begun.get(job_id), skipped.get(job_id)) for job_id in job_ids}


async def _newest(
    sql: PostgresSql, condition: Template, job_ids: Sequence[int], now_us: int
) -> dict[int, Run]:
    """Return each job's newest run with a condition, if it has one. Future runs don't count."""
    query = t"""
        SELECT {rows.RUN_OF_R:sql} FROM unnest({sorted(set(job_ids))}::bigint[]) AS a (job)
        CROSS JOIN LATERAL (
            SELECT * FROM ledger
            WHERE job_id = a.job AND {conditions.is_not_future(now_us)} AND {condition}
            ORDER BY job_id DESC, slot_us DESC, trigger_id DESC LIMIT 1
        ) r
    """
    return {run.key.job_id: run for run in map(rows.run, await sql.rows(query))}


def _first_slot_to_keep(before_us: int) -> Template:
    """Return the query for the slot before which whole days may be dropped.

    A run with a slot before ``before_us`` may have to stay, for example because it ended much later
    (KEPT_FROM). No day from that slot on may then be dropped.
    """
    return t"""
        SELECT coalesce(min(slot_us), {before_us}) FROM ledger
        WHERE slot_us < {before_us} AND {expiry.KEPT_FROM:sql} >= {before_us}
        -- A range of skipped or missed slots may end recently. `drop_day_2` leaves out its day,
        -- so it needn't keep the later days.
        AND until_us IS NULL
        -- A run in the shared partition, such as last year's backfill, isn't dropped with any day.
        AND EXISTS (SELECT FROM partitions p WHERE slot_us >= p.from_us AND slot_us < p.to_us)
    """


def _delete_expired_runs(before_us: int, limit: int) -> Template:
    """Return the statement that deletes runs with their output and attempts, and counts them."""
    expired = expiry.expired_runs(POSTGRES, before_us, limit)
    return t"""
        WITH a (slot, job, trigger) AS MATERIALIZED ({expired}),
        from_output AS ({lookups.delete_given("output"):sql}),
        from_attempts AS ({lookups.delete_given("attempts"):sql}),
        from_runs AS ({lookups.delete_given("runs"):sql} RETURNING 1),
        from_ended_runs AS ({lookups.delete_given("ended_runs"):sql} RETURNING 1)
        SELECT (SELECT count(*) FROM from_runs) + (SELECT count(*) FROM from_ended_runs)
    """


async def purge(session: Session, days: Days, before_us: int, limit: int) -> int:
    """Delete one batch of the history that expired before ``before_us``.

    Drops whole days at once, then deletes runs one by one. Returns the most rows that one table has
    lost, so a result below ``limit`` tells the caller that all tables are done.
    """
    dropped = 0
    # Create the partitions of the coming days, move ended runs that are still in `runs`, and drop
    # old days. If a table lock was refused, skip this for the rest of the purge: a lock such as
    # that of pg_dump outlasts many batches, and other queries queue behind each try.
    if not days.was_lock_refused:
        await days.ahead()
        await days.sweep()
        keep_from_us = await session.read(lambda sql: sql.value(_first_slot_to_keep(before_us)))
        dropped = await days.drop(keep_from_us)

    async def delete_rest(sql: PostgresSql) -> int:
        deleted = 0
        if dropped < limit:
            deleted = int(await sql.value(_delete_expired_runs(before_us, limit - dropped)))
        # Other tables expire with the history too, each with its own batch of `limit` rows.
        return max(dropped + deleted, await expiry.purge_beside_runs(sql, before_us, limit))

    batch_size = 0
    try:
        batch_size = await session.write(delete_rest)
    finally:
        if batch_size < limit:  # this purge has ended, and the next one tries the locks again
            days.was_lock_refused = False
    return batch_size
