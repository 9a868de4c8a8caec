"""Stores the one-off work that ``everbell failed list`` shows, on all databases.

*Work* is what one slot or request asks for, however many runs it takes. Suppose that a one-time job
fails at 09:00. That adds a row to ``failed_work``, under the key of this first run. A manual retry
is a new run of the same work, a *stand-in* for the first. The work is

- *superseded* once a stand-in has done it, or if it is a slot and its job has a later one,
- *listed* while it is neither superseded nor dismissed by a user,
- *closed* if it is superseded, or if its last run has left the history and no stand-in is
  unfinished; its row is then no longer needed,
- *expired* if it is closed while still listed; ``expired_work`` only counts it, for each job.

In the SQL, ``w`` is a row of ``failed_work``, ``r`` is a run, and ``g`` is a row of a JSON
parameter that is read as a table. ``WORK`` and ``LAST_RUN`` are the keys of the first and the
latest failed run of ``w``, and ``GIVEN`` is the key in ``g``. A slot's key has an empty
``trigger_id``.

Changes of the list wait for each other, and for changes of jobs (``lock_definitions``). So each one
sees the retries that another has queued, without locking a row that a node needs.
"""

from collections.abc import Iterable, Sequence
from string.templatelib import Template

from msgspec.structs import astuple

from everbell.domain.ledger.decision import Decision
from everbell.domain.run import Listing, NewRun, RunKey
from everbell.domain.runs.keys import work_in_key
from everbell.domain.work.undone import FailedCount, FailedWork
from everbell.ports.store import Finish, Verdict
from everbell.ports.work import WorkFilter, WorkPosition
from everbell.stores import rows
from everbell.stores.conditions import RETIRED_IDS
from everbell.stores.dialect import Dialect
from everbell.stores.locks import lock_definitions
from everbell.stores.sql import Sql
from everbell.stores.statements import Statement, joined
from everbell.stores.work.fragments import (
    GIVEN,
    LAST_RUN,
    WORK,
    Key,
    given_keys,
    has_key,
    is_gone,
    is_listed,
    is_retrying,
    is_superseded,
    join_run,
)
from everbell.stores.work.links import LINK_COLUMNS, link_queued, link_values

FAILURE_COLUMNS = f"{LINK_COLUMNS} needs_input"
"""The columns of ``failures_json``. ``needs_input``: list the run only if it has an input."""
_POSITION = f"w.failed_us, {WORK}"
"""The order of the list."""


# --- adding ---


def failures_of(ends: Iterable[Finish | Verdict]) -> list[tuple[RunKey, Listing]]:
    """Return the key and the listing rule of each ended run that may be listed as failed work."""
    return [(end.run.key, end.listing) for end in ends if end.listing != "no"]


def failed_work_of(decisions: Iterable[Decision]) -> list[tuple[RunKey, Listing]]:
    """Return the slots that these decisions skip or miss, if they count as failed work."""
    return [
        (RunKey(slot.slot_us, decision.job_id), "yes")
        for decision in decisions
        if decision.is_failed_work
        for slot in decision.unclaimed_slots
    ]


def failures_json(failures: Iterable[tuple[RunKey, Listing]]) -> str:
    """Return failed runs as a parameter with ``FAILURE_COLUMNS``."""
    return rows.json_list(
        (*link_values(key, work_in_key(key)), listing == "with_input")
        for key, listing in failures
        if listing != "no"
    )


async def add_failures(sql: Sql, failures: Sequence[tuple[RunKey, Listing]]) -> int:
    """List these failed runs, unless their work is listed, dismissed or done; return how many."""
    await lock_definitions(sql)
    return await sql.add_failures(failures_json(failures))


# --- reading ---


def _as_column(condition: str) -> str:
    """Return a condition as a column of a SELECT, with the value 1 or 0."""
    # Outside a WHEN or WHERE, the SQLite of rqlite evaluates both sides of each AND. It would then
    # read the job's history for each row.
    return f"CASE WHEN {condition} THEN 1 ELSE 0 END"


async def list_failed(
    sql: Sql, where: WorkFilter, limit: int, after: WorkPosition | None = None
) -> list[FailedWork]:
    """Return a page of the listed work whose last run is still stored, oldest failure first."""
    dialect = sql.dialect
    query = t"""
        SELECT {_POSITION:sql}, {_as_column(is_retrying(dialect)):sql},
            coalesce(octet_length(r.input), 0), {rows.RUN_OF_R:sql}
        FROM {_source(where, dialect)} {join_run(dialect, LAST_RUN):sql}
        WHERE {_condition(where, dialect, after)}
        ORDER BY {_POSITION:sql} LIMIT {limit:sql}
    """
    return [
        FailedWork(
            failed_us=row[0],
            key=rows.key(row[1:]),
            is_retrying=bool(row[4]),
            input_bytes=row[5],
            run=rows.run(row[6:]),
        )
        for row in await sql.rows(query)
    ]


