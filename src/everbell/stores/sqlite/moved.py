"""The record of a move, after which a database is refused, and errors name the new one."""

import contextlib

import apsw

from everbell.domain import meta_keys
from everbell.domain.database.migration import Move, decode_move, encode_move, refuse_if_moved
from everbell.domain.errors import ConfigError

MOVED = 1_000_000
"""Added to the schema version, so that older versions of Everbell refuse the file too."""
READ_MOVE = f"SELECT value FROM meta WHERE key = '{meta_keys.MIGRATION}'"
WRITE_MOVE = f"REPLACE INTO meta (key, value) VALUES ('{meta_keys.MIGRATION}', ?)"


def schema_of(version: int) -> int:
    """Return the schema version of a database, migrated or not."""
    return version % MOVED


def is_moved(db: apsw.Connection) -> bool:
    """Return whether the database was migrated."""
    return int(db.pragma("user_version")) >= MOVED


def stored(db: apsw.Connection) -> Move | None:
    """Return the stored move record, in any state."""
    with contextlib.suppress(apsw.SQLError):  # no such table: the file is new
        return decode_move(db.execute(READ_MOVE).get)
    return None


def store(db: apsw.Connection, move: Move) -> None:
    """Store the move record; the caller commits."""
    db.execute(WRITE_MOVE, (encode_move(move),))
    if move.state == "moved" and not is_moved(db):
        db.execute(f"PRAGMA user_version = {MOVED + db.pragma('user_version')}")


def refuse(db: apsw.Connection, path: str) -> None:
    """Raise ConfigError if the database was migrated, or a migration into it is not finished."""
    refuse_if_moved(stored(db), path)
    if is_moved(db):
        raise ConfigError(f"{path} was moved to another database", hint="use that one")
