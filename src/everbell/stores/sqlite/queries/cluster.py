"""Heartbeats, the detection of dead nodes, and the assignment of shards to nodes.

The *epoch* is the version of that assignment. ``stores.cluster`` has the other operations on nodes.
"""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import apsw
import msgspec

from everbell.domain.cluster.node import AGENT_ROLES, Node
from everbell.domain.cluster.resources import NO_USES, Uses, load_rows
from everbell.ports.cluster import HeartbeatReply, ShardAssignment
from everbell.stores import conditions, rows
from everbell.stores.shards import packed, unpacked
from everbell.stores.sqlite.presence import Presence
from everbell.stores.sqlite.queries.shared import execute

_NAMES = rows.NODE.split(", ")
_NOT_INDEXED = [name for name in _NAMES if name not in {"id", "state", "started_us"}]
_AGENT = " ".join(AGENT_ROLES)
"""The column ``roles`` of an agent."""


class Liveness(NamedTuple):
    """The signs that nodes have died, among those that aren't marked as dead yet."""

    has_expired_lease: bool
    ended: list[str]
    """The ids of the nodes whose processes have ended."""


def node_values(node: Node) -> list[Any]:
    """Return the columns of a node, in the order of ``rows.NODE``."""
    values: list[Any] = [getattr(node, name) for name in _NAMES]
    values[_NAMES.index("roles")] = " ".join(node.roles)
    values[_NAMES.index("labels")] = " ".join(rows.node_labels(node))
    return values


def heartbeat(sql: apsw.Cursor, node: Node) -> HeartbeatReply:
    """See ClusterStore.heartbeat."""
    row: Any = execute(sql, t"SELECT state, started_us FROM nodes WHERE id = {node.id}").get
    state, started_us = row or (None, None)
    accepted = state not in node.final_states
    values = node_values(node)
    if accepted and state == node.state and started_us == node.started_us:
        # REPLACE would also rewrite the index, and so double what an idle node writes to disk.
        by_name = dict(zip(_NAMES, values, strict=True))
        renewed = [by_name[name] for name in _NOT_INDEXED]
        columns = ", ".join(_NOT_INDEXED)
        execute(sql, t"UPDATE nodes SET ({columns:sql}) = ({renewed:each}) WHERE id = {node.id}")
    elif accepted:
        execute(sql, t"REPLACE INTO nodes ({rows.NODE:sql}) VALUES ({values:each})")
    drained = execute(sql, t"SELECT reason FROM drains WHERE name = {node.name}").get
    return HeartbeatReply(
        accepted=accepted,
        drained=drained or "",
        schema=int(sql.execute("PRAGMA user_version").get),
        epoch=_epoch(sql),
    )


def leave(sql: apsw.Cursor, node_id: str, now_us: int) -> None:
    """See ClusterStore.leave."""
    update = t"""
        UPDATE nodes SET
            state = 'left', heartbeat_us = {now_us}, lease_until_us = {now_us},
            running = 0, queued = 0
        WHERE id = {node_id}
    """
    execute(sql, update)


def check_liveness(sql: apsw.Cursor, now_us: int, presence: Presence) -> Liveness:
    """Return whether ``declare_dead`` has anything to do, without a write."""
    query = t"""
        SELECT id, lease_until_us < {now_us}, roles FROM nodes WHERE {conditions.IS_LIVING:sql}
    """
    node_rows: list[Any] = execute(sql, query).fetchall()
    # Agents hold no lock file.
    with_locks = (node_id for node_id, _, roles in node_rows if roles != _AGENT)
    return Liveness(
        has_expired_lease=any(has_expired for _, has_expired, _ in node_rows),
        ended=presence.died(with_locks),
    )


def declare_dead(sql: apsw.Cursor, now_us: int, ended: Sequence[str]) -> list[str]:
    """See ClusterStore.declare_dead; ``ended``: nodes whose processes have ended."""
    query = t"""
        SELECT id FROM nodes
        WHERE {conditions.IS_LIVING:sql} AND (lease_until_us < {now_us} OR id {ended:in text})
    """
    dead = sorted(str(node_id) for (node_id,) in execute(sql, query))
    if dead:
        update = t"""
            UPDATE nodes SET
                state = 'dead',
                -- The lease ends now at the latest, but not before the last heartbeat.
                lease_until_us = min(lease_until_us, max(heartbeat_us, {now_us}))
            WHERE id {dead:in text}
        """
        execute(sql, update)
    return dead


def _epoch(sql: apsw.Cursor) -> int:
    return int(sql.execute("SELECT epoch FROM assignment").get)


def get_assignment(sql: apsw.Cursor) -> ShardAssignment:
    """See ClusterStore.get_assignment."""
    row: Any = sql.execute("SELECT epoch, nodes, owners FROM assignment").fetchone()
    epoch, nodes_json, owners_json = row
    nodes = msgspec.json.decode(nodes_json, type=list[str])
    positions = msgspec.json.decode(owners_json, type=list[int])
    return ShardAssignment(epoch=epoch, owners=unpacked(nodes, positions))


def set_assignment(sql: apsw.Cursor, new: ShardAssignment) -> bool:
    """See ClusterStore.set_assignment."""
    nodes, positions = packed(new.owners)
    update = t"""
        UPDATE assignment SET
            epoch = {new.epoch},
            nodes = {rows.json_list(nodes)},
            owners = {rows.json_list(positions)}
        -- No other node has stored this epoch first.
        WHERE epoch = {new.epoch - 1}
    """
    execute(sql, update)
    return sql.connection.changes() > 0


def report_loads(
    sql: apsw.Cursor, loads: Mapping[int, float], now_us: int, uses: Uses = NO_USES
) -> None:
    """See ClusterStore.report_loads."""
    sql.executemany(
        "REPLACE INTO shard_loads (shard, weight, cpu, memory, at_us) VALUES (?, ?, ?, ?, ?)",
        [(*row, now_us) for row in load_rows(loads, uses)],
    )


def change_counter(sql: apsw.Cursor) -> int:
    """See ClusterStore.change_counter."""
    return int(sql.execute("PRAGMA data_version").get)
