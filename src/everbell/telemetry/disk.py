"""Watches the free space on the disk of a local database."""

from __future__ import annotations

import shutil
from pathlib import Path

from everbell.domain.health.server import ServerProblem

LOW_BYTES, LOW_SHARE = 1e9, 0.1
"""Space is low when it is below both."""
RECOVERY_FACTOR = 1.5
"""The problem ends well above the limit, so that a disk near the limit is reported only once."""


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
        limit = min(LOW_BYTES, usage.total * LOW_SHARE)
        self._is_low = usage.free < limit * (RECOVERY_FACTOR if self._is_low else 1)
        detail = (
            f"{usage.free / 1e6:,.0f} MB are free on the disk of {self._directory}; free some"
            " space, because no job starts when that disk is full"
        )
        return [ServerProblem("low_disk", self._node, detail)] if self._is_low else []
