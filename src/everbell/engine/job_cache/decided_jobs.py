"""Knows which jobs this node decides: those that it runs, and those that it queues for others.

To *decide* a job means to store, for each due slot, whether it runs, is skipped or is missed. A job
is *bound* if its ``run_on`` names a label, so that only machines with that label run it.
The other jobs count as having the label ``UNBOUND``. The run loop reads only the due jobs with a
label that this node, another worker or an agent has.

A node with the role ``scheduler`` decides jobs, and one with the role ``worker`` runs them; most
have both. Suppose that a job has ``--run-on role=db``:

- If the machine with that label has both roles, it decides the job itself. Other nodes with both
  roles leave the job alone.
- If it is only a worker, or an agent, every scheduler decides the job, and queues the runs.
- If no live machine has the label, the job's slots stay undecided.
"""

from collections.abc import Callable, Collection, Sequence

from everbell.domain.cluster.node import Node
from everbell.domain.machines.takers import UNBOUND, is_live_worker, taken_since_us


class DecidedJobs:
    """Tracks which jobs the live workers and agents can run.

    ``on_more`` is called when they can run more jobs than before. The node's ``own_labels``
    only count if it is a worker.
    """

    def __init__(
        self, roles: Collection[str], own_labels: tuple[str, ...], on_more: Callable[[], None]
    ) -> None:
        self._is_scheduler = "scheduler" in roles
        self._is_worker = "worker" in roles
        self._own_since_us = dict.fromkeys((UNBOUND, *own_labels), 0) if self._is_worker else {}
        self._on_more = on_more
        self._workers: Sequence[Node] = ()
        """The live worker nodes for which this node queues slots."""
        self._agents: Sequence[Node] = ()
        self._since_us = self._own_since_us
        """For each label whose jobs this node decides, the result of ``since_us``."""

    @property
    def labels(self) -> tuple[str, ...]:
        """The labels of the bound jobs that this node decides."""
        return tuple(label for label in self._since_us if label != UNBOUND)

    @property
    def has_unbound(self) -> bool:
        """Whether it decides the jobs that aren't bound to machines."""
        return self._is_scheduler and UNBOUND in self._since_us

    def since_us(self, run_on: str) -> int:
        """Return since when (us) a machine takes the runs of jobs with this ``run_on``.

        The planner needs it because a slot may start a little late if a machine was up at its
        time. 0 = no such limit: this node takes the runs itself, or no machine is known to.
        """
        return self._since_us.get(run_on, 0)

    def has_other_worker(self, label: str) -> bool:
        """Return whether this node queues slots for another node that has this label."""
        return any(label in node.labels for node in self._workers)

    def common_labels(self) -> Collection[str]:
        """Return the labels of agents and pure workers, whose jobs every scheduler decides."""
        workers = (node for node in self._workers if "scheduler" not in node.roles)
        return taken_since_us((*workers, *self._agents))

    def on_nodes_seen(self, nodes: Sequence[Node], now_us: int) -> None:
        """Note the live workers."""
        workers = [node for node in nodes if is_live_worker(node, now_us)]
        # A node with both roles leaves other such nodes to decide their own bound jobs. They can
        # claim a slot shortly before it is due, whereas this node could only queue it.
        if self._is_worker:
            workers = [node for node in workers if "scheduler" not in node.roles]
        self._workers = workers
        self._update()

    def on_agents_seen(self, agents: Sequence[Node]) -> None:
        """Note the agents that take runs now."""
        self._agents = agents
        self._update()

    def _update(self) -> None:
        if not self._is_scheduler:
            return
        before = self._since_us
        self._since_us = taken_since_us((*self._workers, *self._agents)) | self._own_since_us
        if self._since_us.keys() - before.keys():
            self._on_more()
