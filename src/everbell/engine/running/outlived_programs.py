"""Stops the programs that a run has left on this node, once its job no longer needs them."""

from collections.abc import Callable

from everbell.core.attempts.kept_programs import ProgramKeepers, outlived_runs
from everbell.engine.base.dependencies import NodeDependencies
from everbell.engine.base.service import Service
from everbell.ports.clock import Clock

IDLE_S = 60.0
"""The pause while no program is kept."""


class OutlivedPrograms(Service):
    """Asks the database about the jobs of kept programs. Without any, it sends no query."""

    name = "programs"
    period_s = 5.0

    def __init__(
        self, clock: Clock, dependencies: NodeDependencies, node_id: Callable[[], str]
    ) -> None:
        super().__init__(clock)
        self._store = dependencies.store
        self._keepers = ProgramKeepers(dependencies.executors.values())
        self._node_id = node_id

    async def step(self) -> float:
        """Check the kept programs once; return the seconds until the next check."""
        runs = self._keepers.runs()
        if not runs:
            return IDLE_S
        self._keepers.stop(await outlived_runs(self._store, runs, self._node_id()))
        return self.period_s

    def on_change(self) -> None:
        """Check now, because a job may have been deleted."""
        if self._keepers.runs():
            self.wake()
