"""A temporary directory beside a backup, for its unfinished copy.

If a backup is killed, the next backup to the same place removes the directory that it has left.
"""

import contextlib
import fcntl
import os
import re
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

lazy import psutil

from everbell.stores.sqlite.connection import APPLICATION_ID

_PREFIX = ".everbell-backup-"
_OF_1_0 = re.compile(r"\..+\.(\d{1,9})\.tmp")
"""The unfinished copies of earlier releases, with the id of their process."""


@contextlib.contextmanager
def scratch_directory(parent: Path) -> Iterator[Path]:
    """Yield a private directory in ``parent``, and remove it afterwards. Raises OSError.

    It is locked while it is in use. Those that a killed backup has left are removed first.
    """
    _remove_abandoned(parent)
    try:
        path = Path(tempfile.mkdtemp(prefix=".everbell-", dir=parent))
    except PermissionError as error:  # the user doesn't know the temporary name
        raise PermissionError(error.errno, error.strerror, str(parent)) from None
    try:
        with (path / "lock").open("wb") as lock:
            # If the file system has no locks, other backups can't lock the directory either, and so
            # they leave it alone.
            with contextlib.suppress(OSError):
                fcntl.flock(lock, fcntl.LOCK_EX)
            # Only a locked directory gets the name that other backups look for.
            path = path.rename(path.with_name(_PREFIX + path.name.removeprefix(".everbell-")))
            yield path
    finally:
        shutil.rmtree(path, ignore_errors=True)


def _remove_abandoned(parent: Path) -> None:
    with contextlib.suppress(OSError):  # a directory can be writable without being readable
        for path in parent.iterdir():
            with contextlib.suppress(OSError):
                if path.name.startswith(_PREFIX) and _is_own(path):
                    with (path / "lock").open("r+b") as lock:
                        # This raises if a running backup has the lock, which skips its directory.
                        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                        shutil.rmtree(path)
                elif _is_abandoned_copy(path):
                    for suffix in ("-journal", ""):
                        path.with_name(path.name + suffix).unlink(missing_ok=True)


def _is_own(path: Path) -> bool:
    return path.lstat().st_uid == os.geteuid() and not path.is_symlink()


def _is_abandoned_copy(path: Path) -> bool:
    """Return whether a file is an Everbell database with a temporary name of an ended process."""
    if not (name_match := _OF_1_0.fullmatch(path.name)):
        return False

    if psutil.pid_exists(int(name_match[1])) or not (_is_own(path) and path.is_file()):
        return False
    with path.open("rb") as file:
        header = file.read(72)
    # SQLite writes the first page of a copy last, so the journal is the only sign until then.
    is_unfinished = path.with_name(f"{path.name}-journal").exists() and not header.strip(b"\0")
    return is_unfinished or int.from_bytes(header[68:]) == APPLICATION_ID
