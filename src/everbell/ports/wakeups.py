"""Notifications between nodes. They save time, but nothing depends on them."""

from collections.abc import Callable, Hashable
from typing import Protocol, runtime_checkable


class WakeUps(Protocol):
    """Notifications between the nodes of a cluster.

    - ``notify`` never fails and never waits for a server. A lost notification only costs time.
    - ``listen`` calls ``on_notify``, on the event loop, for notifications of other nodes. They may
      be lost, repeated or merged; after a lost connection, ``on_notify`` is called once.
    - Nothing is called after ``close``.
    """

    async def notify(self) -> None:
        """Notify other nodes: there may be work or a change."""
        ...

    def listen(self, on_notify: Callable[[], None]) -> None:
        """Call ``on_notify`` for every notification of another node."""
        ...

    async def close(self) -> None:
        """Stop listening and close connections. May be called twice."""
        ...


class Writes(Protocol):
    """Reports writes to a database by any process, except the heartbeats of this one."""

    async def version(self) -> Hashable:
        """Return a value that each such write changes. Raises StoreError."""
        ...

    async def wait(self, version: Hashable) -> None:
        """Return when the version has changed, or can't be watched. Raises StoreError."""
        ...


@runtime_checkable
class ReportsWrites(Protocol):
    """A store that may be able to report writes."""

    def watch_writes(self) -> Writes | None:
        """Return the reports, which end with the store; None = this system has none."""
        ...


@runtime_checkable
class HasWakeups(Protocol):
    """A store that can notify other nodes itself."""

    def wakeups(self) -> WakeUps:
        """Return the notifications of this store."""
        ...
