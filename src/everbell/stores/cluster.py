"""The shared operations (``stores.sql``) on nodes and on the loads of shards.

A node's id is new at each start, and its name stays. So a *drain*, which stops a node from taking
new work, is stored by name. Heartbeats and the detection of dead nodes are in each database's own
``cluster`` module.
"""

from collections.abc import Sequence
from string.templatelib import Template

from everbell.domain.cluster.node import LIVING, Node
from everbell.domain.cluster.resources import Uses, uses_in
from everbell.domain.errors import no_such, node_alive
from everbell.ports.cluster import NO_END_US
from everbell.stores import conditions, rows
from everbell.stores.sql import Sql
from everbell.stores.waiting import forget_ended_nodes

_HAS_ENDED = "state IN ('dead', 'left')"


async def list_nodes(sql: Sql) -> list[Node]:
    """See ClusterStore.list_nodes."""
    return await _list(sql, t"true")


async def current_nodes(sql: Sql, started_us: int = NO_END_US) -> list[Node]:
    """See ClusterStore.current_nodes."""
    is_recent = t"{_HAS_ENDED:sql} AND started_us >= {started_us}"
    return await _list(sql, t"{conditions.IS_LIVING:sql} OR ({is_recent})")


async def _list(sql: Sql, condition: Template) -> list[Node]:
    # On PostgreSQL, a node may have renewed its lease in another table. The dialect reads both.
    columns = rows.NODE.replace("lease_until_us", sql.dialect.lease_until)
    query = t"""
        SELECT {columns:sql}, coalesce((SELECT reason FROM drains d WHERE d.name = nodes.name), '')
        FROM nodes WHERE {condition} ORDER BY name, started_us, id
    """
    return [rows.node(row) for row in await sql.rows(query)]


async def extend_lease(sql: Sql, node_id: str, now_us: int, until_us: int, reason: str) -> None:
    """See ClusterStore.extend_lease.

    A node whose event loop is blocked calls this from another thread. It becomes ``throttled``, so
    that it gets no new work.
    """
    update = t"""
        UPDATE nodes SET heartbeat_us = {now_us}, lease_until_us = {until_us}, reason = {reason},
            state = CASE state WHEN 'up' THEN 'throttled' ELSE state END
        WHERE id = {node_id} AND state NOT IN ('dead', 'left') AND lease_until_us < {until_us}
    """
    await sql.execute(update)


async def prune_nodes(sql: Sql, before_us: int, *, keeps_names: bool = False) -> int:
    """See ClusterStore.prune_nodes. With ``keeps_names``, the newest node of each name stays."""
    return await prune_other_nodes(sql, before_us, (), keeps_names=keeps_names)


async def prune_other_nodes(
    sql: Sql, before_us: int, kept_ids: Sequence[str], *, keeps_names: bool
) -> int:
    """Do ``prune_nodes``, but keep the nodes with these ids too."""
    # Ended nodes also leave rows in other tables, such as their lingering work.
    await forget_ended_nodes(sql)

    later_nodes = "SELECT 1 FROM nodes n WHERE n.heartbeat_us > nodes.heartbeat_us"
    is_last_of_host = f"NOT EXISTS ({later_nodes} AND n.host = nodes.host)"
    is_last_of_name = f"NOT EXISTS ({later_nodes} AND n.name = nodes.name)"
    has_bound_jobs = "EXISTS (SELECT 1 FROM jobs WHERE run_on = 'host=' || nodes.host)"
    # Keep the last row of a host if it is an agent's, or if jobs are bound to that host. While the
    # machine is switched off, nothing else shows that it exists.
    is_still_needed = f"{is_last_of_host} AND ({sql.dialect.is_agent} OR {has_bound_jobs})"
    delete = t"""
        DELETE FROM nodes WHERE {_HAS_ENDED:sql} AND heartbeat_us < {before_us}
        AND NOT ({is_still_needed:sql})
        AND NOT ({keeps_names} AND {is_last_of_name:sql})
        AND NOT id {kept_ids:in text}
    """
    return await sql.change(delete)


async def drain(sql: Sql, name: str, reason: str, now_us: int) -> bool:
    """See ClusterStore.drain."""
    stored_reason = await sql.value(t"SELECT reason FROM drains WHERE name = {name}")
    if stored_reason is None:
        await _require_name(sql, name)
    if stored_reason == reason:
        return False
    upsert = (
        t"INSERT INTO drains (name, reason, at_us) VALUES ({name}, {reason}, {now_us})"
        t" ON CONFLICT (name) DO UPDATE SET reason = excluded.reason, at_us = excluded.at_us"
    )
    await sql.execute(upsert)
    return True


async def resume(sql: Sql, name: str) -> bool:
    """See ClusterStore.resume."""
    if await sql.change(t"DELETE FROM drains WHERE name = {name}"):
        return True
    await _require_name(sql, name)
    return False


async def _require_name(sql: Sql, name: str) -> None:
    if await sql.value(t"SELECT 1 FROM nodes WHERE name = {name} LIMIT 1") is None:
        raise no_such("node", name)


async def dead_node_name(sql: Sql, node_id: str, now_us: int) -> str:
    """Return the name of a node. Raises NotFoundError, and ConflictError if it is alive."""
    query = t"SELECT name, state, {sql.dialect.lease_until:sql} FROM nodes WHERE id = {node_id}"
    row = await sql.row(query)
    if row is None:
        raise no_such("node", node_id)
    name, state, lease_until_us = row
    if state in LIVING and lease_until_us >= now_us:
        raise node_alive(name, node_id)
    return str(name)


async def remove_node(sql: Sql, node_id: str, now_us: int) -> None:
    """See ClusterStore.remove_node."""
    await sql.lock(t"SELECT FROM nodes WHERE id = {node_id} FOR UPDATE")
    name = await dead_node_name(sql, node_id, now_us)
    await sql.execute(t"DELETE FROM nodes WHERE id = {node_id}")
    has_no_node = t"NOT EXISTS (SELECT 1 FROM nodes WHERE name = {name})"
    await sql.execute(t"DELETE FROM drains WHERE name = {name} AND {has_no_node}")


async def shard_uses(sql: Sql) -> Uses:
    """See ClusterStore.shard_uses."""
    return uses_in(await sql.rows("SELECT shard, cpu, memory FROM shard_loads"))


async def shard_loads(sql: Sql) -> dict[int, float]:
    """See ClusterStore.shard_loads."""
    loads = await sql.rows("SELECT shard, weight FROM shard_loads ORDER BY shard")
    # rqlite answers in JSON, where 2.0 becomes 2.
    return {shard: float(weight) for shard, weight in loads}
