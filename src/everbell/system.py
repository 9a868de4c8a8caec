"""The real clock and real random numbers: the only module that reads them."""

import os
import struct
import time
from functools import partial
lazy import asyncio
lazy import ctypes

_TIME_ERROR = 5
"""Answer of ``adjtimex(2)``: the clock is not synchronized."""
_TIMEX = struct.Struct("I4li3ll")
_TIMEX_BYTES = 512
"""Linux' ``struct timex`` as far as its time in seconds, and room for all of it."""


def ntp_state() -> bool | None:
    """Return whether the kernel's clock is synchronized; None = unknown, or not our clock."""
    state = ctypes.create_string_buffer(_TIMEX_BYTES)
    try:
        answer: int = ctypes.pythonapi.adjtimex(state)  # all symbols of this process, also libc's
    except AttributeError:
        return None
    if answer < 0:
        return None
    *_, kernel_time_s = _TIMEX.unpack_from(state)
    # The kernel's time is read in whole seconds, so the same clock can differ by one.
    if abs(kernel_time_s - time.time()) >= 2:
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
        if seconds <= 0:
            await asyncio.sleep(0)
            return
        # Not `time.monotonic`, which freezegun replaces in the tests of a host.
        end_s = self.monotonic() + seconds
        # A loop timer may fire up to its resolution too early.
        while (left_s := end_s - self.monotonic()) > 0:  # noqa: ASYNC110  (it is the clock)
            await asyncio.sleep(left_s)


def awake_s() -> float:
    """Return monotonic seconds without the time that the machine was suspended.

    Use it to decide whether a process hangs, because no process can respond during a suspend.
    Leases need ``SystemClock.monotonic``: other machines keep counting meanwhile.
    """
    return time.monotonic()


def thread_cpu_s() -> float:
    """Return the processor time that this thread has used, in seconds."""
    return time.thread_time()


class SystemEntropy:
    """Random bytes for secrets (``everbell.ports.clock.Entropy``)."""

    def token_bytes(self, length: int) -> bytes:
        """Return ``length`` random bytes from the operating system."""
        return os.urandom(length)  # as `secrets` does, which takes long to import
