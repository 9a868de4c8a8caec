"""Percentiles and CPU times."""

from collections.abc import Sequence

import psutil


def percentile(values: Sequence[float], share: float) -> float:
    """Return the value that this share of the values is below; 0.5 gives the median."""
    index = min(int(len(values) * share), len(values) - 1)
    return sorted(values)[index]


def own_cpu_s(process: psutil.Process) -> float:
    """Return the CPU time of a process, without its children."""
    times = process.cpu_times()
    return times.user + times.system
