"""Translates SQLite's errors into ours, with a hint for each."""

import contextlib
import os
from pathlib import Path
from types import TracebackType

import apsw

from everbell.domain.errors import (
    DiskFull,
    StoreCorrupt,
    StoreError,
    StoreUnavailable,
    StoreUnknownOutcome,
    UnstorableValue,
)
from everbell.domain.messages import Do, Message, Text

_UNAVAILABLE: tuple[tuple[type[apsw.Error], str, Text], ...] = (
    (
        apsw.BusyError,
        "the database is locked by another process",
        (
            "a long transaction of another program holds it, or a suspended process of Everbell;"
            " end or resume that process, or raise busy_timeout"
        ),
    ),
    (
        apsw.LockedError,
        "a table of the database is locked",
        "end the program that holds it, then try again",
    ),
    (
        apsw.FullError,
        "the disk that holds the database is full",
        "free space on that disk; nothing that was acknowledged is lost",
    ),
    (
        apsw.CantOpenError,
        "the database can't be opened",
        "check that its directory exists and may be written to by this user",
    ),
    (
        apsw.ReadOnlyError,
        "the database is read-only",
        "check the owner and the mode of the file, its -wal and -shm files, and its directory",
    ),
    (
        apsw.PermissionsError,
        "access to the database is denied",
        "check the owner and the mode of the file and of its directory",
    ),
    (
        apsw.IOError,
        "the disk that holds the database failed to read or write",
        Message(
            t"check the free space on that disk, and the system log; then run `{Do('doctor')}`"
        ),
    ),
    (apsw.NoMemError, "SQLite is out of memory", "free memory, then try again"),
    (apsw.InterruptError, "the database call was interrupted", "try again"),
    (
        apsw.ConnectionClosedError,
        "the database is closed",
        "the node is stopping; start it again",
    ),
)

_CONTENT_MESSAGES = (
    "string or blob too big",
    "cannot store REAL value in INTEGER column",  # JSON makes a REAL of a number beyond 64 bits
)

MOVED = "the database was moved"
"""The error of the triggers with which `everbell migrate` locks a cluster."""
RESTORE = Message(
    t"restore the newest backup with `{Do('restore FILE')}`; to start without jobs, stop all nodes,"
    t" move the file away, and run `{Do('init --new')}`"
)


class translated:  # noqa: N801  (reads as a statement: `with translated(path):`)
    """Translates errors of SQLite that are raised in its block.

    ``committing`` True: after an input/output error, it is unknown whether the change was stored.
    """

    __slots__ = ("committing", "path")

    def __init__(self, path: str) -> None:
        self.path = path
        self.committing = False

    def __enter__(self) -> translated:
        """Do nothing."""
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Raise the translated error."""
        if error is None:
            return
        if isinstance(error, apsw.Error) and _is_about_content(error):
            message = f"a value can't be stored: {error}"
            raise UnstorableValue(message, hint="use shorter texts and smaller numbers") from error
        if isinstance(error, apsw.Error):
            raise translate(error, self.path, committing=self.committing) from error
        if isinstance(error, OverflowError):
            message = "a number is larger than 64 bits"
            raise UnstorableValue(message, hint="use whole numbers below 2**63") from error
        if isinstance(error, UnicodeEncodeError):
            message = (
                "a string contains a character that is not valid UTF-8 (half a surrogate pair)"
            )
            raise UnstorableValue(message, hint="send valid UTF-8 text") from error


def _is_about_content(error: apsw.Error) -> bool:
    """Return whether a value was refused. rqlite only passes on the message of SQLite's error."""
    return any(message in str(error) for message in _CONTENT_MESSAGES)


def _other_owner(path: str) -> str:
    """Return a hint if the database belongs to another user, who keeps this one out; or ""."""
    file = Path(path)
    with contextlib.suppress(OSError, KeyError):
        if not os.access(file, os.R_OK | os.W_OK) and file.stat().st_uid != os.geteuid():
            return f"it belongs to {file.owner()}: run this as that user, or change it with chown"
    return ""


def translate(error: apsw.Error, path: str, *, committing: bool = False) -> StoreError:
    """Return our error for ``error``."""
    if isinstance(error, apsw.CorruptError | apsw.NotADBError):
        return StoreCorrupt(f"{path} is damaged or not a SQLite database ({error})", hint=RESTORE)
    if committing and isinstance(error, apsw.IOError):
        return StoreUnknownOutcome(
            f"the disk failed while {path} was being written ({error})",
            hint="read again before trying again",
        )
    if MOVED in str(error):
        return StoreUnavailable(f"{MOVED}: {path}", hint="restart this node with the new database")
    for kind, message, hint in _UNAVAILABLE:
        if isinstance(error, kind):
            ours = DiskFull if kind is apsw.FullError else StoreUnavailable
            return ours(f"{message}: {path} ({error})", hint=_other_owner(path) or hint)
    return StoreCorrupt(
        f"{path} does not have the schema that this version expects ({error})",
        hint="was the file changed by hand? " + RESTORE,
    )
