"""Both ends of a migration between stores; see domain.migration for the order of its states.

Every source provides its content as a SQLite file, from which every target is filled.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Protocol

from everbell.domain.database.migration import Digest, Move, Row, Shape
from everbell.domain.job import Record

Progress = Callable[[str, int, int], None]
"""Called with a table, the number of rows copied so far, and the number of all rows."""


class Copied(Record, frozen=True):
    """The digest of each table, which is the same in both databases.

    ``replaced``: number of texts in which characters were replaced that the target can't store.
    """

    tables: dict[str, Digest]
    replaced: int = 0


class Sequences(Record, frozen=True):
    """The last fencing token, and the last id of each table, which must not be used again."""

    token: int
    ids: dict[str, int]


class TargetState(Record, frozen=True):
    """The state of the target before a migration. ``schema`` 0 = it has no tables yet.

    ``rows``: tables with data that would conflict. ``move``: the record of an earlier
    migration. ``nodes`` have a valid lease.
    """

    schema: int
    newest: int
    rows: dict[str, int]
    move: Move | None
    nodes: tuple[str, ...] = ()


class Source(Record, frozen=True):
    """The content of a store to migrate. ``rows`` by table.

    ``nodes`` have a valid lease; ``users`` are processes that have the file open, None on a
    server. If there are no nodes, active runs belong to nodes that were killed.
    """

    where: str
    schema: int
    newest: int
    rows: dict[str, int]
    active: int
    queued: int
    nodes: tuple[str, ...]
    users: tuple[int, ...] | None
    secret_check: str
    move: Move | None


class Snapshot(Protocol):
    """The content of a source, in a SQLite file that no other process uses."""

    def columns(self) -> Mapping[str, Sequence[str]]:
        """Return the columns of every table."""
        ...

    def count(self, shape: Shape) -> int:
        """Return how many rows there are."""
        ...

    def rows(self, shape: Shape) -> Iterator[list[Row]]:
        """Yield all rows in parts that fit into memory."""
        ...

    def days(self, until_us: int) -> list[int]:
        """Return the newest days (since the epoch) that have runs, in order."""
        ...

    def numbers(self) -> Sequences:
        """Return the last used ids and fencing token."""
        ...

    def shapes(self) -> list[Shape]:
        """Return the parts with the columns that they have in SQLite."""
        ...

    def digests(self) -> dict[str, Digest]:
        """Return the digest of every table, to compare it with another SQLite file."""
        ...

    def save(self, path: Path) -> None:
        """Write a copy to a new file that only its owner can read."""
        ...

    def put(self, table: str, rows: Sequence[Row]) -> None:
        """Store rows with all columns; for sources that fill an empty snapshot."""
        ...

    def carry(self, numbers: Sequences) -> None:
        """Continue ids and fencing tokens after those of such a source."""
        ...

    def close(self) -> None:
        """Close the file."""
        ...


class MigrationSource(Protocol):
    """A store to move. Nodes can use it again after every step except ``leave``."""

    where: str

    async def inspect(self, now_us: int) -> Source:
        """Return the content, even while nodes use it; changes nothing."""
        ...

    async def begin(self, move: Move) -> Snapshot:
        """Update an older schema, record that a migration begins, and return the content.

        Raises ConflictError if the store is in use, ConfigError if it was moved meanwhile.
        """
        ...

    async def leave(self, move: Move) -> None:
        """Mark the store as moved, in one step that fails if it has changed since ``begin``.

        Programs that open it get an error with the new address; running ones can't write.
        """
        ...

    async def close(self) -> None:
        """Close the store and its snapshot."""
        ...


class MigrationTarget(Protocol):
    """A store that nodes can't use before ``done``."""

    where: str
    how_to_replace: str
    """The hint if it has data. Following it destroys nothing."""
    how_to_empty: str
    """The hint if it has data, but neither jobs nor runs."""

    async def state(self, now_us: int) -> TargetState:
        """Return the state of the target without changing it."""
        ...

    async def fill(self, move: Move, snapshot: Snapshot, progress: Progress) -> Copied:
        """Make a copy, which replaces that of an earlier attempt at the same migration.

        Raises ConflictError if the target has other data, StoreCorrupt if the copy is different.
        """
        ...

    async def commit(self, move: Move) -> None:
        """Commit the copy. Nodes refuse to start on it until ``done``."""
        ...

    async def done(self, move: Move) -> None:
        """Allow nodes to start on it."""
        ...

    async def close(self) -> None:
        """Close the target; uncommitted data is lost."""
        ...
