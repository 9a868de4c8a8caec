"""A pooler, such as PgBouncer, in front of a database server."""

from typing import Protocol, runtime_checkable


@runtime_checkable
class MayBePooled(Protocol):
    """A store whose connections can go through a pooler."""

    @property
    def is_pooled(self) -> bool:
        """Whether they do. Each statement may then wait in the pooler's queue."""
        ...
