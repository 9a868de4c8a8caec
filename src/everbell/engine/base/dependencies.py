"""What a node is built from, and the events that its parts report.

``bootstrap`` passes ``NodeDependencies`` to the engine. The parts that handle runs receive the
engine as ``RunEvents``, so that they can ask and notify its other services without importing them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple, Protocol

from everbell.config.schema import Engine, Settings
from everbell.domain.job import US
from everbell.domain.ledger.planner import PlannerOptions
from everbell.domain.run import Run
from everbell.domain.runs.waiting import Wait
from everbell.ports.clock import Clock, Entropy
from everbell.ports.executor import CaptureSink, Executor, OutputBudget
from everbell.ports.load import LoadMeter
from everbell.ports.observer import RunObserver, Tracer
from everbell.ports.queue import ReadyQueue
from everbell.ports.registry import Registry
from everbell.ports.store import Store
from everbell.ports.wakeups import WakeUps, Writes


class Transports(NamedTuple):
    """Connections to other nodes besides the database. All of them are optional and may fail.

    ``ready`` offers queued runs to workers, ``wakeups`` make other nodes poll the database now, and
    ``registry`` lists the running processes. ``writes`` reports writes to the database.
    """

    ready: ReadyQueue | None = None
    wakeups: tuple[WakeUps, ...] = ()
    registry: Registry | None = None
    writes: Writes | None = None

    @property
    def problem(self) -> str:
        """What doesn't work and what to do about it; "" = no problem."""
        return "" if self.ready is None else self.ready.problem


class NodeDependencies(NamedTuple):
    """The adapters that a node uses; only bootstrap, tests and benchmarks choose them.

    ``new_sink`` returns the sink that captures a run's output, by project id. ``encryption_keys``
    decrypt secrets, besides ``secret_key``. ``output_budget`` is that of the sinks, for agents.
    """

    store: Store
    clock: Clock
    entropy: Entropy
    load: LoadMeter
    executors: Mapping[str, Executor]
    new_sink: Callable[[int], CaptureSink]
    secret_key: bytes
    encryption_keys: tuple[bytes, ...] = ()
    observer: RunObserver | None = None
    tracer: Tracer | None = None
    transports: Transports = Transports()
    output_budget: OutputBudget | None = None


class RunEvents(Protocol):
    """Implemented by ``engine.node``, which knows the lease and the services around runs."""

    @property
    def node_id(self) -> str:
        """The id with which this node claims runs."""
        ...

    def may_claim(self) -> bool:
        """Return whether this node takes new work."""
        ...

    def may_claim_alerts(self) -> bool:
        """Return whether this node sends messages to people, which it does even if overloaded."""
        ...

    def overload(self) -> Wait | None:
        """Return the load limit that keeps this node from claiming runs, or None."""
        ...

    def may_start(self) -> bool:
        """Return whether the claims are valid: the lease holds, and all changes are known."""
        ...

    def is_recovering(self) -> bool:
        """Return whether runs that count as active may have died before this node started."""
        ...

    def on_claimed(self) -> None:
        """Watch for changes: this node has runs that others may cancel."""
        ...

    def on_queued(self) -> None:
        """Wake agents: slots were queued."""
        ...

    def on_released(self) -> None:
        """Start runs that are free to claim now, on this node or another one."""
        ...

    def on_plans_changed(self) -> None:
        """A planned hold was added, cancelled, started or ended."""
        ...

    def on_unverified(self) -> None:
        """Poll for changes now: due runs wait for it."""
        ...

    def on_retry_keeps_limits(self) -> None:
        """Check the claims: a hold that began during an attempt may pause its retry."""
        ...

    def on_refused(self) -> None:
        """Start nothing before the next poll: the database refused the start of a run."""
        ...

    def on_forgotten(self, runs: Sequence[Run]) -> None:
        """Note runs that the database shows as running on this node, which doesn't know them."""
        ...

    def on_stored_time(self, at_us: int) -> None:
        """Note a time (us) from the database.

        If that time is in the future, the decisions that were made with it are corrected.
        """
        ...

    def on_failure(self, name: str, error: BaseException) -> None:
        """Stop the node: the service ``name`` has a bug."""
        ...

    def on_active(self) -> None:
        """Wake the reporter: runs have started, or have to wait."""
        ...


def look_ahead_us(settings: Settings) -> int:
    """Return how far ahead (us) a node decides slots.

    Nodes that only schedule queue slots when they are due, because edits don't affect queued
    runs.
    """
    return int(settings.engine.look_ahead * US) if settings.node.is_worker else 0


def planner_options(settings: Settings, started_us: int) -> PlannerOptions:
    """Return how a node that has started at that time plans slots."""
    grace_s = settings.engine.misfire_grace
    has_default_grace = grace_s == Engine().misfire_grace
    return PlannerOptions(
        look_ahead_us=look_ahead_us(settings),
        grace_us=int(grace_s * US),
        waits=None if settings.node.is_worker else Wait.NODE,
        up_since_us=started_us if has_default_grace else None,
    )
