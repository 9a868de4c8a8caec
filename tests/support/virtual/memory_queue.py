"""Simple implementations of the queue interfaces in memory, for tests and simulations."""

import asyncio
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Sequence

from everbell.domain.run import RunKey
from everbell.domain.times import US
from everbell.ports.clock import Clock
from everbell.ports.queue import Message, Offer
from everbell.ports.registry import ProcessInfo

__all__ = ["MemoryBroker", "MemoryMessages", "MemoryReadyQueue", "MemoryRegistry", "MemoryWakeUps"]

PACK = 100
WAITING_MAX = 10_000


class MemoryBroker:
    """The server that all processes share. ``lost`` makes it unavailable."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.lost = False
        self.entries: OrderedDict[int, tuple[RunKey, ...]] = OrderedDict()
        self.taken: dict[int, tuple[tuple[RunKey, ...], float]] = {}
        self.queues: dict[str, deque[Message]] = defaultdict(deque)
        self.kinds: dict[str, str] = {}
        self.members: dict[str, tuple[ProcessInfo, float]] = {}
        self.wakeups: list[MemoryWakeUps] = []
        self.news = asyncio.Event()
        self._last = 0

    def add(self, keys: tuple[RunKey, ...]) -> None:
        """Add one entry; the oldest is dropped if there are too many."""
        self._last += 1
        self.entries[self._last] = keys
        if len(self.entries) > WAITING_MAX:
            self.entries.popitem(last=False)
        self.news.set()

    def flush(self) -> None:
        """Delete everything."""
        self.entries.clear()
        self.taken.clear()
        self.queues.clear()
        self.members.clear()


class MemoryReadyQueue:
    """See ``ReadyQueue``."""

    def __init__(self, broker: MemoryBroker, abandoned_s: float = 10.0) -> None:
        self._broker = broker
        self._abandoned_s = abandoned_s

    @property
    def healthy(self) -> bool:
        """Whether the broker is available."""
        return not self._broker.lost

    @property
    def problem(self) -> str:
        """Why it isn't; "" = it is."""
        return "the broker is lost" if self._broker.lost else ""

    async def offer(self, keys: Sequence[RunKey]) -> None:
        """Add offers."""
        if not self._broker.lost:
            for at in range(0, len(keys), PACK):
                self._broker.add(tuple(keys[at : at + PACK]))

    async def take(self, limit: int, wait_s: float) -> Sequence[Offer]:
        """Take offers, or wait for them."""
        if limit <= 0:
            return []
        found = self._take(limit)
        if not found and wait_s > 0:
            self._broker.news.clear()
            try:
                async with asyncio.timeout(wait_s):
                    await self._broker.news.wait()
            except TimeoutError:
                return []
            found = self._take(limit)
        return found

    def _take(self, limit: int) -> list[Offer]:
        broker, found = self._broker, list[Offer]()
        if broker.lost:
            return found
        now = broker.clock.monotonic()
        for name, (keys, since) in reversed(list(broker.taken.items())):
            if now - since >= self._abandoned_s:
                del broker.taken[name]
                broker.entries[name] = keys
                broker.entries.move_to_end(name, last=False)
        while limit > 0 and broker.entries:
            name, keys = broker.entries.popitem(last=False)
            broker.taken[name] = (keys, now)
            found.append(Offer(id=str(name), keys=keys[:limit]))
            if len(keys) > limit:
                broker.add(keys[limit:])
            limit -= len(keys)
        return found

    async def done(self, offers: Sequence[Offer]) -> None:
        """Delete offers."""
        for offer in offers:
            self._broker.taken.pop(int(offer.id), None)

    async def close(self) -> None:
        """Do nothing."""


class MemoryMessages:
    """See ``MessageQueues``."""

    def __init__(self, broker: MemoryBroker) -> None:
        self._broker = broker

    @property
    def problem(self) -> str:
        """The problem; "" = no problem."""
        return "the broker is lost" if self._broker.lost else ""

    async def reach(self) -> str:
        """Return the problem; "" = no problem."""
        return self.problem

    async def put(self, messages: Sequence[Message]) -> Sequence[str]:
        """Store messages."""
        if self._broker.lost:
            return [self.problem] * len(messages)
        return [self._put(one) for one in messages]

    def _put(self, one: Message) -> str:
        if self._broker.kinds.setdefault(one.key, one.kind) != one.kind:
            return f"queue {one.key}: the key does not hold a {one.kind}"
        queue = self._broker.queues[one.key]
        if one.max_length and len(queue) >= one.max_length:
            return f"queue {one.key} holds {one.max_length} messages, its maximum"
        queue.append(one)
        return ""

    async def close(self) -> None:
        """Do nothing."""


class MemoryWakeUps:
    """See ``WakeUps``."""

    def __init__(self, broker: MemoryBroker) -> None:
        self._broker = broker
        self._listeners: list[Callable[[], None]] = []

    async def notify(self) -> None:
        """Notify other processes in the next pass of the event loop."""
        if self._broker.lost:
            return
        loop = asyncio.get_running_loop()
        for other in self._broker.wakeups:
            if other is not self:
                for on_notify in other._listeners:
                    loop.call_soon(on_notify)

    def listen(self, on_notify: Callable[[], None]) -> None:
        """Call ``on_notify`` when another process notifies."""
        self._listeners.append(on_notify)
        if self not in self._broker.wakeups:
            self._broker.wakeups.append(self)

    async def close(self) -> None:
        """Stop listening."""
        self._listeners.clear()
        if self in self._broker.wakeups:
            self._broker.wakeups.remove(self)


class MemoryRegistry:
    """See ``Registry``."""

    def __init__(self, broker: MemoryBroker) -> None:
        self._broker = broker

    async def refresh(self, member: ProcessInfo, lease_s: float) -> None:
        """Show the member."""
        if not self._broker.lost:
            until = self._broker.clock.now_us() + lease_s * US
            self._broker.members[member.name] = (member, until)

    async def leave(self, name: str) -> None:
        """Remove the member."""
        self._broker.members.pop(name, None)

    async def members(self) -> Sequence[ProcessInfo]:
        """Return the live members."""
        now = self._broker.clock.now_us()
        alive = sorted(self._broker.members.items())
        return [member for _, (member, until) in alive if until > now]

    async def close(self) -> None:
        """Do nothing."""
