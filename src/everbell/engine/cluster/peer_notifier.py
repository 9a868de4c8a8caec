"""Notifies other nodes. A lost notification only causes a delay.

An *offer* tells workers which queued runs they can claim. A *wake-up* tells other nodes to poll the
database now. The *registry* is a list of running processes outside the database.
"""

import asyncio
import contextlib
import math
from collections.abc import Callable, Iterable

from everbell.domain.run import RunKey
from everbell.engine.base.dependencies import Transports
from everbell.engine.base.service import IDLE_S, Service
from everbell.ports.clock import Clock
from everbell.ports.registry import ProcessInfo

GATHER_S = 0.02
"""Notifications within this time are sent as one."""
OFFERS_MAX = 20_000
"""Maximum keys that wait to be offered; workers find the others in the database."""
SHUTDOWN_TIMEOUT_S = 1.0
"""Time limit for the last notification when a node stops."""
REGISTERED_PERIODS = 3
"""An entry in the registry expires after this many periods without a refresh."""


class PeerNotifier(Service):
    """Offers queued runs to workers, wakes other nodes after a change, and registers this node.

    ``member`` returns the node as the registry shows it, or None before it has started.
    """

    name = "notifier"

    def __init__(
        self,
        clock: Clock,
        transports: Transports,
        member: Callable[[], ProcessInfo | None],
        period_s: float = IDLE_S,
    ) -> None:
        super().__init__(clock)
        self._queue = transports.ready
        self._wakeups = transports.wakeups
        self._registry = transports.registry
        self._member = member
        self._period_s = period_s if transports.registry is not None else IDLE_S
        self._registered_at_s = -math.inf
        self._offers: list[RunKey] = []
        self._must_notify = False

    @property
    def receives_offers(self) -> bool:
        """Whether this node currently receives offers of queued runs from other nodes."""
        return self._queue is not None and self._queue.healthy

    def offer(self, keys: Iterable[RunKey]) -> None:
        """Offer queued runs to all workers. Without a queue, notify them to poll the database."""
        if self._queue is None:
            self.notify()
            return
        self._offers.extend(keys)
        del self._offers[OFFERS_MAX:]
        self.wake()

    def notify(self) -> None:
        """Notify the other nodes that something has changed."""
        if self._wakeups:
            self._must_notify = True
            self.wake()

    async def step(self) -> float:
        """Send pending offers and notifications."""
        keys = self._offers
        self._offers = []
        if keys and self._queue is not None:
            await self._queue.offer(keys)
            # Workers that receive no offers poll the database.
            if not self._queue.healthy:
                self._must_notify = True
        if self._must_notify:
            await self._notify_all()
            await self.clock.sleep(GATHER_S)
        await self._refresh_registry()
        return 0.0 if self._offers or self._must_notify else self._period_s

    async def _refresh_registry(self) -> None:
        """Refresh this node's entry, but not in every step: each notification causes a step."""
        now_s = self.clock.monotonic()
        if self._registry is None or now_s - self._registered_at_s < self._period_s / 2:
            return
        self._registered_at_s = now_s
        member = self._member()
        if member is not None:
            await self._registry.refresh(member, REGISTERED_PERIODS * self._period_s)

    async def _notify_all(self) -> None:
        self._must_notify = False
        for wakeups in self._wakeups:
            await wakeups.notify()

    async def leave(self) -> None:
        """Send the last notification, and remove the node from the registry."""
        if self._must_notify:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(SHUTDOWN_TIMEOUT_S):
                    await self._notify_all()
        member = self._member()
        if self._registry is not None and member is not None:
            await self._registry.leave(member.name)
