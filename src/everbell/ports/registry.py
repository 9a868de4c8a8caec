"""The list of live processes, for users and programs that read the queue server."""

from collections.abc import Sequence
from typing import Protocol

from everbell.domain.record import Record


class ProcessInfo(Record, frozen=True):
    """A process as shown to users. ``cpu`` is in percent of the machine, ``rss`` in bytes."""

    name: str
    id: str = ""
    host: str = ""
    pid: int = 0
    port: int = 0
    roles: str = ""
    version: str = ""
    state: str = "up"
    rss: int = 0
    cpu: float = 0.0
    running: int = 0
    queued: int = 0
    heartbeat_us: int = 0


class Registry(Protocol):
    """Live processes by name, for display only.

    - ``refresh`` shows a member for ``lease_s`` from now. It returns at once, and raises no error
      if the server is unavailable.
    - A member that isn't refreshed in time disappears from ``members``. The next refresh of another
      member deletes its data.
    - ``leave`` removes a member at once. It ignores unknown members, and an unavailable server.
    - ``members`` is sorted by name. Raises StoreUnavailable.
    """

    async def refresh(self, member: ProcessInfo, lease_s: float) -> None:
        """Show the member with current values."""
        ...

    async def leave(self, name: str) -> None:
        """Remove the member."""
        ...

    async def members(self) -> Sequence[ProcessInfo]:
        """Return the live members."""
        ...

    async def close(self) -> None:
        """Close connections. May be called twice."""
        ...
