"""Heartbeats, the detection of dead nodes, and the assignment of shards to nodes.

A heartbeat renews the lease in the node's row. Another session, such as a person's open
transaction, may have locked that row. If the heartbeat waited, the lease would expire although the
node is healthy. So it renews the node's *spare lease* instead, a row of another table.

A node's *presence* is an advisory lock that it holds while its connection lives (``presence``). A
node has *vanished* if that lock has been free for a while. The *epoch* numbers the assignments of
shards. ``stores.cluster`` has the other operations on nodes.

A heartbeat can race with another node that declares its sender dead, and so has locked the row.
Both then write the spare lease, and the first one wins. If the heartbeat has renewed it, the node
stays alive. If the other node has set it to 0, the heartbeat is refused.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from everbell.domain.cluster.lost_machines import LostMachine, is_server, unreplaced
from everbell.domain.cluster.node import Node
from everbell.domain.cluster.resources import NO_USES, Uses, load_rows
from everbell.domain.times import US
from everbell.ports.cluster import HeartbeatReply, ShardAssignment
from everbell.ports.store_clock import StoreTime
from everbell.stores import cluster, conditions, rows
from everbell.stores.dialect import POSTGRES
from everbell.stores.postgres.queries import arrays
from everbell.stores.postgres.session import Session
from everbell.stores.postgres.transaction import PostgresSql
from everbell.stores.shards import packed, unpacked

MIN_TIMEOUT_S = 0.5
"""A heartbeat waits at least this long for its reply, however short the lease is."""
LEASE = POSTGRES.lease_until
"""The end of a node's lease, or of its spare lease if that is later."""

_CLOCK_US = "(extract(epoch FROM clock_timestamp()) * 1000000)::bigint"
# Connections through a socket file have no address.
_IS_ELSEWHERE = "coalesce(inet_client_addr() <> inet_server_addr(), false)"
_NODE_COLUMNS = rows.NODE.split(", ")
_SET_NODE_COLUMNS = ", ".join(
    f"{column} = excluded.{column}" for column in _NODE_COLUMNS if column != "id"
)


class Renewal(NamedTuple):
    """The result of a heartbeat."""

    reply: HeartbeatReply
    has_renewed_row: bool
    """False if it was refused or renewed only the spare lease. Then ``presence`` wasn't stored."""


async def heartbeat(session: Session, node: Node, presence: int | None) -> Renewal:
    """Store a node's state and renew its lease. Waits for half a lease, or ``MIN_TIMEOUT_S``.

    ``presence`` is the key of the lock that the node holds; None = it holds none.
    """
    columns = {column: getattr(node, column) for column in _NODE_COLUMNS}
    columns["labels"] = rows.node_labels(node)
    # The states from which a heartbeat can't return: 'left' and 'dead' for a node, but only 'left'
    # for an agent. So if 'dead' is none of them, this is an agent.
    final_states = node.final_states
    # `store_us` is the server's clock, and `elsewhere` says whether that is another machine's.
    statement = t"""
        WITH own_row AS MATERIALIZED (
            SELECT id FROM nodes WHERE id = {node.id} FOR NO KEY UPDATE SKIP LOCKED
        ), renewed AS (
            INSERT INTO nodes ({rows.NODE:sql}, presence)
            SELECT {columns.values():each}, {presence}
            -- Only if this statement has locked the row, or there is none yet. So it never waits.
            WHERE EXISTS (SELECT FROM own_row)
            OR NOT EXISTS (SELECT FROM nodes WHERE id = {node.id})
            ON CONFLICT (id) DO UPDATE SET {_SET_NODE_COLUMNS:sql}, presence = excluded.presence
            WHERE nodes.state <> ALL ({final_states}::text[])
            RETURNING 1
        ), renewed_spare AS (
            INSERT INTO spare_leases (node, until_us)
            SELECT id, {node.lease_until_us} FROM nodes
            WHERE id = {node.id}
            AND state <> ALL ({final_states}::text[])
            -- Another session has locked the row.
            AND NOT EXISTS (SELECT FROM own_row)
            ON CONFLICT (node) DO UPDATE SET until_us = excluded.until_us
            -- 0 means that the node was declared dead. For an agent, that state isn't final.
            WHERE spare_leases.until_us > 0 OR 'dead' <> ALL ({final_states}::text[])
            RETURNING 1
        )
        SELECT
            EXISTS (SELECT FROM renewed) AS has_renewed_row,
            EXISTS (SELECT FROM renewed_spare) AS has_renewed_spare,
            coalesce((SELECT reason FROM drains WHERE name = {node.name}), '') AS drained,
            {_CLOCK_US:sql} AS store_us,
            (SELECT max(number) FROM schema_version) AS schema,
            coalesce((SELECT epoch FROM assignment), 0) AS epoch,
            {_IS_ELSEWHERE:sql} AS elsewhere
    """
    lease_s = (node.lease_until_us - node.heartbeat_us) / US
    row = await session.execute_with_deadline(max(lease_s / 2, MIN_TIMEOUT_S), statement)
    reply = HeartbeatReply(
        accepted=row["has_renewed_row"] or row["has_renewed_spare"],
        drained=row["drained"],
        store_us=row["store_us"],
        elsewhere=row["elsewhere"],
        schema=row["schema"],
        epoch=row["epoch"],
    )
    return Renewal(reply, row["has_renewed_row"])


