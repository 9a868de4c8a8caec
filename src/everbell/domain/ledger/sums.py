"""What the runs of one job add up to in a period, and how a report sorts that. Pure."""

from collections.abc import Callable
from typing import NamedTuple


class RunSums(NamedTuple):
    """Sums over the last attempts of finished runs. A figure that no run has is 0.

    ``timed`` counts the runs with a known duration. ``memory_bytes`` is the highest peak.
    """

    runs: int = 0
    failures: int = 0
    timed: int = 0
    duration_us: int = 0
    cpu_ms: int = 0
    memory_bytes: int = 0

    def plus(self, other: RunSums) -> RunSums:
        """Return the sums of both periods together."""
        sums = RunSums(*(a + b for a, b in zip(self, other, strict=True)))
        return sums._replace(memory_bytes=max(self.memory_bytes, other.memory_bytes))

    @property
    def mean_ms(self) -> float | None:
        """The mean duration."""
        return round(self.duration_us / self.timed / 1000, 1) if self.timed else None


ENOUGH_RUNS = 10
MAX_RUN_RATIO = 4
NOISE_MS = 1000
"""For shorter runs, the time to start a process or to connect can double the duration."""


def has_too_few_before(timed: int, timed_before: int) -> bool:
    """Return whether the period before has only a few stray runs, as from one backfill."""
    return 0 < timed_before < ENOUGH_RUNS and timed > MAX_RUN_RATIO * timed_before


def slower_percent(period: RunSums, before: RunSums) -> int | None:
    """Return how much the mean duration has grown; None = too few runs have a known one."""
    if period.mean_ms is None or not before.mean_ms:
        return None
    if has_too_few_before(period.timed, before.timed):
        return None
    return round(100 * (period.mean_ms / before.mean_ms - 1))


def _slowdown(period: RunSums, before: RunSums) -> float | None:
    """Return the growth of the mean duration, as a part of the earlier mean or of ``NOISE_MS``."""
    if slower_percent(period, before) is None:
        return None
    assert period.mean_ms is not None
    assert before.mean_ms is not None
    return (period.mean_ms - before.mean_ms) / max(before.mean_ms, NOISE_MS)


ORDERS: dict[str, Callable[[RunSums, RunSums], float | None]] = {
    "cpu": lambda period, _: period.cpu_ms,
    "memory": lambda period, _: period.memory_bytes,
    "duration": lambda period, _: period.mean_ms,
    "slower": _slowdown,
    "failures": lambda period, _: period.failures,
    "runs": lambda period, _: period.runs,
    "name": lambda *_: None,
}
"""The figure by which each order of a report sorts: the highest first, and then by name."""
MAX_JOBS = 20_000
"""The most jobs with runs that a report can compare."""
