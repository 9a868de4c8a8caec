"""Finds the jobs that are due, and when the next job or queued run will be.

A job's *cursor* is the column ``next_slot_us``: its first slot that hasn't been decided.

Jobs are divided into *shards* by their ids, and each node has its own shards. The jobs of other
shards count as due ``OwnShards.behind_us`` later, so that their own node gets them first. A job
that is bound to machines (``run_on``) counts as an own job of each node with that label, whatever
its shard.
"""

from collections.abc import Collection
from itertools import starmap
from operator import attrgetter
from typing import Any, NamedTuple

import apsw

from everbell.domain.cluster.placement import SHARDS
from everbell.domain.ledger.decision import DueJob, with_releases
from everbell.ports.cluster import NO_END_US
from everbell.ports.store import OwnShards
from everbell.stores import conditions, permits, rows
from everbell.stores.dialect import SQLITE
from everbell.stores.sql import named
from everbell.stores.sqlite.queries.shared import execute, many_rows

HELD_MAX = 1000
"""The size of the last and largest page that ``_next_queued_us`` reads."""
_PAGE_SIZES = (50, 50, 50, HELD_MAX)
"""How many runs that can't start ``_next_queued_us`` skips with each query."""
LEFT_OUT_MAX = 50_000
"""If more queued runs are due, that search doesn't exclude blocked jobs from its queries. SQLite
would still step through the index entries of all their runs, and so delay each poll."""

_IS_PLANNABLE = conditions.is_plannable(SQLITE)
MATCHES_LABELS = (
    "(run_on = '' OR :labels IS NULL OR run_on IN (SELECT value FROM json_each(:labels)))"
)
"""Whether a job may run on the node. ``labels`` is a JSON list; NULL = any job may."""
_IS_OF_OWN_SHARD = f"(run_on <> '' OR substr(:shards, id % {SHARDS} + 1, 1) = x'01')"
"""Whether a job is one of the node's own; ``shards`` is from ``_mask``."""


def _due_query(condition: str) -> str:
    """Return the query for the due jobs that also meet ``condition``.

    The first six columns are those of ``DueJob``. The two counts are the job's runs that count
    against its concurrency limit, and its runs that are queued for their first attempt.
    """
    return f"""
        SELECT id, version, project_id, next_slot_us,
            {permits.taken_of_job(SQLITE, "jobs.id")},
            {permits.first_attempts_of_job(SQLITE, "jobs.id", ":until")},
            -- When any hold was last released.
            (SELECT max(until_us) FROM releases)
        FROM jobs
        WHERE {_IS_PLANNABLE}
        AND next_slot_us > :after AND next_slot_us <= :until
        -- The jobs of other nodes only if they are overdue.
        AND (next_slot_us <= :others_until OR {_IS_OF_OWN_SHARD})
        AND (:without IS NULL OR project_id NOT IN (SELECT value FROM json_each(:without)))
        AND {MATCHES_LABELS}
        AND {condition}
        ORDER BY next_slot_us, id LIMIT :limit
    """


_DUE = _due_query("true")
# A statement of its own, so that SQLite can look up these jobs instead of reading all due ones.
_DUE_AMONG = _due_query("id IN (SELECT value FROM json_each(:among))")
_RELEASES = f"""
    SELECT jobs.id, from_us, until_us, choice, set_back_us, earlier
    FROM json_each(?1) CROSS JOIN jobs ON jobs.id = value
    CROSS JOIN releases ON until_us > next_slot_us AND {conditions.IN_SCOPE}
    ORDER BY until_us, releases.id
"""
"""For each job id in a JSON list: the holds that ended after its cursor (``stores.holds``)."""
_FIRST_CURSOR = f"""
    SELECT next_slot_us FROM jobs WHERE {_IS_PLANNABLE} AND {MATCHES_LABELS}
    ORDER BY next_slot_us LIMIT 1
"""
_FIRST_CURSOR_OF_OWN_SHARDS = f"""
    SELECT next_slot_us FROM jobs WHERE {_IS_PLANNABLE} AND {MATCHES_LABELS}
    AND next_slot_us < :before AND {_IS_OF_OWN_SHARD}
    ORDER BY next_slot_us LIMIT 1
"""
# One page of the queue, with whether this node may claim each run. `<closed>` and `<stopped>` are
# replaced by the ids of jobs with that standing, which `_STANDINGS` explains.
_QUEUED = f"""
    SELECT due_us, job_id, {conditions.TAKEABLE} AND {MATCHES_LABELS}
    FROM runs INDEXED BY runs_queued CROSS JOIN jobs ON id = job_id
    WHERE state = 'queued' AND due_us BETWEEN :since AND :until
    -- These two conditions only read the index.
    AND job_id NOT IN (<closed>)
    AND (job_id NOT IN (<stopped>) OR NOT {conditions.IS_LATER})
    ORDER BY due_us LIMIT :limit
"""
_HAS_TOO_MANY_DUE = f"""
    SELECT 1 FROM runs INDEXED BY runs_queued WHERE state = 'queued' AND due_us <= ?
    LIMIT 1 OFFSET {LEFT_OUT_MAX}
"""
_STANDINGS = f"""
    SELECT id, CASE
        WHEN quarantined <> '' OR NOT {MATCHES_LABELS} THEN 'closed'
        -- A retry may continue under a hold, and after a stop.
        WHEN EXISTS (SELECT 1 FROM runs WHERE job_id = jobs.id AND {permits.IS_QUEUED_RETRY})
            THEN 'open'
        WHEN NOT ({conditions.MAY_START}) THEN 'closed'
        WHEN NOT enabled OR parked <> '' THEN 'stopped'
        ELSE 'open'
    END
    FROM jobs WHERE id IN (SELECT value FROM json_each(:ids))
"""
"""The *standing* of each job, which says which of its queued runs a later page can exclude.

- ``closed``: all of them, for example because the job is held.
- ``stopped``: those that were requested for a later time. The job is disabled or parked, but a
  manual run for right now would still start.
- ``open``: none of them.

This must exclude no run that ``conditions.TAKEABLE`` allows.
"""


