"""Kills the processes of a run that have lost their launcher. Runs in the node, on Linux only.

The *launcher* is the process that starts programs for a node. It marks each program with a number,
the *launch id*, which it stores in an unused resource limit that all descendants inherit.

A marked process is a *leftover* only if it is not a living launcher, and no living launcher is its
ancestor. A launcher adopts the orphans of its programs, so it stays their ancestor until it dies,
and only that launcher may end them. The launch id alone proves nothing:

- A launcher has the launch id while it starts a program.
- Another node on this machine may have a run with the same launch ids, such as a node that is
  paused.
- An earlier attempt may have left a program running on purpose, with ``keep_background``.
"""

import os
import signal
import sys
from collections.abc import Collection

from everbell.executors.launcher import linux
from everbell.executors.launcher.members import (
    FLAGS,
    FORKED_WITHOUT_EXEC,
    PARENT,
    START_TIME,
    STATE,
    Descendants,
    Member,
)
from everbell.executors.launcher.messages import Ids

KILL_ROUNDS = 5
"""Searches for leftovers, which may start other processes meanwhile."""
PYTHON_OPTIONS = ("-I", "-S", "-c")
"""A launcher's command has these options, followed by code that imports from ``_PACKAGE``. Nodes
recognize the launchers of other releases by that, so neither may change."""
_PACKAGE = "from everbell.executors.launcher"


def kill_leftovers(launch_ids: Collection[int], users: Collection[Ids | None]) -> bool:
    """Kill the leftovers that have one of the launch ids; return whether there were any.

    ``users``: the users that the programs ran as; None = the node's user. ``/proc`` may hide the
    processes of other users, so we also search as each of them.
    """
    if sys.platform != "linux":
        return False
    search = _Search([ids for ids in users if ids is not None])
    has_killed = False
    for _ in range(KILL_ROUNDS):
        leftovers = search.leftovers(launch_ids)
        if not leftovers:
            break
        for leftover in leftovers:
            search.send(leftover, signal.SIGKILL)
        has_killed = True
    return has_killed


class _Search(Descendants):
    """Searches all processes of the machine that the node's user or one of ``users`` can see."""

    def __init__(self, users: Collection[Ids]) -> None:
        super().__init__()
        # `Descendants` reads /proc as each (uid, gid) in this dict. Its keys don't matter here.
        self._users = dict(enumerate(ids[:2] for ids in users))

    def leftovers(self, launch_ids: Collection[int]) -> list[Member]:
        """Return the leftovers that have one of the launch ids."""
        leftovers = []
        for pid in self._visible_pids():
            name, stat = self._stat(pid)
            if not stat or stat[STATE] == b"Z" or self._launch_id_of(pid) not in launch_ids:
                continue
            if not any(map(self._is_launcher, self._stable_lineage(pid))):
                born = int(stat[START_TIME])
                leftovers.append(Member(pid, born, name, group=0, cpu_s=0, is_runnable=False))
        return leftovers

    def _visible_pids(self) -> list[int]:
        names = set(os.listdir("/proc"))  # noqa: PTH208
        for user in set(self._users.values()):
            with linux.reading_as(*user):
                names.update(os.listdir("/proc"))  # noqa: PTH208
        return sorted(int(name) for name in names if name.isdigit())

    def _stable_lineage(self, pid: int) -> list[int]:
        """Return ``_lineage`` when two readings agree: an ancestor that ends cuts a reading off."""
        previous: list[int] = []
        while (lineage := self._lineage(pid)) != previous:
            previous = lineage
        return lineage

    def _lineage(self, pid: int) -> list[int]:
        """Return a process and its ancestors, as far as they are visible."""
        lineage = []
        while pid:
            lineage.append(pid)
            _, stat = self._stat(pid)
            pid = int(stat[PARENT]) if stat else 0
        return lineage

    def _is_launcher(self, pid: int) -> bool:
        """Return whether a process is a living launcher. A dead process has no command."""
        _, stat = self._stat(pid)
        # A launcher's child has the same command until it has become its program.
        if not stat or int(stat[FLAGS]) & FORKED_WITHOUT_EXEC:
            return False
        _, *arguments = os.fsdecode(self.read(f"/proc/{pid}/cmdline")).split("\0")
        count = len(PYTHON_OPTIONS)
        code = arguments[count] if len(arguments) > count else ""
        return tuple(arguments[:count]) == PYTHON_OPTIONS and _PACKAGE in code
