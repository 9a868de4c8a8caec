"""What it means if several servers of one database accept writes. Pure."""

from collections.abc import Sequence

from everbell.domain.errors import StoreUnavailable
from everbell.domain.record import Record


class WritableServer(Record, frozen=True, kw_only=True):
    """A database server that accepts writes.

    Each promotion raises ``timeline``. Only the timelines of one ``system``, a primary and its
    copies, compare. Both are 0 if the server doesn't report them.
    """

    address: str
    system: int
    timeline: int
    has_live_node: bool

    @property
    def text(self) -> str:
        """The server as part of a message."""
        timeline = self.timeline or "unknown"
        nodes = "with a live node" if self.has_live_node else "no live node"
        return f"{self.address} (timeline {timeline}, {nodes})"

    def is_older_than(self, other: WritableServer) -> bool:
        """Return whether ``other`` is a copy that was promoted later."""
        return self.system == other.system and self.timeline < other.timeline


def describe(servers: Sequence[WritableServer]) -> str:
    """Return a sentence that names two or more servers."""
    names = " and ".join(server.text for server in servers)
    return f"{names} accept writes"


def refuse_old_primary_in_use(servers: Sequence[WritableServer]) -> None:
    """Raise StoreUnavailable if a live node wouldn't see changes on the highest timeline."""
    for server in servers:
        is_old = any(server.is_older_than(other) for other in servers)
        if is_old and server.has_live_node:
            message = f"the database has two primaries: {describe(servers)}"
            hint = (
                f"stop PostgreSQL at {server.address} to finish the failover;"
                " if the promotion was a mistake, stop the promoted server instead"
            )
            raise StoreUnavailable(message, hint=hint)
