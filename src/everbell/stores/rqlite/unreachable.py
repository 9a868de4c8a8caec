"""Remembers since when members have been unreachable: rqlite only reports that they are."""

from everbell.domain.cluster.lost_machines import LostMachine
from everbell.domain.cluster.replication import Replication
from everbell.stores import rows
from everbell.stores.sql import Sql


async def read_unreachable(sql: Sql) -> list[LostMachine]:
    """See ClusterStore.lost_machines."""
    query = "SELECT name, since_us, may_fail FROM unreachable_members ORDER BY since_us, name"
    return [LostMachine(*row) for row in await sql.rows(query)]


async def store_unreachable(sql: Sql, replication: Replication, now_us: int) -> None:
    """Replace the stored members. One that is still unreachable keeps its time."""
    names = replication.unreachable
    await sql.execute(t"DELETE FROM unreachable_members WHERE NOT name {names:in text}")
    # Without a WHERE, SQLite would take ON CONFLICT for a part of a join.
    upsert = t"""
        INSERT INTO unreachable_members (name, since_us, may_fail)
        SELECT value, {now_us}, {replication.may_fail}
        FROM json_each({rows.json_list(names)}) WHERE true
        ON CONFLICT (name) DO UPDATE SET may_fail = excluded.may_fail
    """
    await sql.execute(upsert)