async def read_clock(sql: PostgresSql) -> StoreTime:
    """Return the time by the server's clock."""
    return StoreTime(*await sql.row(f"SELECT {_CLOCK_US}, {_IS_ELSEWHERE}"))


async def leave(sql: PostgresSql, node_id: str, now_us: int) -> None:
    """Record that a node has shut down cleanly."""
    update = t"""
        UPDATE nodes SET
            state = 'left', heartbeat_us = {now_us}, lease_until_us = {now_us},
            running = 0, queued = 0, presence = NULL
        WHERE id = {node_id}
    """
    await sql.change(update)


async def has_expired_lease(sql: PostgresSql, now_us: int) -> bool:
    """Return whether a live node has an expired lease."""
    query = (
        t"SELECT 1 FROM nodes WHERE {LEASE:sql} < {now_us} AND {conditions.IS_LIVING:sql} LIMIT 1"
    )
    return await sql.value(query) is not None


async def declare_dead(sql: PostgresSql, now_us: int, vanished: Sequence[str]) -> list[str]:
    """Mark nodes as dead if their lease has expired or they have vanished; return their ids."""
    # `gone` locks the nodes that seem dead, and `ended` keeps those whose spare lease could be
    # ended.
    update = t"""
        WITH gone AS MATERIALIZED (
            SELECT id FROM nodes
            WHERE {conditions.IS_LIVING:sql}
            AND (
                {LEASE:sql} < {now_us}
                -- The lock of a vanished node is tested again, because it may have reconnected.
                -- Unlike AND, CASE ensures that no other node's lock is tried.
                OR CASE WHEN id = ANY ({vanished}::text[])
                    THEN pg_try_advisory_xact_lock_shared(presence) END
            )
            -- Rows that another session has locked are left for the next call.
            FOR NO KEY UPDATE SKIP LOCKED
        ), ended AS (
            -- The spare lease ends first, so that the node can't renew it.
            INSERT INTO spare_leases (node, until_us) SELECT id, 0 FROM gone
            ON CONFLICT (node) DO UPDATE SET until_us = 0
            -- A node that has renewed it meanwhile stays alive, unless it has vanished.
            WHERE spare_leases.until_us < {now_us} OR spare_leases.node = ANY ({vanished}::text[])
            RETURNING node
        )
        UPDATE nodes SET
            state = 'dead',
            has_crashed = state <> 'draining',
            -- The lease of a vanished node ends now, but not before its last heartbeat.
            lease_until_us = least(lease_until_us, greatest(heartbeat_us, {now_us}))
        FROM ended WHERE id = node
        RETURNING id
    """
    dead_rows = await sql.returning(update)
    return sorted(row["id"] for row in dead_rows)


