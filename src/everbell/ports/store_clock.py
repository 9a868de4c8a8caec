"""The clock of a database server."""

from typing import NamedTuple, Protocol, runtime_checkable


class StoreTime(NamedTuple):
    """The time by a server's clock."""

    now_us: int
    is_elsewhere: bool
    """Whether the server seems to be on another machine. Only then does a node use its clock."""


@runtime_checkable
class HasClock(Protocol):
    """A store whose server has a clock of its own."""

    async def read_clock(self) -> StoreTime:
        """Return the time by the server's clock. Raises StoreError."""
        ...
