"""The part of the store with which nodes find each other and share the jobs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from everbell.domain.cluster.lost_machines import LostMachine
from everbell.domain.cluster.replication import Replication
from everbell.domain.cluster.resources import NO_USES, Uses
from everbell.domain.job import Record
from everbell.domain.records import Node

__all__ = [
    "UNSEEN_MAX_S",
    "ClusterStore",
    "HeartbeatReply",
    "OwnShards",
    "ShardAssignment",
]

NO_END_US = (1 << 63) - 1
"""Later than any time."""
UNSEEN_MAX_S = 0.25
"""Other nodes declare a process dead after its connection was missing for 0.4 s."""


class OwnShards(Record, frozen=True):
    """The jobs that a node decides first: those in its ``shards`` (domain.placement.shard_of).

    Jobs of all other shards count as due ``behind_us`` later, so that no job waits for a node that
    doesn't respond.
    """

    shards: tuple[int, ...]
    behind_us: int

    def own_from(self, slot_us: int, until_us: int) -> OwnShards:
        """Return a copy for which, at ``until_us``, other shards have only earlier slots due."""
        return OwnShards(shards=self.shards, behind_us=max(self.behind_us, until_us - slot_us + 1))


class HeartbeatReply(Record, frozen=True):
    """The reply to a heartbeat.

    ``accepted`` False = the node is in one of its ``final_states``. ``drained``: why an operator
    drained the nodes of this name, "" = not drained. ``store_us``: the store's clock at the reply,
    None = it has none; ``elsewhere``: it is the clock of another machine. ``schema``: the current
    schema version of the database, None = it has none. ``epoch``: the epoch of the current
    assignment.
    """

    accepted: bool
    drained: str = ""
    store_us: int | None = None
    elsewhere: bool = False
    schema: int | None = None
    epoch: int = 0


class ShardAssignment(Record, frozen=True):
    """Which node owns which shard: ``owners`` has a node's id for each shard, "" = none.

    Epoch 0 without owners = there has been no assignment.
    """

    epoch: int = 0
    owners: tuple[str, ...] = ()


class ClusterStore(Protocol):
    """The nodes.

    - ``heartbeat`` stores the node, except ``drained``, which belongs to the name. A node that
      isn't accepted must drop all its runs. Any process may store an agent, so only its lease
      decides whether it is alive. Unlike a node, it is accepted again after it was declared dead.
    - Lists of nodes are sorted by (name, started). On SQLite, they end the lease of a node whose
      process has ended. ``prune_nodes`` deletes nodes that are long gone.
    - ``declare_dead``: nodes whose lease has expired and, if the store ``sees_deaths``, nodes whose
      process has ended, because the kernel or the database server has released their lock. This
      ends their lease, so that ``orphans`` lists their runs. A live node that lost its lock, or
      that this process couldn't watch all the time, isn't declared dead before its lease expires;
      nor is a node that is only suspended. With ``now_us`` 0, no lease has expired.
    - ``sees_deaths``: ``declare_dead`` can be called every quarter of a second, and only writes if
      a node died.
    - ``unseen_s``: for how many seconds other nodes may have considered this process dead although
      it is alive, because it lost its connection; 0.0 = certainly not. A node must not trust its
      lease while this is ``UNSEEN_MAX_S`` or more.
    - A drain belongs to a name. It stays when the node restarts or is pruned.
    - ``remove_node`` deletes a node at once, and its drain with the last node of that name.
    - ``set_assignment`` is a compare-and-set: each epoch can have only one successor.
    - ``change_counter`` is cheap. It changes whenever another process may have written, or this one
      called a method that affects claims. It is read after all earlier calls.
    """

    @property
    def sees_deaths(self) -> bool:
        """Whether the store notices deaths before leases expire."""
        ...

    @property
    def unseen_s(self) -> float:
        """How long (s) other nodes may have considered this process dead."""
        ...

    async def heartbeat(self, node: Node) -> HeartbeatReply:
        """Store the node's state and the end of its lease."""
        ...

    async def extend_lease(self, node_id: str, now_us: int, until_us: int, reason: str) -> None:
        """Extend a live node's lease from any connection; one that is up becomes ``throttled``.

        This never shortens a lease, and never revives a node.
        """
        ...

    async def leave(self, node_id: str, now_us: int) -> None:
        """Record that the node shut down cleanly."""
        ...

    async def declare_dead(self, now_us: int) -> list[str]:
        """Mark nodes as dead; return the ids of those that weren't marked before, in order."""
        ...

    async def list_nodes(self) -> list[Node]:
        """Return all nodes."""
        ...

    async def current_nodes(self, started_us: int = NO_END_US) -> list[Node]:
        """Return the nodes that haven't ended, and those that started at or after a time.

        Polls use this, because a web server that replaces its workers leaves thousands of nodes.
        """
        ...

    async def partition_publications(self) -> list[str]:
        """Return the publications of PostgreSQL that send rows under the names of daily partitions.

        The names are sorted, and quoted for SQL. Other databases have none.
        """
        ...

    async def replication(self) -> Replication | None:
        """Return the machines that keep copies of the database; None = it doesn't report any."""
        ...

    async def check_members(self, now_us: int) -> None:
        """Store which members of the ``replication`` are unreachable, for ``lost_machines``."""
        ...

    async def lost_machines(self) -> list[LostMachine]:
        """Return the machines that the cluster lacks, the earliest first. SQLite has none."""
        ...

    async def prune_nodes(self, before_us: int) -> int:
        """Delete nodes that left or died before ``before_us``; return how many.

        The rows that ``lost_machines`` needs stay.
        """
        ...

    async def drain(self, name: str, reason: str, now_us: int) -> bool:
        """Drain the nodes of a name, with a ``reason`` that is not empty.

        Return False if they are already drained for this reason. Raises NotFoundError (name).
        """
        ...

    async def resume(self, name: str) -> bool:
        """End a drain; return False if there was none. Raises NotFoundError (name)."""
        ...

    async def remove_node(self, node_id: str, now_us: int) -> None:
        """Delete a node. Raises NotFoundError, and ConflictError if it is alive."""
        ...

    async def get_assignment(self) -> ShardAssignment:
        """Return the current assignment."""
        ...

    async def set_assignment(self, new: ShardAssignment) -> bool:
        """Store an assignment if its epoch is the next one; return whether it was stored."""
        ...

    async def report_loads(
        self, loads: Mapping[int, float], now_us: int, uses: Uses = NO_USES
    ) -> None:
        """Store the weights of these shards, and the CPU and memory that each uses, if any."""
        ...

    async def shard_uses(self) -> Uses:
        """Return the stored CPU and memory of the shards that use some."""
        ...

    async def shard_loads(self) -> dict[int, float]:
        """Return all stored weights by shard."""
        ...

    async def change_counter(self) -> int:
        """Return a number; if it has changed, claims must be checked again."""
        ...
