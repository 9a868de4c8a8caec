"""Changes files and directories so that they survive a power cut. All functions raise OSError.

Linux may keep a change in memory for about 30 seconds. If a crontab is switched off in that time,
a power cut could leave the machine with neither that crontab nor the service that replaces it.
"""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import IO


def sync_directory(directory: Path) -> None:
    """Wait until the names in a directory are on the disk."""
    handle = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)


def create_directory(directory: Path, mode: int = 0o777) -> None:
    """Create a directory and its parents, unless they exist. The parents don't get ``mode``."""
    if directory.is_dir():
        return
    create_directory(directory.parent)
    directory.mkdir(mode=mode, exist_ok=True)
    sync_directory(directory.parent)


@contextlib.contextmanager
def writing(path: Path, data: bytes, *, replace: bool = True) -> Iterator[IO[bytes]]:
    """Write a file atomically, with mode 0600.

    The block gets the written file under a temporary name, and can change its owner or mode.
    Raises FileExistsError if ``path`` exists and ``replace`` is not set.
    """
    # Cron and systemd ignore names that begin with a dot. A draft of `.everbell` begins with that
    # name, so that the line which keeps secrets out of Git covers it too.
    prefix = f".{path.name.lstrip('.')}."
    with NamedTemporaryFile(dir=path.parent, prefix=prefix, suffix=".tmp", delete=False) as draft:
        temporary = Path(draft.name)
        try:
            draft.write(data)
            draft.flush()
            yield draft
            os.fsync(draft.fileno())
            if replace:
                temporary.replace(path)
            else:
                os.link(temporary, path)  # unlike rename, fails if the name is taken
        finally:
            temporary.unlink(missing_ok=True)
    sync_directory(path.parent)


def write_public(path: Path, text: str) -> None:
    """Atomically write a file that every user can read. A missing directory is created."""
    create_directory(path.parent)
    with writing(path, text.encode()) as draft:
        os.fchmod(draft.fileno(), 0o644)
