"""Queue servers: offers of runs to worker nodes, and messages to other programs."""

from collections.abc import Sequence
from typing import Literal, Protocol

from everbell.domain.record import Record
from everbell.domain.run import RunKey


class Offer(Record, frozen=True):
    """Queued runs that a worker may claim. ``id`` is the queue's id of the offer."""

    id: str
    keys: tuple[RunKey, ...]


class ReadyQueue(Protocol):
    """Offers queued runs to worker nodes. Offers are only hints: the store decides.

    - An offer may be lost, late or repeated. The node that takes it still claims its runs in the
      store.
    - ``offer`` returns at once. If the server is unavailable, the offer is dropped without an
      error. An empty list does nothing.
    - ``take`` returns offers with 1 to ``limit`` keys in total, or nothing after ``wait_s`` (a
      little later if the server is slow). If the server is unavailable, it raises no error, and
      waits before it returns.
    - Each offer goes to one taker. If it isn't ``done`` after a while, because its taker died,
      another one gets it.
    - ``done`` deletes offers. It ignores unknown ones, and an unavailable server.
    - The number of waiting offers is limited; the oldest are dropped first.
    - ``healthy`` is False from the first failure until the server works again, which is checked in
      the background. ``problem`` contains the reason and the setting to change.
    - No call blocks the event loop.
    """

    @property
    def healthy(self) -> bool:
        """Whether offers reach the workers."""
        ...

    @property
    def problem(self) -> str:
        """The problem and what to do about it, without secrets; "" = no problem."""
        ...

    async def offer(self, keys: Sequence[RunKey]) -> None:
        """Offer runs, in order."""
        ...

    async def take(self, limit: int, wait_s: float) -> Sequence[Offer]:
        """Return offers, oldest first."""
        ...

    async def done(self, offers: Sequence[Offer]) -> None:
        """Delete offers whose runs are claimed by this node or another one."""
        ...

    async def close(self) -> None:
        """Close connections. Pending offers are dropped. May be called twice."""
        ...


class Message(Record, frozen=True):
    """A message for another program.

    ``id`` is the run's id, the same for every attempt. ``max_length``: a queue with this many
    messages refuses new ones; 0 = no limit.
    """

    key: str
    kind: Literal["stream", "list"]
    id: str
    body: bytes
    max_length: int = 0


class MessageQueues(Protocol):
    """Queues that other programs read.

    - ``reach`` waits briefly for a server that is unavailable, and returns its problem, or "".
      After it, ``put`` doesn't have to connect first.
    - ``put`` stores the messages in order. For each, it returns "" or the reason why it wasn't
      stored; if one is refused (its key has another type), the others are still stored.
    - It never raises an error for an unavailable server. If the server's reply was lost, the
      message may have been stored, and the reason says so: the sender repeats it with the same
      ``id``.
    - If the caller is cancelled, each message is stored completely or not at all.
    """

    @property
    def problem(self) -> str:
        """The server's problem and what to do about it, without secrets; "" = no problem."""
        ...

    async def reach(self) -> str:
        """Wait until messages can be stored."""
        ...

    async def put(self, messages: Sequence[Message]) -> Sequence[str]:
        """Store messages."""
        ...

    async def close(self) -> None:
        """Close connections; a later ``put`` opens them again. May be called twice."""
        ...