async def lost_machines(sql: PostgresSql) -> list[LostMachine]:
    """Return the servers that have crashed and haven't been replaced, the earliest first.

    A *server* is a node of ``everbell start``. If ``web-2`` crashes and a new ``web-3`` joins
    later, that counts as its replacement. This isn't stored, but worked out from the rows of
    ``nodes``.
    """
    query = "SELECT id FROM nodes WHERE state = 'dead' AND has_crashed"
    crashed_ids = {row["id"] for row in await sql.rows(query)}
    return unreplaced(await cluster.list_nodes(sql), crashed_ids) if crashed_ids else []


async def remove_node(sql: PostgresSql, node_id: str, now_us: int) -> None:
    """Delete a node's row. Raises NotFoundError, and ConflictError if the node is alive."""
    lost_before = set(await lost_machines(sql))
    await cluster.remove_node(sql, node_id, now_us)

    # If the deleted node had replaced a crashed server, that old crash would be reported again. So
    # clear `has_crashed` of the servers that count as lost only since the deletion.
    replaced = [machine.name for machine in await lost_machines(sql) if machine not in lost_before]
    await sql.execute(t"UPDATE nodes SET has_crashed = false WHERE name = ANY ({replaced}::text[])")


async def prune_nodes(sql: PostgresSql, before_us: int, *, keeps_names: bool = False) -> int:
    """Delete nodes that left or died before ``before_us``, and return how many."""
    kept_ids = []
    if await lost_machines(sql):
        # Keep all rows of servers while a machine is lost. Without its earlier rows, a server that
        # was only restarted would look new, and so count as the lost one's replacement.
        kept_ids = [node.id for node in await cluster.list_nodes(sql) if is_server(node)]
    count = await cluster.prune_other_nodes(sql, before_us, kept_ids, keeps_names=keeps_names)
    await sql.change(
        "DELETE FROM spare_leases WHERE NOT EXISTS (SELECT FROM nodes WHERE id = node)"
    )
    return count


async def get_assignment(sql: PostgresSql) -> ShardAssignment:
    """Return which node owns which shard; empty, with epoch 0, before the first assignment."""
    row = await sql.row("SELECT epoch, nodes, owners FROM assignment")
    if row is None:
        return ShardAssignment()
    return ShardAssignment(epoch=row["epoch"], owners=unpacked(row["nodes"], row["owners"]))


async def set_assignment(session: Session, new: ShardAssignment) -> bool:
    """Store an assignment if its epoch is the next one; return whether it was stored."""
    nodes, positions = packed(new.owners)
    upsert = t"""
        INSERT INTO assignment (epoch, nodes, owners)
        SELECT {new.epoch}::bigint, {nodes}::text[], {positions}::smallint[]
        -- Only the first epoch may create the row.
        WHERE {new.epoch} = 1 OR EXISTS (SELECT FROM assignment)
        -- The column `one` is always true, so the table has at most one row.
        ON CONFLICT (one) DO UPDATE SET
            epoch = excluded.epoch, nodes = excluded.nodes, owners = excluded.owners
        -- Of several nodes that propose the next epoch, only the first succeeds.
        WHERE assignment.epoch = excluded.epoch - 1
        RETURNING 1
    """
    return await session.fetch_one(upsert) is not None


async def report_loads(
    session: Session, loads: Mapping[int, float], now_us: int, uses: Uses = NO_USES
) -> None:
    """Store the load, CPU and memory of shards, by which assignments are balanced."""
    # Sorted, so that nodes that report at the same time can't deadlock.
    given = arrays.unnest("integer float8 float8 float8", load_rows(loads, uses))
    upsert = t"""
        INSERT INTO shard_loads (shard, weight, cpu, memory, at_us)
        SELECT a.*, {now_us} FROM {given} AS a
        ON CONFLICT (shard) DO UPDATE SET
            weight = excluded.weight, cpu = excluded.cpu, memory = excluded.memory,
            at_us = excluded.at_us
    """
    await session.fetch_all(upsert)


async def change_counter(sql: PostgresSql) -> int:
    """Return a number that nodes poll. When it changes, they check their claims again."""
    return int(await sql.value("SELECT value FROM counters WHERE name = 'changes'"))
