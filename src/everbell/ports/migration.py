"""Both ends of ``everbell migrate``, which moves all data from one store to another.

Every source provides its content as a *snapshot*, a SQLite file, from which every target is filled.
The steps have this order, so that nodes can never run on both stores, even if a step is killed:

    source.begin     returns the snapshot; the source can still be used
    target.fill      copies the snapshot, and compares the copy with it
    target.commit    nodes still refuse to start on the target
    source.leave     nodes refuse to start on the source
    target.done      nodes may start on the target

Each step receives a ``Move``: the migration's id, both addresses, and how far it has come.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Protocol

from everbell.domain.database.migration import Digest, Move, Row, Shape
from everbell.domain.record import Record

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
    """The state of the target before a migration."""

    schema: int
    """The version of its tables; 0 = it has none yet."""
    newest: int
    """The version of the tables that this release would create."""
    rows: dict[str, int]
    """The number of rows in each table whose data would conflict."""
    move: Move | None
    """The record of an earlier migration; None = there is none."""
    nodes: tuple[str, ...] = ()
    """The nodes with a valid lease."""


class Source(Record, frozen=True):
    """The content of a store to migrate."""

    where: str
    """Its address, for messages."""
    schema: int
    """The version of its tables."""
    newest: int
    """The version of the tables that this release would create."""
    rows: dict[str, int]
    """The number of rows in each table."""
    active: int
    """How many runs are active. If there are no ``nodes``, they belong to nodes that were
    killed."""
    queued: int
    nodes: tuple[str, ...]
    """The nodes with a valid lease."""
    users: tuple[int, ...] | None
    """The processes that have the file open; None on a server."""
    secret_check: str
    """A digest that shows which secret key the database belongs to."""
    move: Move | None
    """The record of an earlier migration; None = there is none."""


class Snapshot(Protocol):
    """The content of a source, in a SQLite file that no other process uses.

    It is read in *parts*, each of which has the rows for one table of PostgreSQL. For example, the
    part ``ended_runs`` is the ended rows of SQLite's ``runs``. A ``Shape`` is a part, with the
    columns to read and their types.
    """

    def columns(self) -> Mapping[str, Sequence[str]]:
        """Return the columns of every table."""
        ...

    def count(self, shape: Shape) -> int:
        """Return how many rows a part has."""
        ...

    def rows(self, shape: Shape) -> Iterator[list[Row]]:
        """Yield all rows of a part, in batches that fit into memory."""
        ...

    def days(self, until_us: int) -> list[int]:
        """Return the newest days (since the epoch) up to a time that have runs, oldest first.

        PostgreSQL creates a partition for each of them.
        """
        ...

    def numbers(self) -> Sequences:
        """Return the last used ids and fencing token."""
        ...

    def shapes(self) -> list[Shape]:
        """Return all parts with SQLite's own columns, instead of those of PostgreSQL."""
        ...

    def digests(self) -> dict[str, Digest]:
        """Return the digest of every table, to compare it with another SQLite file."""
        ...

    def save(self, path: Path) -> None:
        """Write a copy to a new file that only its owner can read."""
        ...

    def put(self, table: str, rows: Sequence[Row]) -> None:
        """Insert rows with all columns. A source that isn't SQLite fills its snapshot this way."""
        ...

    def carry(self, numbers: Sequences) -> None:
        """Take over the last ids and fencing token of the source that fills this snapshot."""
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
