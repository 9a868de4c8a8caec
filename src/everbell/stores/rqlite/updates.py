"""Builds the statements with which a batch (``batches``) changes the rows of its items.

``UPDATE ... FROM items`` leaves the order of the join to SQLite. With statistics from a moment when
the table or the queue was short, SQLite scans it, and reads all items again for each row. So these
statements select the rows with a CROSS JOIN, which always starts from the items, and insert them
again. Each row conflicts with itself, and the ON CONFLICT clause changes it.
"""

from typing import NamedTuple


class Table(NamedTuple):
    """A table whose rows a batch changes."""

    name: str
    key: tuple[str, ...]
    required: tuple[str, ...]
    """The other columns that an INSERT must give: they are NOT NULL, and have no default."""
    index_clause: str
    """Keeps SQLite from scanning another index instead of searching the primary key."""


RUNS = Table(
    name="runs",
    key=("slot_us", "job_id", "trigger_id"),
    required=("project_id", "version", "state", "cause", "due_us"),
    index_clause="INDEXED BY sqlite_autoindex_runs_1",
)
JOBS = Table(
    name="jobs",
    key=("id",),
    required=(
        "uuid",
        "project_id",
        "name",
        "folded_name",
        "version",
        "enabled",
        "created_us",
        "updated_us",
    ),
    index_clause="NOT INDEXED",
)


def update(table: Table, *, items: str, where: str, changes: dict[str, str]) -> str:
    """Return a statement that changes the rows of a table that belong to items.

    ``items`` is a subquery with its alias. The condition ``where`` must give the whole key of a
    row. ``changes`` has an expression for the new value of each column.
    """
    unchanged = {column: f"{table.name}.{column}" for column in (*table.key, *table.required)}
    values = unchanged | changes
    assignments = ", ".join(f"{column} = excluded.{column}" for column in changes)
    return f"""
        INSERT INTO {table.name} ({", ".join(values)})
        SELECT {", ".join(values.values())}
        FROM {items} CROSS JOIN {table.name} {table.index_clause}
        WHERE {where}
        ON CONFLICT ({", ".join(table.key)}) DO UPDATE SET {assignments}
    """
