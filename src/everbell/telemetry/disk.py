"""Watches the free space on the disk of a local database, and keeps some for mail about it."""

import contextlib
import os
import shutil
from pathlib import Path

from everbell.domain.health.server import ServerProblem

LOW_BYTES = 1e9
LOW_SHARE = 0.1
"""Space is low when it is below both."""
RECOVERY_FACTOR = 1.5
"""The problem ends well above the limit, so that a disk near the limit is reported only once."""
SPARE_NAME = ".everbell-reserve"
SPARE_BYTES = 32 << 20
MAIL_BYTES = 10 << 20
"""Exim accepts no mail if less than this is free."""


class SpareFile:
    """A file that gives up its space when the disk is full, so that local mail can report that.

    Any program can take that space, so jobs rely on ``stores.sqlite.reserve`` instead. A released
    file is empty, so that commands can see that state too.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._path = directory / SPARE_NAME

    def _size(self) -> int | None:
        try:
            return self._path.stat().st_size
        except OSError:
            return None

    @property
    def is_released(self) -> bool:
        """Whether the file has given up its space."""
        return self._size() == 0

    def release_if_needed(self, *, has_failed_write: bool = False) -> bool:
        """Give up the space if the disk is full; return whether that happened now."""
        with contextlib.suppress(OSError):  # a disk that can't be used has no spare file
            is_full = has_failed_write or shutil.disk_usage(self._directory).free < MAIL_BYTES
            if is_full and self._size():
                os.truncate(self._path, 0)
                return True
        return False

    def take_if_possible(self) -> None:
        """Take the space, if twice as much is free."""
        with contextlib.suppress(OSError):
            has_room = shutil.disk_usage(self._directory).free >= 2 * SPARE_BYTES
            if has_room and self._size() != SPARE_BYTES:
                self._take()

    def _take(self) -> None:
        if not hasattr(os, "posix_fallocate"):  # macOS
            return
        file = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        try:
            os.posix_fallocate(file, 0, SPARE_BYTES)
        except OSError:
            os.ftruncate(file, 0)  # a quota allows only a part of it
            raise
        finally:
            os.close(file)

    def remove(self) -> None:
        """Delete the file."""
        with contextlib.suppress(OSError):
            self._path.unlink()


class DatabaseDisk:
    """The disk of a ``directory``; None = the database is on another server."""

    def __init__(self, directory: Path | None, node: str = "") -> None:
        self._directory = directory
        self._node = node
        self._is_low = False

    def problems(self) -> list[ServerProblem]:
        """Return a problem while space is low."""
        if self._directory is None:
            return []
        try:
            usage = shutil.disk_usage(self._directory)
        except OSError:  # if the disk is gone, writes fail, which is a problem of its own
            return []
        limit_bytes = min(LOW_BYTES, usage.total * LOW_SHARE)
        if self._is_low:
            limit_bytes *= RECOVERY_FACTOR
        self._is_low = usage.free < limit_bytes
        free = f"{usage.free / 1e6:,.0f} MB are free on the disk of {self._directory}"
        if usage.free < 2 * SPARE_BYTES and SpareFile(self._directory).is_released:
            self._is_low = True
            free += ", which has been full"
        detail = f"{free}; free some space, because jobs only start for a while on a full disk"
        return [ServerProblem("low_disk", self._node, detail)] if self._is_low else []
