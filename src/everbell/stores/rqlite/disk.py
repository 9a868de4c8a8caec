"""Keeps rqlite from losing changes on a full disk, or after a failed snapshot.

If rqlite can add a change to its Raft log but not to its database, it skips the change without a
message. Its copy then differs from the others, and as leader it would let runs start twice.
"""

import asyncio
import contextlib
import ctypes
import logging
import os
import shutil
from pathlib import Path

from everbell.ports.clock import Clock

log = logging.getLogger(__name__)

FREE_MIB = 64
"""A disk with less free space counts as full."""
RESERVED_BYTES = 8 << 20
"""More than rqlite writes between two checks."""
CHECK_S = 0.1
_FALLOC_FL_KEEP_SIZE = 1
_fallocate = getattr(ctypes.CDLL(None), "fallocate", None)


def reserve_space(directory: Path) -> bool:
    """Reserve space for the next changes, where the system can; False = the disk is full."""
    with contextlib.suppress(OSError):  # rqlite hasn't created its files yet
        if shutil.disk_usage(directory).free < FREE_MIB << 20:
            return False
        if _fallocate is not None:
            with (directory / "data/db.sqlite-wal").open("r+b", buffering=0) as file:
                span = map(ctypes.c_long, (file.seek(0, os.SEEK_END), RESERVED_BYTES))
                _fallocate(file.fileno(), _FALLOC_FL_KEEP_SIZE, *span)
    return True


def request_full_snapshot(directory: Path) -> None:
    """Make rqlite's next snapshot a complete copy, instead of the changes since the last one.

    Before 8.30.5, rqlite forgets these changes if a snapshot fails, as it does just after a node
    has joined or left. All later snapshots are damaged, and so is each node that starts from one.
    Only a successful snapshot removes this request.
    """
    request = directory / "data/rsnapshots/FULL_NEEDED"
    with contextlib.suppress(OSError):  # rqlite hasn't created its files yet
        if not request.exists():
            request.touch()


async def watch_disk(
    process: asyncio.subprocess.Process, directory: Path, clock: Clock, *, full_snapshots: bool
) -> None:
    """Kill rqlite when its disk is full. Return when it has ended, and the disk has space."""

    def prepare() -> bool:
        if full_snapshots:
            request_full_snapshot(directory)
        return reserve_space(directory)

    is_reported = False
    while True:
        has_space = await asyncio.to_thread(prepare)
        if has_space and process.returncode is not None:
            return
        if not has_space and not is_reported:
            # A clean shutdown could save a wrong copy. After a kill, it is rebuilt from the log.
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            text = "the disk of %s is full; this node pauses until %d MiB are free"
            log.error(text, directory, FREE_MIB)
            is_reported = True
        await clock.sleep(CHECK_S)
