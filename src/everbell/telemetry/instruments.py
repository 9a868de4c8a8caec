"""Metrics and traces of a node, as the settings enable them."""

from collections.abc import Awaitable, Callable
from inspect import iscoroutinefunction
from typing import Any, NamedTuple

from everbell.config.schema import Telemetry
from everbell.domain.errors import StoreError
from everbell.ports.clock import Clock
from everbell.ports.store import Store
from everbell.telemetry.metrics import Exposition, Metrics, Reading
from everbell.telemetry.traces import Traces

LAG_PERIOD_S = 1.0


class Instruments(NamedTuple):
    """Each is None if it is disabled."""

    metrics: Metrics | None
    traces: Traces | None

    def over(self, store: Store, clock: Clock) -> Store:
        """Return the store, with metrics if they are enabled."""
        return store if self.metrics is None else MeteredStore(store, clock, self.metrics)

    def exposition(self, reading: Callable[[], Reading], version: str) -> Exposition | None:
        """Return what writes the metrics for Prometheus."""
        return None if self.metrics is None else Exposition(self.metrics, reading, version)


def open_instruments(settings: Telemetry, node: str, version: str) -> Instruments:
    """Create the instruments of a node. Raises ConfigError if a package is missing."""
    metrics = Metrics(by_job=settings.job_metrics) if settings.metrics else None
    traces = Traces(settings, node=node, version=version) if settings.traces else None
    return Instruments(metrics, traces)


class MeteredStore:
    """A store with a metric for each of its calls. Each method is wrapped when it is first used."""

    def __init__(self, store: Store, clock: Clock, metrics: Metrics) -> None:
        self._store = store
        self._clock = clock
        self._metrics = metrics

    def audited(self, entry: Any, receipt: Any = None) -> MeteredStore:
        """See AuditStore."""
        return MeteredStore(self._store.audited(entry, receipt), self._clock, self._metrics)

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._store, name)
        if not iscoroutinefunction(attribute):
            return attribute
        timed = self._timed(name, attribute)
        setattr(self, name, timed)
        return timed

    def _timed(self, name: str, method: Callable[..., Any]) -> Callable[..., Any]:
        monotonic = self._clock.monotonic
        record = self._metrics.on_store_call

        async def call(*args: Any, **kwargs: Any) -> Any:
            start_s = monotonic()
            failed = False
            try:
                return await method(*args, **kwargs)
            except StoreError:
                failed = True
                raise
            finally:
                record(name, monotonic() - start_s, failed=failed)

        return call


async def watch_loop(clock: Clock, metrics: Metrics, awake: Callable[[], Awaitable[None]]) -> None:
    """Measure how late the event loop wakes this task: once a second, unless the node rests."""
    while True:
        await awake()
        start_s = clock.monotonic()
        await clock.sleep(LAG_PERIOD_S)
        metrics.lag.add(max(clock.monotonic() - start_s - LAG_PERIOD_S, 0.0))
