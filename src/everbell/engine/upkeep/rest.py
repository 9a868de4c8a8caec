"""Lets a node sleep while it is alone and has nothing to do.

A *rest* pauses the polls of the database, which would find nothing. The node wakes shortly before
its next run is due, or when the database is written to. The heartbeat continues, less often and
with a longer lease, which ends with the rest.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from everbell.domain.cluster.node import LIVING, Node
from everbell.domain.runs.states import ACTIVE
from everbell.domain.times import US
from everbell.engine.base.node_clock import NodeClock
from everbell.engine.base.service import Service, Wakeup
from everbell.engine.job_cache.planned_holds import PlannedHolds
from everbell.engine.running.claims import Claims
from everbell.ports.store import RunFilter, Store
from everbell.ports.wakeups import Writes

AWAKE_S = 1.0
"""How long a node stays awake after a write, and how often a busy one checks if it can rest."""
EARLY_US = 2 * US
"""A rest ends this long before there is work: longer than a tick and the time to claim ahead."""
TICK_S = 0.9
"""How often a resting node compares its own time (``NodeClock``) with the machine's clock. So it
notices within a second that the machine's clock was set, or that the machine was suspended."""
LONGEST_US = 600 * US
"""How far ahead a node searches for work before a rest, and so the limit of one rest."""


class Rest(Service):
    """Decides when the node rests. Loops outside the engine await ``ended`` before each poll.

    ``writes``: None = the database can't report writes, so the node never rests.
    ``is_working``: whether all services work, and the node takes runs.
    ``polling``: the services that pause.
    """

    name = "rest"
    clock: NodeClock

    def __init__(  # noqa: PLR0913  (names each part that it uses)
        self,
        clock: NodeClock,
        store: Store,
        writes: Writes | None,
        *,
        claims: Claims,
        node_id: Callable[[], str],
        next_due_us: Callable[[int], Awaitable[int | None]],
        planned_holds: PlannedHolds,
        is_working: Callable[[], bool],
        polling: Sequence[Service],
    ) -> None:
        super().__init__(clock)
        self._store = store
        self._writes = writes
        self._claims = claims
        self._node_id = node_id
        self._next_due_us = next_due_us
        self._planned_holds = planned_holds
        self._is_working = is_working
        self._polling = polling
        self._is_alone = False
        # ``interrupt`` asks the rest to end: ``_interrupted`` wakes the loop in ``step``, and
        # ``_is_over`` makes that loop stop.
        self._interrupted = Wakeup(clock)
        self._is_over = False
        # Other loops wait for this event in ``ended()``. ``step`` sets it when the rest has ended,
        # for any reason. None = the node is awake.
        self._ended: asyncio.Event | None = None

    @property
    def is_resting(self) -> bool:
        """Whether polls are paused."""
        return self._ended is not None

    def on_nodes_seen(self, nodes: Sequence[Node]) -> None:
        """Note whether other nodes or agents are alive."""
        own_id = self._node_id()
        self._is_alone = all(node.id == own_id or node.state not in LIVING for node in nodes)

    def interrupt(self) -> None:
        """End the rest now."""
        self._is_over = True
        self._interrupted.set()

    async def ended(self) -> None:
        """Return when the rest has ended; at once if the node is awake."""
        if self._ended is not None:
            await self._ended.wait()

    async def step(self) -> float:
        """Rest once, if there is nothing to do."""
        if self._writes is None or not self._is_idle():
            return AWAKE_S
        self._is_over = False
        # The version stands for all writes so far. Take it first, so that a write during the
        # following reads ends the rest.
        version = await self._writes.version()
        until_us = await self._next_work_us() - EARLY_US
        if until_us <= self.clock.now_us():
            return AWAKE_S
        await self._rest(until_us, asyncio.ensure_future(self._writes.wait(version)))
        return AWAKE_S

    async def _rest(self, until_us: int, written: asyncio.Future[None]) -> None:
        """Pause the polls until a time, a write to the database, or another interruption."""
        written.add_done_callback(lambda _: self.interrupt())
        ended = asyncio.Event()
        self._ended = ended
        for service in self._polling:
            service.pause_polls()
        times_set_back = self.clock.times_set_back
        try:
            while not self._is_over and self._is_idle() and self.clock.now_us() < until_us:
                await self._interrupted.wait(TICK_S)
                self.clock.observe()
                # If NTP sets the clock back, the node follows at once, so ``_is_idle`` stays true.
                # But ``ClockCorrection`` must undo what was decided too early, and it is paused.
                if self.clock.times_set_back != times_set_back:
                    break
        finally:
            self._ended = None
            ended.set()
            for service in self._polling:
                service.resume_polls()
            written.cancel()
            await asyncio.wait([written])
            error = None if written.cancelled() else written.exception()
        if error is not None:
            raise error

    def _is_idle(self) -> bool:
        # ``difference`` describes how the machine's clock differs from the node's time; "" = none.
        clocks_agree = not self.clock.difference()
        has_no_runs = self._claims.is_empty()
        return self._is_alone and clocks_agree and has_no_runs and self._is_working()

    async def _next_work_us(self) -> int:
        """Return when the next run is due, or a hold starts or ends; 0 = polls are needed now."""
        store = self._store
        now_us = self.clock.now_us()
        due_us = await self._next_due_us(now_us + LONGEST_US)
        if due_us is not None and due_us - EARLY_US <= now_us:
            return 0
        self.on_nodes_seen(await store.current_nodes())
        if await store.list_runs(RunFilter(states=ACTIVE), 1):
            return 0
        if await store.waiting_runs(now_us, 1):  # runs that wait for the jobs in their ``needs``
            return 0
        times_us = [hold.until_us for hold in await store.list_holds() if hold.until_us is not None]
        if due_us is not None:
            times_us.append(due_us)
        plan_us = self._planned_holds.next_change_us()
        if plan_us is not None:
            times_us.append(plan_us)
        return min([now_us + LONGEST_US, *times_us])
