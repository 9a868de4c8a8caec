"""Detects dead processes that used the same database file, long before their lease expires.

All of them are on one machine. Each node has an empty file next to the database, which is locked
while its process lives: the kernel releases the lock when the process ends for any reason. A
suspended process keeps its lock. If the file is missing, this user can't open it, or the file
system doesn't support locks, the lease decides.
"""

import contextlib
import fcntl
import os
from collections.abc import Iterable, Sequence
from pathlib import Path
from weakref import WeakSet

from msgspec.structs import replace

from everbell.domain.cluster.node import LIVING, Node

LOCK = "-node-"
"""Separates the name of the database from the node's id in the name of the lock file."""
_ALL: WeakSet[Presence] = WeakSet()


class Presence:
    """The locks of the nodes that use a database through one store."""

    def __init__(self, database: str) -> None:
        # All processes use the same name, even if some open the database through a link.
        self.database = Path(database).resolve()
        self._held: dict[str, int] = {}
        _ALL.add(self)

    def hold(self, node_id: str) -> None:
        """Take the lock of this node. Call it before the node is stored."""
        if node_id in self._held:
            return
        with contextlib.suppress(OSError):
            # The same users can read the lock and the database.
            mode = self.database.stat().st_mode & 0o777
            held = os.open(self._path(node_id), os.O_RDONLY | os.O_CREAT, mode)
            self._held[node_id] = held
            with contextlib.suppress(OSError):
                fcntl.flock(held, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if not self._is_locked(node_id):
                # The file system doesn't support locks, so others would consider the node dead.
                self.forget([node_id])

    def died(self, node_ids: Iterable[str]) -> list[str]:
        """Return the nodes whose processes have certainly ended."""
        return [node_id for node_id in node_ids if self._is_locked(node_id) is False]

    def as_seen(self, nodes: Sequence[Node]) -> list[Node]:
        """Return nodes without the rest of their leases, if their processes have ended."""
        living = (node.id for node in nodes if node.state in LIVING and not node.is_agent)
        ended = set(self.died(living))
        return [
            replace(node, lease_until_us=node.heartbeat_us) if node.id in ended else node
            for node in nodes
        ]

    def has_node(self) -> bool:
        """Return whether the process of some node certainly uses the database."""
        prefix = f"{self.database.name}{LOCK}"
        try:
            names = [path.name for path in self.database.parent.iterdir()]
        except OSError:
            return False
        node_ids = (name.removeprefix(prefix) for name in names if name.startswith(prefix))
        return any(self._is_locked(node_id) for node_id in node_ids)

    def _is_locked(self, node_id: str) -> bool | None:
        """Return whether a node's lock is held; None = unknown."""
        try:
            seen = os.open(self._path(node_id), os.O_RDONLY)
        except OSError:
            return None
        try:
            fcntl.flock(seen, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        except OSError:
            return None
        else:
            return False
        finally:
            os.close(seen)

    def forget(self, node_ids: Iterable[str]) -> None:
        """Remove the lock files of nodes that left or were declared dead."""
        for node_id in node_ids:
            with contextlib.suppress(OSError):
                self._path(node_id).unlink()
            if (held := self._held.pop(node_id, None)) is not None:
                os.close(held)

    def close(self) -> None:
        """Release the locks. Nodes that haven't left then count as dead."""
        while self._held:
            os.close(self._held.popitem()[1])

    def _path(self, node_id: str) -> Path:
        return self.database.with_name(f"{self.database.name}{LOCK}{node_id}")


def _in_child() -> None:
    """Close the parent's locks in a child process, where they would outlive the parent."""
    for presence in list(_ALL):
        presence.close()


os.register_at_fork(after_in_child=_in_child)
