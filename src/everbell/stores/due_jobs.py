"""Finds the jobs that are due. Each database adds the time of its next queued run.

A job's *cursor* is the column ``next_slot_us``: its first slot that hasn't been decided.

Jobs are divided into *shards* by their ids, and each node has its own shards. The jobs of other
shards count as due ``OwnShards.behind_us`` later, so that their own node gets them first. A job
that is bound to machines (``run_on``) counts as an own job of each node with that label, whatever
its shard.
"""

from collections.abc import Collection
from operator import attrgetter
from string.templatelib import Template

from everbell.domain.cluster.placement import SHARDS
from everbell.domain.ledger.decision import DueJob, with_releases
from everbell.ports.store import OwnShards
from everbell.stores import conditions, permits, rows
from everbell.stores.dialect import Dialect
from everbell.stores.sql import Sql
from everbell.stores.statements import Statement


async def due(
    sql: Sql,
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
    dialect = sql.dialect
    source: Statement = "jobs"
    if among is not None:
        source = t"{dialect.given_ids(among)} {dialect.lookup('jobs', 'jobs', 'id = g.job'):sql}"

    is_due = t"{_is_plannable(dialect, labels)} AND next_slot_us <= {until_us}"
    if after_us is not None:
        is_due += t" AND next_slot_us > {after_us}"
    if own_shards is not None:
        is_overdue = t"next_slot_us <= {until_us - own_shards.behind_us}"
        is_due += t" AND ({is_overdue} OR {_is_own(dialect, own_shards)})"
    if without:
        is_due += t" AND NOT project_id {without:in}"

    query = t"""
        SELECT id, version, project_id, next_slot_us,
            {permits.taken_of_job(dialect, "jobs.id"):sql},
            {permits.first_attempts_of_job(dialect, "jobs.id", until_us)},
            -- When any hold was last released.
            (SELECT max(until_us) FROM releases)
        FROM {source:sql} WHERE {is_due}
        ORDER BY next_slot_us, id LIMIT {limit}
    """
    due_rows = await sql.many_rows(query, width=7)
    if not due_rows:
        return []
    jobs = sorted(map(rows.due_job, due_rows), key=attrgetter("next_slot_us", "id"))

    # If a hold ended after a job's cursor, its release says what happens to the slots that passed
    # meanwhile. Each row has the time of the latest release, which usually saves this query.
    *_, released_us = due_rows[0]
    if released_us is None or released_us <= jobs[0].next_slot_us:
        return jobs
    releases = t"""
        SELECT jobs.id, from_us, until_us, choice, set_back_us, earlier
        FROM jobs CROSS JOIN releases
        WHERE jobs.id {[job.id for job in jobs]:in}
        AND until_us > next_slot_us AND {conditions.IN_SCOPE:sql}
        ORDER BY until_us, releases.id
    """
    return with_releases(jobs, await sql.rows(releases))


def next_slot(
    dialect: Dialect, own_shards: OwnShards | None, labels: Collection[str] | None
) -> Template:
    """Return the query for when the first job is due for this node; no row = none has a slot."""
    cursors = t"SELECT next_slot_us FROM jobs WHERE {_is_plannable(dialect, labels)}"
    if own_shards is None:
        return t"{cursors} ORDER BY next_slot_us LIMIT 1"
    # By `latest_us`, the first job is due whatever its shard. Only an own job can be due earlier.
    return t"""
        SELECT coalesce((
            {cursors} AND next_slot_us < latest_us AND {_is_own(dialect, own_shards)}
            ORDER BY next_slot_us LIMIT 1
        ), latest_us)
        FROM (
            SELECT next_slot_us + {own_shards.behind_us} AS latest_us
            FROM ({cursors} ORDER BY next_slot_us LIMIT 1) first_job
        ) bound
    """


def _is_plannable(dialect: Dialect, labels: Collection[str] | None) -> Template:
    return t"{conditions.is_plannable(dialect):sql} AND {conditions.matches_labels(labels)}"


def _is_own(dialect: Dialect, own_shards: OwnShards) -> Template:
    """Return the condition that a job is one of the node's own.

    The shards are passed as a mask. Unlike a list, that costs each row the same, whatever their
    number. SQLite has no function that reads a bit, so its mask has a byte for each shard.
    """
    if dialect.is_sqlite:
        mask = bytearray(SHARDS)
        for shard in own_shards.shards:
            mask[shard] = 1
        return t"(run_on <> '' OR substr({bytes(mask)}, id % {SHARDS:sql} + 1, 1) = x'01')"
    mask = bytearray(SHARDS // 8)
    for shard in own_shards.shards:
        mask[shard // 8] |= 1 << shard % 8
    return t"(run_on <> '' OR get_bit({bytes(mask)}::bytea, (id % {SHARDS:sql})::int) = 1)"
