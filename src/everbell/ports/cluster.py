"""The part of the store with which nodes find each other and share the jobs.

Each node regularly sends a *heartbeat*, which renews its lease. If the lease expires, other nodes
declare it dead and take over its runs. Jobs are divided into *shards*, and the *assignment* says
which node plans the jobs of each shard.
"""

from collections.abc import Mapping
from typing import Protocol

from everbell.domain.cluster.lost_machines import LostMachine
from everbell.domain.cluster.node import Node
from everbell.domain.cluster.replication import Replication
from everbell.domain.cluster.resources import NO_USES, Uses
from everbell.domain.record import Record

NO_END_US = (1 << 63) - 1
"""Later than any time."""
UNSEEN_MAX_S = 0.25
"""A node stops trusting its lease when ``unseen_s`` reaches this. Other nodes declare a process
dead after its connection was missing for 0.4 s, so this must be shorter."""


class OwnShards(Record, frozen=True):
    """The jobs that a node decides first: those in its ``shards`` (domain.placement.shard_of).

    Jobs of all other shards count as due ``behind_us`` later, so that no job waits for a node that
    doesn't respond.
    """

    shards: tuple[int, ...]
    behind_us: int

    def own_from(self, slot_us: int, until_us: int) -> OwnShards:
        """Return a copy that leaves other nodes' slots from ``slot_us`` on to those nodes.

        If a burst of jobs is due at ``slot_us``, all of them soon count as late, so all nodes would
        plan the same ones. With this copy, a query for the jobs due by ``until_us`` returns those
        of other shards only if they were due before the burst.
        """
        return OwnShards(shards=self.shards, behind_us=max(self.behind_us, until_us - slot_us + 1))


class HeartbeatReply(Record, frozen=True):
    """The reply to a heartbeat."""

    accepted: bool
    """False = the node has left or was declared dead (``Node.final_states``), and must drop its
    runs."""
    drained: str = ""
    """Why an operator drained the nodes of this name; "" = they aren't drained."""
    store_us: int | None = None
    """The store's clock at the reply; None = it has none."""
    elsewhere: bool = False
    """Whether ``store_us`` is the clock of another machine."""
    schema: int | None = None
    """The current schema version of the database; None = it has none."""
    epoch: int = 0
    """The number of the current assignment of shards."""


class ShardAssignment(Record, frozen=True):
    """Which node owns which shard: ``owners`` has a node's id for each shard, "" = none.

    Epoch 0 without owners = there has been no assignment.
    """

    epoch: int = 0
    owners: tuple[str, ...] = ()


class ClusterStore(Protocol):
    """The nodes, including the sessions of agents.

    Lists of nodes are sorted by (name, started). On SQLite, they end the lease of a node whose
    process has ended.
    """

    @property
    def sees_deaths(self) -> bool:
        """Whether the store notices deaths before leases expire.

        Each process then holds a lock, which the kernel or the database server releases when it
        ends. ``declare_dead`` can be called every quarter of a second, and only writes if a node
        died.
        """
        ...

    @property
    def unseen_s(self) -> float:
        """How long (s) other nodes may have considered this live process dead; 0.0 = not at all.

        That happens when it loses its connection. A node must not trust its lease while this is
        ``UNSEEN_MAX_S`` or more.
        """
        ...

    async def heartbeat(self, node: Node) -> HeartbeatReply:
        """Store the node's state and the end of its lease, except ``drained``, which is by name.

        An agent has no connection to the database, and any process may store its heartbeat for it.
        So only its lease decides whether it is alive. Unlike a node, an agent is accepted again
        after it was declared dead.
        """
        ...

    async def extend_lease(self, node_id: str, now_us: int, until_us: int, reason: str) -> None:
        """Extend a live node's lease from any connection, as when its event loop is blocked.

        A node that is ``up`` becomes ``throttled``, which means that it takes no new work, for this
        ``reason``. This never shortens a lease, and never revives a node.
        """
        ...

    async def leave(self, node_id: str, now_us: int) -> None:
        """Record that the node shut down cleanly."""
        ...

    async def declare_dead(self, now_us: int) -> list[str]:
        """Mark nodes as dead; return the ids of those that weren't marked before, in order.

        A node is dead if its lease has expired; with ``now_us`` 0, none has. If the store
        ``sees_deaths``, a node is also dead once its process has ended. This ends its lease, so
        that ``orphans`` lists its runs.

        These nodes aren't declared dead before their lease expires:

        - a live node that has lost its lock
        - a node that this process couldn't watch without a gap
        - a node that is only suspended
        """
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

        The drain belongs to the name, so it stays when a node restarts or is pruned. Return False
        if they are already drained for this reason. Raises NotFoundError (name).
        """
        ...

    async def resume(self, name: str) -> bool:
        """End a drain; return False if there was none. Raises NotFoundError (name)."""
        ...

    async def remove_node(self, node_id: str, now_us: int) -> None:
        """Delete a node at once, and its drain too if no other node has its name.

        Raises NotFoundError, and ConflictError if it is alive.
        """
        ...

    async def get_assignment(self) -> ShardAssignment:
        """Return the current assignment."""
        ...

    async def set_assignment(self, new: ShardAssignment) -> bool:
        """Store an assignment if its epoch is the next one; return whether it was stored.

        This is a compare-and-set: each epoch can have only one successor.
        """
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
        """Return a number that changes if the node must check its claimed runs again. It is cheap.

        It changes whenever another process may have written. It also changes when this process
        calls a method that could stop a claimed run, such as by holding its job. It is read after
        all earlier calls.
        """
        ...
