"""Small files that prove that a process lives, because it holds a lock on them."""

import contextlib
import fcntl
import os
from collections.abc import Iterable, Iterator
from io import FileIO
from pathlib import Path

MAX_BYTES = 16384

_held: set[FileIO] = set()


@contextlib.contextmanager
def holding(path: Path, content: bytes) -> Iterator[None]:
    """Create and lock a file, and delete it at the end. Raises OSError if it can't be created."""
    # Locked before it gets its name, so that no other node deletes it.
    draft = path.with_name(f"{path.name}.new")
    draft.unlink(missing_ok=True)
    with draft.open("xb", buffering=0) as file:
        _held.add(file)
        try:
            fcntl.flock(file, fcntl.LOCK_EX)
            file.write(content)
            draft.replace(path)
            yield
        finally:
            _held.discard(file)
            if not file.closed:  # a forked child leaves the file to its parent
                with contextlib.suppress(OSError):
                    draft.unlink(missing_ok=True)
                    path.unlink()


def read_if_locked(path: Path) -> bytes | None:
    """Return the content of a file; None = no process holds it, or it can't be read."""
    try:
        return _read_if_locked(path)
    except OSError:
        return None


def remove_unlocked(paths: Iterable[Path]) -> None:
    """Delete the files of killed processes, where this user may."""
    for path in paths:
        with contextlib.suppress(OSError):
            if _read_if_locked(path) is None:
                path.unlink()


def _read_if_locked(path: Path) -> bytes | None:
    with os.fdopen(os.open(path, os.O_NONBLOCK), "rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return file.read(MAX_BYTES)
    return None


def _close_in_child() -> None:
    """Close the inherited files: they would stay locked after the parent's end."""
    while _held:
        _held.pop().close()


os.register_at_fork(after_in_child=_close_in_child)
