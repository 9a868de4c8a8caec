"""A temporary directory beside a backup, for its unfinished copy.

If a backup is killed, the next backup to the same place removes the directory that it has left.
"""

import contextlib
import fcntl
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

_PREFIX = ".everbell-backup-"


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


def _is_own(path: Path) -> bool:
    return path.lstat().st_uid == os.geteuid() and not path.is_symlink()