async def count_failed(sql: Sql, where: WorkFilter) -> FailedCount:
    """Count the listed work without and with an unfinished retry, and the expired work."""
    dialect = sql.dialect
    query = t"""
        SELECT count(*), count(*) FILTER (WHERE {is_retrying(dialect):sql}),
            ({_sum_expired(where):sql})
        FROM {_source(where, dialect)} WHERE {_condition(where, dialect)}
    """
    listed, retrying, expired = await sql.row(query)
    return FailedCount(failed=listed - retrying, retrying=retrying, expired=expired)


async def list_expired(sql: Sql, where: WorkFilter, limit: int) -> list[tuple[int, int]]:
    """Return (job id, amount) for the jobs that have expired work, sorted by job."""
    query = t"SELECT job_id, amount FROM {_expired(where):sql} ORDER BY job_id LIMIT {limit}"
    return [(row[0], row[1]) for row in await sql.rows(query)]


def _source(where: WorkFilter, dialect: Dialect) -> Template:
    """Return where to read the failed work ``w`` of a filter."""
    if where.keys is None:
        return t"failed_work w"
    return _given_work(dialect, where.keys)


def _given_work(dialect: Dialect, keys: Iterable[RunKey]) -> Template:
    """Return the failed work ``w`` with these keys, for use after FROM."""
    given = given_keys(dialect, keys)
    return t"{given} {dialect.lookup('failed_work', 'w', has_key('w', GIVEN)):sql}"


def _condition(where: WorkFilter, dialect: Dialect, after: WorkPosition | None = None) -> Template:
    """Return the condition for the listed work of a filter."""
    conditions: list[Statement] = [_is_owned(where), is_listed(dialect)]
    if after is not None:
        position = (after.failed_us, *astuple(after.key))
        conditions.append(t"({_POSITION:sql}) > ({position:each})")

    # The page's start and the filter's `from_us` are both lower bounds of `failed_us`, so pass only
    # the later one. Given both, the database may begin its index scan at the earlier one, and read
    # the previous pages again.
    if where.from_us is not None and (after is None or after.failed_us < where.from_us):
        conditions.append(t"w.failed_us >= {where.from_us}")
    if where.to_us is not None:
        conditions.append(t"w.failed_us <= {where.to_us}")
    return joined(" AND ", conditions)


def _is_owned(where: WorkFilter) -> str:
    """Return the condition for the jobs and the projects of a filter."""
    conditions = []
    if where.job_ids is not None:
        conditions.append(f"w.job_id IN ({rows.id_list(where.job_ids)})")
    else:
        conditions.append(f"w.job_id NOT IN ({RETIRED_IDS})")
    if where.project_ids is not None:
        # With jobs, `+ 0` makes the database use their index, which is the narrower one.
        project = "w.project_id + 0" if where.job_ids else "w.project_id"
        conditions.append(f"{project} IN ({rows.id_list(where.project_ids)})")
    return " AND ".join(conditions)


def _expired(where: WorkFilter) -> str:
    """Return the expired work of a filter, for use after FROM."""
    return f"expired_work AS w WHERE {_is_owned(where) if where.has_expired else 'false'}"


def _sum_expired(where: WorkFilter) -> str:
    return f"SELECT CAST(coalesce(sum(amount), 0) AS bigint) FROM {_expired(where)}"


# --- retrying and dismissing ---


async def retry_failed(sql: Sql, retries: Sequence[NewRun]) -> int:
    """Queue retries of failed work, each with the input of its last run; return how many.

    A retry is left out if its work is no longer listed or is being retried already, or if its job
    was edited meanwhile. So of simultaneous calls for the same work, only one queues a run.
    """
    await lock_definitions(sql)
    dialect = sql.dialect
    values = (
        (*link_values(new.key, new.work), new.version, new.trigger, new.reason, new.due_us)
        for new in retries
    )

    # Each row of `g` starts with two keys (LINK_COLUMNS): the retry's own, and that of its work.
    columns = f"{LINK_COLUMNS} version cause:text reason:text due"
    is_its_work = has_key("w", Key("g.work_slot", "g.job", "g.work_trigger"))
    insert = t"""
        INSERT INTO runs ({rows.KEY:sql}, project_id, version, state, cause, reason, due_us, input)
        SELECT {GIVEN:sql}, w.project_id, g.version, 'queued', g.cause, g.reason, g.due, r.input
        FROM {dialect.given(columns, values)}
        {dialect.lookup("failed_work", "w", is_its_work):sql}
        {join_run(dialect, LAST_RUN):sql}
        WHERE {is_listed(dialect):sql} AND NOT {is_retrying(dialect):sql}
        -- The caller has checked this version of the job.
        AND g.version = (SELECT version FROM jobs WHERE id = g.job)
        ON CONFLICT DO NOTHING
    """
    queued = await sql.change(insert)
    await link_queued(sql, retries)
    return queued


