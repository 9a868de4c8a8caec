"""Finds the jobs that are due, and when the next job or queued run will be.

A job's *cursor* is the column ``next_slot_us``: its first slot that hasn't been decided.

Jobs outside a node's own shards count as due ``OwnShards.behind_us`` later, so that their own
node gets them first. A job that is bound to machines (``run_on``) counts as an own job
of each node with that label, whatever its shard.
"""

from collections.abc import Collection

from everbell.domain.cluster.placement import SHARDS
from everbell.domain.ledger.decision import DueJob, with_releases
from everbell.ports.cluster import NO_END_US
from everbell.ports.store import OwnShards
from everbell.stores import conditions, permits, rows
from everbell.stores.dialect import POSTGRES
from everbell.stores.postgres.queries import lookups
from everbell.stores.postgres.transaction import PostgresSql
from everbell.stores.sql import named

_IS_PLANNABLE = conditions.is_plannable(POSTGRES)
_MATCHES_LABELS = "(run_on = '' OR :labels::text[] IS NULL OR run_on = ANY (:labels::text[]))"
"""Whether a job may run on the node. ``labels`` NULL = any job may."""
_IS_OF_OWN_SHARD = f"(run_on <> '' OR get_bit(:shards::bytea, (id % {SHARDS})::int) = 1)"
"""Whether a job is one of the node's own; ``shards`` is from ``_mask``."""


def _due_query(jobs: str) -> str:
    """Return the query for the due jobs among ``jobs``, which have the alias ``j``."""
    return f"""
        SELECT id, version, project_id, next_slot_us,
            {permits.taken_of_job(POSTGRES, "j.id")},
            {permits.first_attempts_of_job(POSTGRES, "j.id", ":until")},
            -- When any hold was last released.
            (SELECT max(until_us) FROM releases)
        FROM {jobs}
        WHERE {_IS_PLANNABLE}
        AND next_slot_us > :after AND next_slot_us <= :until
        -- The jobs of other nodes only if they are overdue.
        AND (next_slot_us <= :others_until OR {_IS_OF_OWN_SHARD})
        AND project_id <> ALL (:without::bigint[])
        AND {_MATCHES_LABELS}
        ORDER BY next_slot_us, id LIMIT :limit
    """


_DUE = _due_query("jobs j")
_DUE_AMONG = _due_query(f"unnest(:among::bigint[]) a (job) {lookups.GIVEN_JOB}")
_FIRST_CURSOR = f"""
    SELECT next_slot_us FROM jobs WHERE {_IS_PLANNABLE} AND {_MATCHES_LABELS}
    ORDER BY next_slot_us LIMIT 1
"""
# When this node next has a job to plan. Even another node's job is due here `behind` after its
# cursor, so the earliest cursor plus `behind` is an upper bound. Only own jobs can be due sooner.
_FIRST_OF_OWN_SHARDS = f"""
    SELECT coalesce((
        SELECT next_slot_us FROM jobs WHERE {_IS_PLANNABLE} AND {_MATCHES_LABELS}
        AND next_slot_us < first.next_slot_us + :behind AND {_IS_OF_OWN_SHARD}
        ORDER BY next_slot_us LIMIT 1
    ), first.next_slot_us + :behind)
    FROM ({_FIRST_CURSOR}) AS first
"""
_FIRST_QUEUED = f"""
    SELECT due_us FROM runs r {lookups.JOB_OF_RUN}
    WHERE state = 'queued' AND due_us <= :until AND {conditions.TAKEABLE} AND {_MATCHES_LABELS}
    ORDER BY due_us LIMIT 1
"""


async def due(
    sql: PostgresSql,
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

    ``without``: ids of projects to leave out. ``among``: only these job ids. ``after_us``: only
    cursors after this time.
    """
    query = named(
        _DUE if among is None else _DUE_AMONG,
        until=until_us,
        after=-rows.MAX_ID if after_us is None else after_us,
        others_until=until_us if own_shards is None else until_us - own_shards.behind_us,
        shards=None if own_shards is None else _mask(own_shards),
        without=list(without),
        labels=None if labels is None else list(labels),
        among=list(among or ()),
        limit=limit,
    )
    due_rows = await sql.rows(*query)
    if not due_rows:
        return []
    jobs = [rows.due_job(row) for row in due_rows]

    # If a hold ended after a job's cursor, the planner needs that release to decide the held slots.
    # Column 6 is the latest release of any hold, so the second query is rarely needed.
    released_us = due_rows[0][6]
    if released_us is None or released_us <= jobs[0].next_slot_us:
        return jobs
    # For each job id in an array: the holds that ended after its cursor (``stores.holds``).
    releases = t"""
        SELECT jobs.id, from_us, until_us, choice, set_back_us, earlier
        FROM jobs JOIN releases ON until_us > next_slot_us AND {conditions.IN_SCOPE:sql}
        WHERE jobs.id = ANY ({[job.id for job in jobs]}::bigint[]) ORDER BY until_us, releases.id
    """
    return with_releases(jobs, await sql.rows(releases))


async def next_due_us(
    sql: PostgresSql,
    own_shards: OwnShards | None = None,
    *,
    queued: bool = True,
    labels: Collection[str] | None = None,
    queued_until_us: int = NO_END_US,
) -> int | None:
    """See RunStore.next_due_us."""
    statement = _FIRST_CURSOR if own_shards is None else _FIRST_OF_OWN_SHARDS
    if queued:
        statement = f"SELECT least(({statement}), ({_FIRST_QUEUED}))"
    query = named(
        statement,
        labels=None if labels is None else list(labels),
        behind=None if own_shards is None else own_shards.behind_us,
        shards=None if own_shards is None else _mask(own_shards),
        until=queued_until_us,
    )
    next_us: int | None = await sql.value(*query)
    return next_us


def _mask(own_shards: OwnShards) -> bytes:
    """Return one bit per shard: 1 = it is the node's own.

    Unlike a list, that costs each row the same, whatever the number of shards.
    """
    mask = bytearray(SHARDS // 8)
    for shard in own_shards.shards:
        mask[shard // 8] |= 1 << shard % 8
    return bytes(mask)
