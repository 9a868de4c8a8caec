"""What a node is built from, and the events that its parts report.

``bootstrap`` passes ``NodeDependencies`` to the engine. The parts that handle runs receive the
engine as ``RunEvents``, so that they can ask and notify its other services without importing them.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple, Protocol

from everbell.config.schema import Engine, Settings
from everbell.domain.ledger.planner import PlannerOptions
from everbell.domain.run import Run
from everbell.domain.runs.waiting import Wait
from everbell.domain.times import US
from everbell.domain.work.counts import KeepUndone
from everbell.ports.clock import Clock, Entropy
from everbell.ports.executor import CaptureSink, Executor, OutputBudget
from everbell.ports.load import LoadMeter
from everbell.ports.observer import RunObserver, Tracer
from everbell.ports.queue import ReadyQueue
from everbell.ports.registry import Registry
from everbell.ports.store import Store
from everbell.ports.wakeups import WakeUps, Writes


class Transports(NamedTuple):
    """Connections to other nodes besides the database. All of them are optional and may fail."""

    ready: ReadyQueue | None = None
    """Offers queued runs to workers."""
    wakeups: tuple[WakeUps, ...] = ()
    """Make other nodes poll the database now."""
    registry: Registry | None = None
    """Lists the running processes."""
    writes: Writes | None = None
    """Reports writes to the database."""

    @property
    def problem(self) -> str:
        """What doesn't work and what to do about it; "" = no problem."""
        return "" if self.ready is None else self.ready.problem


class NodeDependencies(NamedTuple):
    """The adapters that a node uses; only bootstrap, tests and benchmarks choose them."""

    store: Store
    clock: Clock
    entropy: Entropy
    load: LoadMeter
    executors: Mapping[str, Executor]
    new_sink: Callable[[int], CaptureSink]
    """Given a project's id, returns the sink that captures the output of one run."""
    secret_key: bytes
    encryption_keys: tuple[bytes, ...] = ()
    """Further keys that decrypt secrets, besides ``secret_key``."""
    observer: RunObserver | None = None
    tracer: Tracer | None = None
    transports: Transports = Transports()
    output_budget: OutputBudget | None = None
    """The limit on each project's output that the sinks use. Output from agents counts too."""
    crashed_tasks: Callable[[], tuple[str, ...]] = tuple
    """Returns the names of the tasks beside the engine that have crashed, for the node's row."""
    keep_undone: KeepUndone | None = None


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
        """This node has claimed runs: watch for changes, because a user may cancel them."""
        ...

    def on_queued(self) -> None:
        """Runs were queued: wake the agents that wait for work."""
        ...

    def on_released(self) -> None:
        """Queued runs may be free to start, as after a hold: wake this node and the others."""
        ...

    def on_plans_changed(self) -> None:
        """A planned hold was added, cancelled, started or ended."""
        ...

    def on_unverified(self) -> None:
        """Due runs may have been cancelled or held since the last poll for changes: poll now.

        A node starts no run unless that poll is recent, so the runs wait for it.
        """
        ...

    def on_retry_keeps_limits(self) -> None:
        """A retry waits on this node, and occupies shared limits: check the claims against holds.

        A hold that began during the failed attempt may pause retries. The retry must then go back
        to the queue, instead of blocking other jobs while it waits.
        """
        ...

    def on_refused(self) -> None:
        """The database has refused the start of a run: start no run until the next poll.

        The refusal shows that this node may have missed a change, such as a new hold.
        """
        ...

    def on_forgotten(self, runs: Sequence[Run]) -> None:
        """The database shows these runs as running here, but this node lacks them: recover them."""
        ...

    def on_stored_time(self, at_us: int) -> None:
        """Note a time (us) from the database.

        If that time is in the future, a node's clock was ahead. What was decided too early is then
        undone (``engine/cluster/clock_correction.py``).
        """
        ...

    def on_failure(self, name: str, error: BaseException) -> None:
        """Stop the node: the service ``name`` has a bug."""
        ...

    def on_active(self) -> None:
        """Runs have started or have to wait: wake the service that stores their progress."""
        ...


def look_ahead_us(settings: Settings) -> int:
    """Return how far ahead (us) a node decides slots.

    A worker claims a slot slightly early, and checks for edits again before the run starts. A node
    that only schedules has to queue the slot instead, and an edit doesn't affect a queued run. So
    such a node waits until the slot is due.
    """
    return int(settings.engine.look_ahead * US) if settings.node.is_worker else 0


def planner_options(settings: Settings, started_us: int) -> PlannerOptions:
    """Return how a node that has started at that time plans slots."""
    grace_s = settings.engine.misfire_grace
    # By default, a job with ``--misfire skip`` may start up to a minute late, as in cron, if a node
    # was up at its time. A grace that the user has set is exact, so None turns that allowance off.
    has_default_grace = grace_s == Engine().misfire_grace
    return PlannerOptions(
        look_ahead_us=look_ahead_us(settings),
        grace_us=int(grace_s * US),
        waits=None if settings.node.is_worker else Wait.NODE,
        up_since_us=started_us if has_default_grace else None,
    )
