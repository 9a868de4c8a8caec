"""Virtual time: an asyncio loop that never waits, and the clock, entropy and load for it."""

import asyncio
import contextvars
import heapq
import random
from collections.abc import Callable, Coroutine
from typing import Any, Literal, cast

from everbell.domain.times import US

OWNER: contextvars.ContextVar[Any] = contextvars.ContextVar("everbell_sim_owner", default=None)
"""The simulated process that a callback belongs to; tasks and timers inherit it."""

Verdict = Literal["run", "defer", "drop"]
LOAD_RSS = 64 << 20


class StuckError(RuntimeError):
    """Nothing is ready and no timer is set: the simulation would wait forever."""


class VirtualLoop(asyncio.SelectorEventLoop):
    """Jumps to the next timer when nothing is ready.

    Callbacks that are ready together run in shuffled order. ``gate`` is asked before each:
    those of a paused process are kept for later, those of a crashed one never run.
    """

    # What asyncio keeps: ready callbacks, and timers in a heap.
    _ready: Any
    _scheduled: Any

    def __init__(self, seed: int) -> None:
        super().__init__()
        self._now = 0.0
        self._random = random.Random(f"{seed}/loop")
        self.gate: Callable[[Any], Verdict] = lambda _owner: "run"
        self.deferred: dict[Any, list[asyncio.Handle]] = {}
        self.owned: dict[Any, set[asyncio.Task[Any]]] = {}
        self.steps = 0
        self.set_task_factory(cast("Any", self._own))

    def time(self) -> float:
        """Return virtual seconds since the start."""
        return self._now

    def hop(self, seconds: float) -> None:
        """Move time forward at once. Each timer that it passes fires once, in the next pass."""
        self._now += seconds

    def resume(self, owner: Any) -> None:
        """Let the kept callbacks of a paused process run."""
        self._ready.extend(self.deferred.pop(owner, []))

    def _own(
        self, _loop: asyncio.AbstractEventLoop, coro: Coroutine[Any, Any, Any], **kwargs: Any
    ) -> asyncio.Task[Any]:
        # Held strongly: a crashed process's tasks must not be finalized while others live.
        task: asyncio.Task[Any] = asyncio.Task(coro, loop=self, **kwargs)
        context = kwargs.get("context")
        owner = context.get(OWNER) if context is not None else OWNER.get()
        tasks = self.owned.setdefault(owner, set())
        tasks.add(task)
        task.add_done_callback(tasks.discard)
        return task

    def _run_once(self) -> None:
        """Replace asyncio's pass: no selector, no real clock."""
        timers = self._scheduled
        while timers and timers[0]._cancelled:
            heapq.heappop(timers)._scheduled = False
        if not self._ready:
            if not timers:
                message = "nothing is left to do, but a task still waits"
                raise StuckError(message)
            self._now = max(self._now, timers[0]._when)
        while timers and timers[0]._when <= self._now:
            handle = heapq.heappop(timers)
            handle._scheduled = False
            self._ready.append(handle)
        batch = list(self._ready)
        self._ready.clear()
        if len(batch) > 1:
            self._random.shuffle(batch)
        for handle in batch:
            if not handle._cancelled:
                self._step(handle)

    def _step(self, handle: Any) -> None:
        owner = handle._context.get(OWNER)
        verdict = self.gate(owner)
        if verdict == "run":
            self.steps += 1
            handle._run()
        elif verdict == "defer":
            self.deferred.setdefault(owner, []).append(handle)


class SimClock:
    """The clock of one node: wall time is the cluster's, shifted by jumps and a small skew."""

    def __init__(self, base_us: int, skew_us: int = 0) -> None:
        self.base_us = base_us
        self.skew_us = skew_us
        self._read_s = 0.0
        # Lists of one number, so that all clocks of a simulated cluster can share them.
        self.jump: list[int] = [0]  # how far `leap` has moved the wall clock (us)
        self.peak: list[int] = [0]  # the latest time that any of those clocks has shown
        # A node has its own clock on top of this one, which doesn't follow a sudden jump at once.
        # The simulation sets this to that clock once the node exists.
        self.node_us: Callable[[], int] = lambda: 0

    def now_us(self) -> int:
        """Return the wall clock.

        A node may set its own clock back to what it reads here, so first record its time in
        ``peak``.
        """
        self.peak[0] = max(self.peak[0], self.node_us())
        passed_us = round(self.monotonic() * US)
        return self.base_us + passed_us + self.skew_us + self.jump[0]

    def leap(self, step_us: int) -> None:
        """Set the wall clock of the whole cluster forward or back."""
        self.peak[0] = max(self.peak[0], self.now_us())
        self.jump[0] += step_us

    def highest_us(self) -> int:
        """Return the latest that the wall clock, or the node's, has ever shown."""
        now_us = self.now_us()
        return max(self.peak[0], now_us)

    def monotonic(self) -> float:
        """Return virtual seconds; outside the loop, as in a job's function, the last value."""
        try:  # noqa: SIM105 - simulations call this millions of times, and `suppress` is slower
            self._read_s = asyncio.get_running_loop().time()
        except RuntimeError:
            pass
        return self._read_s

    def is_synchronized(self) -> bool:
        """Return False: no NTP here."""
        return False

    async def sleep(self, seconds: float) -> None:
        """Wait in virtual time."""
        await asyncio.sleep(max(seconds, 0))


class SimEntropy:
    """Seeded random bytes."""

    def __init__(self, seed: str) -> None:
        self._random = random.Random(seed)

    def token_bytes(self, length: int) -> bytes:
        """Return seeded bytes."""
        return self._random.randbytes(length)


class SimLoad:
    """An idle machine."""

    def rss_bytes(self) -> int:
        """Return a constant."""
        return LOAD_RSS

    def cpu_percent(self) -> float:
        """Return a constant."""
        return 5.0

    def cores(self) -> int:
        """Return a constant."""
        return 2

    def memory_bytes(self) -> tuple[int, int]:
        """Return constants."""
        return 64 * LOAD_RSS, 32 * LOAD_RSS
