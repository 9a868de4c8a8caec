"""The nodes, in memory."""

from collections.abc import Mapping

from msgspec.structs import replace

from everbell.domain.cluster.lost_machines import LostMachine
from everbell.domain.cluster.node import LIVING, Node
from everbell.domain.cluster.resources import NO_USES, Uses, load_rows, uses_in
from everbell.domain.errors import no_such, node_alive
from everbell.ports.cluster import NO_END_US, HeartbeatReply, ShardAssignment
from support.memory_store.audit import noted
from support.memory_store.data import Data

_GONE = frozenset({"dead", "left"})


class MemoryCluster:
    """Implements ClusterStore."""

    _data: Data
    sees_deaths = False
    unseen_s = 0.0

    async def check_members(self, now_us: int) -> None:
        """See ClusterStore."""

    async def lost_machines(self) -> list[LostMachine]:
        """See ClusterStore."""
        return []

    async def partition_publications(self) -> list[str]:
        """See ClusterStore."""
        return []

    async def replication(self) -> None:
        """See ClusterStore."""

    async def heartbeat(self, node: Node) -> HeartbeatReply:
        """See ClusterStore."""
        data = self._data
        known = data.nodes.get(node.id)
        accepted = known is None or known.state not in node.final_states
        if accepted:
            data.nodes[node.id] = replace(node, drained="")
        drained = data.drains.get(node.name, "")
        return HeartbeatReply(accepted=accepted, drained=drained, epoch=data.assignment.epoch)

    async def extend_lease(self, node_id: str, now_us: int, until_us: int, reason: str) -> None:
        """See ClusterStore."""
        node = self._data.nodes.get(node_id)
        if node and node.state not in {"dead", "left"} and node.lease_until_us < until_us:
            state = "throttled" if node.state == "up" else node.state
            self._data.nodes[node_id] = replace(
                node, state=state, heartbeat_us=now_us, lease_until_us=until_us, reason=reason
            )

    async def leave(self, node_id: str, now_us: int) -> None:
        """See ClusterStore."""
        node = self._data.nodes.get(node_id)
        if node is not None:
            self._data.nodes[node_id] = replace(
                node,
                state="left",
                heartbeat_us=now_us,
                lease_until_us=now_us,
                running=0,
                queued=0,
            )

    async def declare_dead(self, now_us: int) -> list[str]:
        """See ClusterStore."""
        nodes = self._data.nodes
        over = sorted(
            node.id
            for node in nodes.values()
            if node.lease_until_us < now_us and node.state not in _GONE
        )
        for node_id in over:
            nodes[node_id] = replace(nodes[node_id], state="dead")
        return over

    async def current_nodes(self, started_us: int = NO_END_US) -> list[Node]:
        """See ClusterStore."""
        nodes = await self.list_nodes()
        return [node for node in nodes if node.state in LIVING or node.started_us >= started_us]

    async def list_nodes(self) -> list[Node]:
        """See ClusterStore."""
        drains = self._data.drains
        nodes = [
            replace(node, drained=drains.get(node.name, "")) for node in self._data.nodes.values()
        ]
        return sorted(nodes, key=lambda node: (node.name, node.started_us, node.id))

    async def prune_nodes(self, before_us: int) -> int:
        """See ClusterStore."""
        nodes = self._data.nodes
        by_heartbeat = sorted(nodes.values(), key=lambda node: node.heartbeat_us)
        last = {node.host: node for node in by_heartbeat}
        bound = {job.definition.run_on for job in self._data.jobs.values()}
        gone = [
            node.id
            for node in nodes.values()
            if node.state in _GONE
            and node.heartbeat_us < before_us
            and (node is not last[node.host] or not (node.is_agent or f"host={node.host}" in bound))
        ]
        for node_id in gone:
            del nodes[node_id]
        return len(gone)

    @noted
    async def drain(self, name: str, reason: str, now_us: int) -> bool:
        """See ClusterStore."""
        drains = self._data.drains
        if name not in drains and not self._named(name):
            raise no_such("node", name)
        if drains.get(name) == reason:
            return False
        drains[name] = reason
        return True

    @noted
    async def resume(self, name: str) -> bool:
        """See ClusterStore."""
        if self._data.drains.pop(name, None) is not None:
            return True
        if not self._named(name):
            raise no_such("node", name)
        return False

    @noted
    async def remove_node(self, node_id: str, now_us: int) -> None:
        """See ClusterStore."""
        data = self._data
        node = data.nodes.get(node_id)
        if node is None:
            raise no_such("node", node_id)
        if node.state not in _GONE and node.lease_until_us >= now_us:
            raise node_alive(node.name, node_id)
        del data.nodes[node_id]
        if not self._named(node.name):
            data.drains.pop(node.name, None)

    def _named(self, name: str) -> bool:
        return any(node.name == name for node in self._data.nodes.values())

    async def get_assignment(self) -> ShardAssignment:
        """See ClusterStore."""
        return self._data.assignment

    async def set_assignment(self, new: ShardAssignment) -> bool:
        """See ClusterStore."""
        if new.epoch != self._data.assignment.epoch + 1:
            return False
        self._data.assignment = new
        return True

    async def report_loads(
        self, loads: Mapping[int, float], now_us: int, uses: Uses = NO_USES
    ) -> None:
        """See ClusterStore."""
        self._data.loads.update(loads)
        self._data.uses |= {shard: (shard, *used) for shard, _, *used in load_rows(loads, uses)}

    async def shard_uses(self) -> Uses:
        """See ClusterStore."""
        return uses_in(list(self._data.uses.values()))

    async def shard_loads(self) -> dict[int, float]:
        """See ClusterStore."""
        return dict(sorted(self._data.loads.items()))

    async def change_counter(self) -> int:
        """See ClusterStore: no other process can write."""
        return self._data.own_changes
