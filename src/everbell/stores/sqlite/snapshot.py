"""Reads and fills the SQLite file through which ``everbell migrate`` moves all data.

Every source provides its data as such a *snapshot*, and every target is filled from one. A SQLite
source is its own snapshot. A PostgreSQL source fills an empty one, with ``put`` and ``carry``.

The data is read in the layout of PostgreSQL. A ``Part`` is one of its tables, and says where SQLite
has those rows. For example, the part ``ended_runs`` has the ``source`` table ``runs``, and a
``where`` that selects the ended ones. A ``Shape`` is a part with its columns and their types.
"""

from collections.abc import Iterator, Sequence
from contextlib import closing
from functools import reduce
from pathlib import Path
from typing import Any

import apsw

from everbell.domain.database.migration import COUNTED, PARTS, Digest, Part, Row, Shape, digester
from everbell.domain.times import DAY_US
from everbell.ports.migration import Sequences
from everbell.stores.expiry import RUN_TABLES
from everbell.stores.sqlite.connection import connect, migrate
from everbell.stores.sqlite.errors import translated

ROWS = 5000
BYTES = 4_000_000
"""``rows`` ends a batch at this many bytes, or at ``ROWS`` rows."""
DAYS = 400
"""How many of the newest days get their own partitions on PostgreSQL. Each needs locks there."""
TABLES = "SELECT name FROM sqlite_schema WHERE type = 'table'"
_LAST = "SELECT name, seq FROM sqlite_sequence"
# Shapes use PostgreSQL's names for types. Here, it only matters whether a column has bytes.
_COLUMNS = "SELECT name, iif(type = 'BLOB', 'bytea', 'text') FROM pragma_table_info(?)"
# Only the rows of these parts are measured against `BYTES`.
_LARGE_ROW_TABLES = frozenset(
    {
        "definitions",
        "job_versions",
        "earlier_actions",
        "runs",
        "ended_runs",
        "output",
        "remembered",
        "request_answers",
        "audit",
    }
)


class SqliteSnapshot:
    """Implements ``everbell.ports.migration.Snapshot``."""

    def __init__(self, db: apsw.Connection, path: str) -> None:
        self._db = db
        self._path = path

    @classmethod
    def open(cls, path: Path) -> SqliteSnapshot:
        """Open a temporary file; a missing one is created with empty tables. Raises StoreError."""
        with translated(str(path)):
            db = connect(str(path))
            db.execute("PRAGMA synchronous = OFF; PRAGMA foreign_keys = ON")
            if not db.pragma("user_version"):
                migrate(db)
                # Creating the tables has added rows, which would conflict with the source's.
                db.execute("DELETE FROM meta")
        return cls(db, str(path))

    def columns(self) -> dict[str, list[str]]:
        """Return the column names of every table."""
        with translated(self._path):
            tables = self._db.execute(TABLES).fetchall()
            return {str(table): self._column_names(str(table)) for (table,) in tables}

    def _column_names(self, table: str) -> list[str]:
        name_rows = self._db.execute("SELECT name FROM pragma_table_info(?)", (table,))
        return [str(name) for (name,) in name_rows]

    def count(self, shape: Shape) -> int:
        """Return how many rows a part has."""
        with translated(self._path):
            return int(self._db.execute(f"SELECT count(*) FROM {_rows_of(shape.part)}").get)

    def rows(self, shape: Shape) -> Iterator[list[Row]]:
        """Yield all rows of a part, in batches that fit into memory."""
        part = shape.part
        # `renamed` has an expression for each column that can't simply be read by its name.
        named = ", ".join(
            part.renamed[name].expression if name in part.renamed else f'"{name}"'
            for name in shape.columns
        )
        query = f"SELECT {named} FROM {_rows_of(part)} ORDER BY {part.order}"

        batch: list[Row] = []
        size = 0
        heavy = part.name in _LARGE_ROW_TABLES
        with translated(self._path):
            for row in self._db.execute(query):
                batch.append(row)
                if heavy:
                    size += sum(len(value) for value in row if isinstance(value, str | bytes))
                if len(batch) >= ROWS or size >= BYTES:
                    yield batch
                    batch = []
                    size = 0
        if batch:
            yield batch

    def days(self, until_us: int) -> list[int]:
        """Return the newest days that have runs, as days since the epoch, oldest first."""
        with translated(self._path):
            day_rows = self._db.execute(
                f"SELECT DISTINCT slot_us / {DAY_US} FROM runs WHERE slot_us BETWEEN ? AND ?"
                " ORDER BY 1 DESC LIMIT ?",
                (0, until_us, DAYS),
            ).fetchall()
            days: list[Any] = [day for (day,) in day_rows]
            return sorted(days)

    def numbers(self) -> Sequences:
        """Return the counters that the target must continue, so that it uses no number twice.

        These are the last fencing token, which numbers the claims, and the last id of each table in
        ``COUNTED``.
        """
        with translated(self._path):
            token = self._db.execute("SELECT token FROM fence").get
            last = {name: seq for name, seq in self._db.execute(_LAST)}  # noqa: C416  (typed)
            ids = {name: int(last.get(name) or 0) for name in COUNTED}
            return Sequences(token=int(token or 0), ids=ids)

    def shapes(self) -> list[Shape]:
        """Return all parts, with the columns that they have in SQLite."""
        table_shapes: list[Shape] = []
        for part in PARTS:
            with translated(self._path):
                columns = self._db.execute(_COLUMNS, (part.table,)).fetchall()
            names = tuple(str(name) for name, _ in columns)
            table_shapes.append(Shape(part, names, tuple(str(kind) for _, kind in columns)))
        return table_shapes

    def digests(self) -> dict[str, Digest]:
        """Return the row count and checksum of each part, to compare this file with a copy."""
        return {
            shape.part.name: reduce(digester(shape), self.rows(shape), Digest())
            for shape in self.shapes()
        }

    def save(self, path: Path) -> None:
        """Write a copy to a new file that only its owner can read."""
        path.touch(mode=0o600, exist_ok=False)
        with translated(str(path)):
            self._db.execute("VACUUM INTO ?", (str(path),))

    def put(self, table: str, rows: Sequence[Row]) -> None:
        """Insert rows from the source. Each has all columns of the table, in SQLite's order."""
        placeholders = ", ".join("?" * len(rows[0]))
        with translated(self._path), self._db:
            names = ", ".join(f'"{name}"' for name, _ in self._db.execute(_COLUMNS, (table,)))
            insert = f"INSERT INTO {table} ({names}) VALUES ({placeholders})"
            self._db.executemany(insert, map(tuple, rows))

    def carry(self, numbers: Sequences) -> None:
        """Take over the source's counters, which ``numbers`` then returns."""
        with translated(self._path), self._db:
            self._db.execute("UPDATE fence SET token = ?", (numbers.token,))
            self._db.execute("DELETE FROM sqlite_sequence")
            insert = "INSERT INTO sqlite_sequence (name, seq) VALUES (?, ?)"
            self._db.executemany(insert, numbers.ids.items())

    def close(self) -> None:
        """Close the file."""
        self._db.close()


def _rows_of(part: Part) -> str:
    """Return what follows FROM to read a part, without the remaining history of deleted jobs."""
    source = f"{part.source} WHERE {part.where}"
    if part.table in RUN_TABLES:
        return f"{source} AND job_id NOT IN (SELECT job_id FROM job_cleanups)"
    return source


def digests_of(path: Path) -> dict[str, Digest]:
    """Return the digest of every table of a temporary file. Raises StoreError."""
    with closing(SqliteSnapshot.open(path)) as snapshot:
        return snapshot.digests()
