"""Finding out whether several servers of one database accept writes."""

from collections.abc import Sequence
from typing import Protocol, runtime_checkable

from everbell.domain.cluster.primaries import WritableServer


class Primaries(Protocol):
    """The servers that accept writes, among several hosts."""

    writable: Sequence[WritableServer]
    """The result of the last probe; empty if there was none."""

    async def probe(self) -> None:
        """Ask all hosts, and leave out those that fail. The store keeps its own host."""
        ...


@runtime_checkable
class HasPrimaries(Protocol):
    """A store whose URL can list several hosts."""

    primaries: Primaries | None
    """None = the URL has only one host."""
