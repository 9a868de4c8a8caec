"""Dates a request that begins a wait, such as a hold with an end, or a run for a later time.

The wait must count from the time of the nodes that end it (``domain/cluster/run_time.py``).
Otherwise a hold "for five minutes" would pause nothing, if it was requested by a clock that is ten
minutes behind theirs.
"""

import dataclasses

from everbell.ports.clock import Clock
from everbell.usecases.context import Services


class _ShiftedClock:
    """Another clock, plus a fixed time."""

    def __init__(self, clock: Clock, shift_us: int) -> None:
        self._clock = clock
        self._shift_us = shift_us

    def now_us(self) -> int:
        return self._clock.now_us() + self._shift_us

    def monotonic(self) -> float:
        return self._clock.monotonic()

    def is_synchronized(self) -> bool:
        return self._clock.is_synchronized()

    async def sleep(self, seconds: float) -> None:
        await self._clock.sleep(seconds)


async def by_run_time(services: Services, run_on: str = "") -> Services:
    """Return services for one request, whose clock shows the run time. Raises StoreError.

    ``run_on`` is that of the job whose run is requested. A hold has none, because any node ends it.
    """
    return shifted(services, await services.shift_to_run_time(run_on))


def shifted(services: Services, shift_us: int) -> Services:
    """Return services whose clock is ahead by this much, or behind if it is negative."""
    if not shift_us:
        return services
    return dataclasses.replace(services, clock=_ShiftedClock(services.clock, shift_us))
