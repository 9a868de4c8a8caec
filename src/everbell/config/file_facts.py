"""Reads what an SQLite file of any release contains, to choose a database. It changes nothing."""

from contextlib import closing
from pathlib import Path
from typing import NamedTuple

lazy import apsw

from everbell.domain import meta_keys
lazy from everbell.domain.database.migration import decode_move

_SIGNS_OF_USE = ("jobs", "nodes", "secrets", "holds", "limits", "projects WHERE name <> 'default'")


class FileFacts(NamedTuple):
    """What decides whether an SQLite file still matters."""

    database_id: str
    has_jobs: bool
    is_moved: bool
    """Whether `everbell migrate` has moved its data to another database."""
    is_unused: bool
    """Whether it has at most API keys, and no node has ever started on it."""


def read_file_facts(path: Path) -> FileFacts | None:
    """Return the facts of a file; None = it is missing, or can't be read."""
    try:
        path = path.resolve()
        # Without a log, an ordinary reader would create one, which looks like a running node.
        mode = "mode=ro" if Path(f"{path}-wal").exists() else "immutable=1"
        flags = apsw.SQLITE_OPEN_READONLY | apsw.SQLITE_OPEN_URI
        with closing(apsw.Connection(f"{path.as_uri()}?{mode}", flags)) as db:

            def has_rows(source: str) -> bool:
                exists = db.table_exists("main", source.partition(" ")[0])
                query = f"SELECT 1 FROM {source} LIMIT 1"  # noqa: S608 - our own names
                return exists and bool(db.execute(query).get)

            def read_meta(key: meta_keys.MetaKey) -> str:
                return db.execute("SELECT value FROM meta WHERE key = ?", (key,)).get or ""

            move = decode_move(read_meta(meta_keys.MIGRATION) or None)
            return FileFacts(
                database_id=read_meta(meta_keys.DATABASE_ID),
                has_jobs=has_rows("jobs"),
                is_moved=move is not None and move.state == "moved",
                is_unused=move is None and not any(map(has_rows, _SIGNS_OF_USE)),
            )
    except apsw.Error, OSError:
        return None


def is_unused(path: Path) -> bool:
    """Return whether a file exists, but has at most API keys."""
    facts = read_file_facts(path)
    return facts is not None and facts.is_unused
