"""Finds when the next job or queued run is due; ``stores.due_jobs`` has the shared parts."""

from collections.abc import Collection

from everbell.ports.cluster import NO_END_US
from everbell.ports.store import OwnShards
from everbell.stores import conditions
from everbell.stores.dialect import POSTGRES
from everbell.stores.due_jobs import next_slot
from everbell.stores.postgres.queries import lookups
from everbell.stores.postgres.transaction import PostgresSql


async def next_due_us(
    sql: PostgresSql,
    own_shards: OwnShards | None = None,
    *,
    queued: bool = True,
    labels: Collection[str] | None = None,
    queued_until_us: int = NO_END_US,
) -> int | None:
    """See RunStore.next_due_us."""
    query = next_slot(POSTGRES, own_shards, labels)
    if queued:
        first_queued = t"""
            SELECT due_us FROM runs r {lookups.JOB_OF_RUN:sql}
            WHERE state = 'queued' AND due_us <= {queued_until_us}
            AND {conditions.TAKEABLE:sql} AND {conditions.matches_labels(labels)}
            ORDER BY due_us LIMIT 1
        """
        query = t"SELECT least(({query}), ({first_queued}))"
    next_us: int | None = await sql.value(query)
    return next_us