class _Queued(NamedTuple):
    """A row of ``_QUEUED``."""

    due_us: int
    job_id: int
    may_start: bool


def due(
    sql: apsw.Cursor,
    until_us: int,
    limit: int,
    own_shards: OwnShards | None = None,
    *,
    without: Collection[int] = (),
    among: Collection[int] | None = None,
    after_us: int | None = None,
    labels: Collection[str] | None = None,
) -> list[DueJob]:
    """Return the jobs whose cursor is at most ``until_us``, the earliest first.

    ``without`` has the ids of projects to leave out, and ``among`` those of the only jobs to
    consider. With ``after_us``, the cursor must be later than that. ``labels`` are the node's; None
    = it may run any job.
    """
    query = named(
        _DUE if among is None else _DUE_AMONG,
        until=until_us,
        after=-rows.MAX_ID if after_us is None else after_us,
        others_until=until_us if own_shards is None else until_us - own_shards.behind_us,
        shards=None if own_shards is None else _mask(own_shards),
        without=optional_json(without or None),
        labels=optional_json(labels),
        among=optional_json(among),
        limit=limit,
    )
    due_rows = many_rows(sql, *query, width=7)
    if not due_rows:
        return []

    jobs = [rows.due_job(row) for row in due_rows]
    jobs.sort(key=attrgetter("next_slot_us", "id"))

    # If a hold ended after a job's cursor, its release says what happens to the slots that passed
    # meanwhile. Each row has the time of the latest release, which usually saves this query.
    *_, released_us = due_rows[0]
    if released_us is None or released_us <= jobs[0].next_slot_us:
        return jobs
    ids = rows.json_list(job.id for job in jobs)
    return with_releases(jobs, sql.execute(_RELEASES, (ids,)))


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
    labels_json = optional_json(labels)
    times_us = [_next_slot_us(sql, own_shards, labels_json)]
    if queued:
        times_us.append(_next_queued_us(sql, labels_json, queued_until_us))
    return min((at_us for at_us in times_us if at_us is not None), default=None)


def _next_slot_us(
    sql: apsw.Cursor, own_shards: OwnShards | None, labels_json: str | None
) -> int | None:
    """Return when the first job is due for this node; None = no job has a next slot."""
    first_us: int | None = execute(sql, *named(_FIRST_CURSOR, labels=labels_json)).get
    if first_us is None or own_shards is None:
        return first_us
    # By then, that job is due whatever its shard. Only an own job can be due earlier.
    latest_us = first_us + own_shards.behind_us
    query = named(
        _FIRST_CURSOR_OF_OWN_SHARDS, labels=labels_json, before=latest_us, shards=_mask(own_shards)
    )
    own_us: int | None = execute(sql, *query).get
    return latest_us if own_us is None else own_us


def _next_queued_us(sql: apsw.Cursor, labels_json: str | None, until_us: int) -> int | None:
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
        query, *values = named(
            _QUEUED, labels=labels_json, since=since_us, until=until_us, limit=size + 1
        )
        # Insert the ids as literals: with a list in a parameter, SQLite would need twice as many
        # steps for each run that it skips.
        for standing in ("closed", "stopped"):
            query = query.replace(f"<{standing}>", ", ".join(map(str, ids_by_standing[standing])))

        page: list[_Queued] = []
        for run in starmap(_Queued, execute(sql, query, *values)):
            if run.may_start:
                return run.due_us
            page.append(run)
        # The query asked for one extra run. Without that run, the queue ends here.
        if len(page) <= size:
            return None

        # Prepare the next page: where it starts, and which jobs it excludes.
        since_us = page[-1].due_us
        if number == 0:
            has_too_many = bool(sql.execute(_HAS_TOO_MANY_DUE, (until_us,)).get)
        if has_too_many:
            continue
        ids = rows.json_list({run.job_id for run in page})
        standings: list[Any] = execute(
            sql, *named(_STANDINGS, ids=ids, labels=labels_json)
        ).fetchall()
        for job_id, standing in standings:
            ids_by_standing[standing].append(job_id)
    return since_us


def optional_json(values: Collection[Any] | None) -> str | None:
    """Return a list as a JSON parameter, and None as NULL."""
    return None if values is None else rows.json_list(values)


def _mask(own_shards: OwnShards) -> bytes:
    """Return one byte per shard: 1 if the shard is the node's own, otherwise 0."""
    mask = bytearray(SHARDS)
    for shard in own_shards.shards:
        mask[shard] = 1
    return bytes(mask)
