"""The real clock and real random numbers: the only module that reads them."""

from __future__ import annotations

import ctypes
import os
import time
from functools import cache, partial

_TIME_ERROR = 5
"""Answer of ``adjtimex(2)``: the clock is not synchronized."""


class _Timex(ctypes.Structure):
    """The first fields of Linux' ``struct timex``, and space for the others."""

    _fields_ = (
        ("modes", ctypes.c_uint),
        ("before_status", ctypes.c_long * 4),
        ("status", ctypes.c_int),
        ("after_status", ctypes.c_long * 3),
        ("seconds", ctypes.c_long),
        ("rest", ctypes.c_long * 32),
    )


@cache
def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None)


def ntp_state() -> bool | None:
    """Return whether the kernel's clock is synchronized; None = unknown, or not our clock."""
    state = _Timex()
    try:
        answer: int = _libc().adjtimex(ctypes.byref(state))
    except (AttributeError, OSError):
        return None
    if answer < 0 or abs(state.seconds - time.time()) >= 2:
        return None
    return answer != _TIME_ERROR


class SystemClock:
    """The clock of the machine (``everbell.ports.clock.Clock``)."""

    def now_us(self) -> int:
        """Return the wall clock in microseconds since the epoch, UTC."""
        return time.time_ns() // 1000

    monotonic = staticmethod(
        partial(time.clock_gettime, time.CLOCK_BOOTTIME)
        if hasattr(time, "CLOCK_BOOTTIME")
        else time.monotonic
    )
    """Return monotonic seconds. On Linux, they include the time that the machine is suspended."""

    def is_synchronized(self) -> bool:
        """Return whether this clock is known to be synchronized."""
        return bool(ntp_state())

    async def sleep(self, seconds: float) -> None:
        """Wait at least ``seconds`` by the monotonic clock; zero or less only yields."""
        import asyncio  # lazily: short commands need this module, but no loop

        if seconds <= 0:
            await asyncio.sleep(0)
            return
        end = time.monotonic() + seconds
        # A loop timer may fire up to its resolution too early.
        while (left := end - time.monotonic()) > 0:  # noqa: ASYNC110  (it is the clock)
            await asyncio.sleep(left)


def thread_cpu_s() -> float:
    """Return the processor time that this thread has used, in seconds."""
    return time.thread_time()


class SystemEntropy:
    """Random bytes for secrets (``everbell.ports.clock.Entropy``)."""

    def token_bytes(self, length: int) -> bytes:
        """Return ``length`` random bytes from the operating system."""
        return os.urandom(length)  # as `secrets` does, which takes long to import
