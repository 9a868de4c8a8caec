"""Measures work in CPU time relative to the machine's speed, for tests that limit its cost."""

import time
from collections.abc import Callable


def _loop() -> None:
    total = 0
    for number in range(100_000):
        total += number


def _least(work: Callable[[], object], times: int) -> float:
    def once() -> float:
        begun_s = time.thread_time()
        work()
        return time.thread_time() - begun_s

    return min(once() for _ in range(times))


def loop_s(times: int = 10) -> float:
    """Return the CPU time of the fixed loop on this machine, at best."""
    return _least(_loop, times)


def cpu_cost(work: Callable[[], object], times: int = 3) -> float:
    """Return how many times the CPU time of a fixed loop the work takes, at best.

    The loop adds 100,000 numbers, which takes 3 ms on a fast machine.
    """
    return _least(work, times) / loop_s(times)
