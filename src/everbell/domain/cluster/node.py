"""A node, as its heartbeats describe it."""

from typing import Literal

from everbell.domain.record import Record
from everbell.domain.remembered import Topic, topic

LIVING = frozenset({"up", "draining", "throttled"})
"""The states of live nodes."""
AGENT_ROLES = ("worker", "agent")
FINISHING_ROLE = "finishing"


class Node(Record, frozen=True):
    """A process of the cluster. ``id`` is new at every start; ``name`` stays the same.

    ``reason``: why it takes no new work (``throttled``), with the limit. ``drained``: why an
    operator drained the nodes with its name ("" = not drained); the store joins it. The machine:
    ``machine_cpu`` in percent of all ``cores``, total and free memory. ``tzdata``: the version of
    its time zone rules; ``schema``: the schema version that it needs.
    ``clock_offset_s``: the store's clock minus its own, None = unknown. ``certain_us``: earliest
    possible time at the last heartbeat, 0 = its clock was never confirmed. ``labels`` bind jobs to
    its machine. ``format``: what it can read, see ``domain.cluster.formats``.
    """

    id: str
    name: str
    host: str
    pid: int
    version: str
    started_us: int
    heartbeat_us: int
    lease_until_us: int
    state: Literal["up", "draining", "throttled", "left", "dead"]
    workers: int
    running: int
    queued: int
    rss_bytes: int
    cpu_percent: float
    address: str = ""
    reason: str = ""
    # Heartbeats don't store this. The store adds it from the table of drains when it reads nodes.
    drained: str = ""
    roles: tuple[str, ...] = ("scheduler", "worker", "api")
    cores: int = 1
    machine_cpu: float = 0.0
    memory_total_bytes: int = 0
    memory_free_bytes: int = 0
    tzdata: str = ""
    schema: int = 0
    clock_offset_s: float | None = None
    # The node is sure that it was at least this late, even if a clock is wrong. Nodes that start
    # later compare their clocks with it.
    certain_us: int = 0
    labels: tuple[str, ...] = ()
    format: int = 0

    @property
    def is_agent(self) -> bool:
        """Whether it is the session of an agent, see ``domain.agents``."""
        return "agent" in self.roles

    @property
    def final_states(self) -> tuple[str, ...]:
        """The stored states that a heartbeat doesn't end. An agent may return from ``dead``."""
        return ("left",) if self.is_agent else ("dead", "left")

    @property
    def is_finishing(self) -> bool:
        """Whether it has stepped aside for a restart: it only lets its runs end, then leaves."""
        return FINISHING_ROLE in self.roles

    @property
    def is_up(self) -> bool:
        """Whether it counts among the nodes that are up; agents and finishing nodes don't."""
        return self.state in LIVING and not self.is_agent and not self.is_finishing


def name_scope(node_id: str) -> Topic:
    """Return the scope in which the store remembers a node's name, for the runs that outlast it."""
    return topic("node", node_id)
