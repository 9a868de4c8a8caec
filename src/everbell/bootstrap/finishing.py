"""Marks and finds the old nodes that are still finishing their runs after a restart.

On ``everbell stop --let-finish`` or ``systemctl restart everbell``, a node frees its port for a new
one and starts nothing more, but lives on until its runs have ended. It is then *finishing*.

A later stop must find these processes, even without the database. So each holds a lock on the file
``.finishing/PID`` in its directory. The file contains its control group, which shows its systemd
unit. A file that isn't locked is left over from a process that has ended.
"""

import contextlib
import logging
import os
from collections.abc import Iterator
from pathlib import Path

from everbell.bootstrap import lock_files
from everbell.config.schema import Settings

log = logging.getLogger(__name__)

FOLDER = ".finishing"
GROUP_BYTES = 4096


def why_not_finishing(settings: Settings) -> str:
    """Return why a node with these settings can't finish its runs beside a new one; "" = it can.

    The text continues a message about the old node, which is the "it" in both reasons.
    """
    if settings.cluster.members:
        return "with cluster.members, it keeps the ports of its rqlite"
    return "the database is in its memory" if settings.database.url == "memory:" else ""


@contextlib.contextmanager
def marked(directory: str) -> Iterator[None]:
    """Mark this process as a finishing node. If that fails, it is only logged."""
    folder = Path(directory, FOLDER)
    path = folder / str(os.getpid())
    with contextlib.ExitStack() as stack:
        try:
            folder.mkdir(exist_ok=True)
            lock_files.remove_unlocked(_files(directory))
            stack.enter_context(lock_files.holding(path, _own_group()))
        except OSError as error:
            text = "can't write %s: %s; to stop this node, send SIGTERM to pid %d"
            log.warning(text, path, error.strerror or error, os.getpid())
        yield


def finishing_pids(directory: str, *, own_service: bool = False) -> list[int]:
    """Return the process ids of the finishing nodes.

    ``own_service``: only those in the control group of this process, that is, in its systemd unit.
    A service that stops uses this to leave alone the nodes that someone started by hand.
    """
    groups = {int(path.name): lock_files.read_if_locked(path) for path in _files(directory)}
    return [
        pid
        for pid, group in sorted(groups.items())
        if group is not None and (not own_service or group == _own_group())
    ]


def _files(directory: str) -> list[Path]:
    try:
        paths = list(Path(directory, FOLDER).iterdir())
    except OSError:
        return []
    return [path for path in paths if _is_pid(path.name)]


def _is_pid(text: str) -> bool:
    # A signal to 0 would go to the whole process group.
    return text.isascii() and text.isdigit() and int(text) != 0


def _own_group() -> bytes:
    try:
        return Path("/proc/self/cgroup").read_bytes()[:GROUP_BYTES]
    except OSError:
        return b""
