"""Finds when the next job or queued run is due; ``stores.due_jobs`` has the shared parts."""

from collections.abc import Collection
from itertools import starmap
from string.templatelib import Template
from typing import Any, NamedTuple

import apsw

from everbell.ports.cluster import NO_END_US
from everbell.ports.store import OwnShards
from everbell.stores import conditions, permits, rows
from everbell.stores.dialect import SQLITE
from everbell.stores.due_jobs import next_slot
from everbell.stores.sqlite.queries.shared import execute

HELD_MAX = 1000
"""The size of the last and largest page that ``_next_queued_us`` reads."""
_PAGE_SIZES = (50, 50, 50, HELD_MAX)
"""How many runs that can't start ``_next_queued_us`` skips with each query."""
LEFT_OUT_MAX = 50_000
"""If more queued runs are due, that search doesn't exclude blocked jobs from its queries. SQLite
would still step through the index entries of all their runs, and so delay each poll."""


class _Queued(NamedTuple):
    """A row of a page of the queue."""

    due_us: int
    job_id: int
    may_start: bool


def next_due_us(
    sql: apsw.Cursor,
    own_shards: OwnShards | None = None,
    *,
    queued: bool = True,
    labels: Collection[str] | None = None,
    queued_until_us: int = NO_END_US,
) -> int | None:
    """Return when the next slot or, with ``queued``, the next queued run is due; None = none is.

    Queued runs that are due after ``queued_until_us`` aren't read.
    """
    times_us = [execute(sql, next_slot(SQLITE, own_shards, labels)).get]
    if queued:
        times_us.append(_next_queued_us(sql, conditions.matches_labels(labels), queued_until_us))
    return min((at_us for at_us in times_us if at_us is not None), default=None)


def _next_queued_us(sql: apsw.Cursor, matches_labels: Template, until_us: int) -> int | None:
    """Return when the first queued run that can start is due; None = none up to ``until_us``.

    Suppose that a held job has 10,000 runs at the front of the queue. The first page finds only
    runs that can't start. So we look up why their job is blocked, and the next page excludes that
    job.

    If no page has a run that can start, give up and return the time of the last run that was read.
    """
    ids_by_standing: dict[str, list[int]] = {"open": [], "closed": [], "stopped": []}
    since_us = -rows.MAX_ID
    has_too_many = False
    for number, size in enumerate(_PAGE_SIZES):
        # The ids are literals: with a list in a parameter, SQLite would need twice as many steps
        # for each run that it skips.
        closed = ", ".join(map(str, ids_by_standing["closed"]))
        stopped = ", ".join(map(str, ids_by_standing["stopped"]))
        query = t"""
            SELECT due_us, job_id, {conditions.TAKEABLE:sql} AND {matches_labels}
            FROM runs INDEXED BY runs_queued CROSS JOIN jobs ON id = job_id
            WHERE state = 'queued' AND due_us BETWEEN {since_us} AND {until_us}
            -- These two conditions only read the index.
            AND job_id NOT IN ({closed:sql})
            AND (job_id NOT IN ({stopped:sql}) OR NOT {conditions.IS_LATER:sql})
            ORDER BY due_us LIMIT {size + 1}
        """
        page: list[_Queued] = []
        for run in starmap(_Queued, execute(sql, query)):
            if run.may_start:
                return run.due_us
            page.append(run)
        # The query asked for one extra run. Without that run, the queue ends here.
        if len(page) <= size:
            return None

        # Prepare the next page: where it starts, and which jobs it excludes.
        since_us = page[-1].due_us
        if number == 0:
            has_too_many = _has_too_many_due(sql, until_us)
        if has_too_many:
            continue
        for job_id, standing in _standings(sql, {run.job_id for run in page}, matches_labels):
            ids_by_standing[standing].append(job_id)
    return since_us


def _has_too_many_due(sql: apsw.Cursor, until_us: int) -> bool:
    query = t"""
        SELECT 1 FROM runs INDEXED BY runs_queued WHERE state = 'queued' AND due_us <= {until_us}
        LIMIT 1 OFFSET {LEFT_OUT_MAX:sql}
    """
    return bool(execute(sql, query).get)


def _standings(sql: apsw.Cursor, job_ids: set[int], matches_labels: Template) -> list[Any]:
    """Return each job's id and *standing*, which says which of its runs a later page can exclude.

    - ``closed``: all of them, for example because the job is held.
    - ``stopped``: those that were requested for a later time. The job is disabled or parked, but a
      manual run for right now would still start.
    - ``open``: none of them.

    This must exclude no run that ``conditions.TAKEABLE`` allows.
    """
    has_retry = f"EXISTS (SELECT 1 FROM runs WHERE job_id = jobs.id AND {permits.IS_QUEUED_RETRY})"
    query = t"""
        SELECT id, CASE
            WHEN quarantined <> '' OR NOT {matches_labels} THEN 'closed'
            WHEN {conditions.IS_RETIRED:sql} THEN 'closed'
            -- A retry may continue under a hold, and after a stop.
            WHEN {has_retry:sql} THEN 'open'
            WHEN NOT ({conditions.MAY_START:sql}) THEN 'closed'
            WHEN NOT enabled OR parked <> '' THEN 'stopped'
            ELSE 'open'
        END
        FROM jobs WHERE id {job_ids:in}
    """
    return execute(sql, query).fetchall()