async def dismiss_failed(sql: Sql, keys: Sequence[RunKey], now_us: int) -> int:
    """Take this work off the list, unless it is dismissed already; return how much."""
    await lock_definitions(sql)
    given = given_keys(sql.dialect, keys)
    update = t"""
        UPDATE failed_work SET dismissed_us = {now_us}
        WHERE dismissed_us IS NULL AND ({rows.KEY:sql}) IN (SELECT {GIVEN:sql} FROM {given})
    """
    return await sql.change(update)


async def dismiss_expired(sql: Sql, where: WorkFilter) -> int:
    """Forget the expired work that matches a filter; return how much."""
    await lock_definitions(sql)
    amount = await sql.value(_sum_expired(where))
    await sql.execute(f"DELETE FROM {_expired(where)}")
    return int(amount)


# --- cleaning up ---


def _is_closed(dialect: Dialect) -> str:
    return f"({is_superseded(dialect, WORK)} OR {_has_left_history(dialect)})"


def _has_left_history(dialect: Dialect) -> str:
    """Return the condition that the last run of ``w`` was deleted, and its row may follow."""
    # A one-time job whose slot failed counts as finished once a user has dismissed that slot.
    # `stores.finished` tells this from the dismissed row, so the row must outlive the runs.
    is_dismissed_slot = "w.trigger_id = '' AND w.dismissed_us IS NOT NULL"
    return (
        f"{is_gone(dialect, LAST_RUN)} AND NOT {is_retrying(dialect)} AND NOT ({is_dismissed_slot})"
    )


async def settled_work(sql: Sql, limit: int, after: RunKey | None = None) -> dict[RunKey, bool]:
    """Return a page of all stored work, sorted by job and key, and whether each is closed.

    The cleanup of old history passes the closed work to ``forget_work``.
    """
    start = after or RunKey(0, 0)
    query = t"""
        SELECT {WORK:sql}, {_as_column(_is_closed(sql.dialect)):sql} FROM failed_work w
        WHERE (job_id, slot_us, trigger_id) > ({start.job_id}, {start.slot_us}, {start.trigger_id})
        ORDER BY job_id, slot_us, trigger_id LIMIT {limit}
    """
    page = await sql.rows(query)
    return {rows.key(row): bool(row[3]) for row in page}


async def forget_work(sql: Sql, keys: Sequence[RunKey]) -> None:
    """Delete this work if it is still closed, and count it as expired if it was still listed."""
    await lock_definitions(sql)
    dialect = sql.dialect
    given_work = _given_work(dialect, keys)
    is_closed = _is_closed(dialect)
    is_expired_slot = f"w.trigger_id = '' AND {_has_left_history(dialect)} AND {is_listed(dialect)}"

    count_expired = t"""
        INSERT INTO expired_work (job_id, project_id, amount)
        SELECT w.job_id, w.project_id, count(*) FROM {given_work}
        WHERE {is_closed:sql} AND {is_listed(dialect):sql} GROUP BY 1, 2
        ON CONFLICT (job_id) DO UPDATE SET amount = expired_work.amount + excluded.amount
    """

    # An expired slot keeps its row, as dismissed, so that it isn't counted again.
    dismiss_expired_slots = t"""
        UPDATE failed_work SET dismissed_us = failed_us
        WHERE ({rows.KEY:sql}) IN (SELECT {WORK:sql} FROM {given_work} WHERE {is_expired_slot:sql})
    """
    delete_others = t"""
        DELETE FROM failed_work WHERE ({rows.KEY:sql}) IN
        (SELECT {WORK:sql} FROM {given_work} WHERE {is_closed:sql} AND NOT ({is_expired_slot:sql}))
    """
    statements = (count_expired, dismiss_expired_slots, delete_others)
    await sql.execute_together(statements)
