"""Finds and signals the processes of a run, and no others.

This is for the *launcher*, the process that starts programs for a node. It knows each run by a
number, the *launch id*; 0 = a process belongs to no known run.

``/proc`` may hide the processes of other users (``hidepid``, or systemd's ``ProtectProc``). So if a
read fails, we try again as each user that a program was started as.
"""

import contextlib
import os
import resource
import signal
from collections.abc import Collection, Iterator
from typing import NamedTuple

lazy import psutil

from everbell.executors.launcher import linux
from everbell.executors.launcher.messages import LAUNCH_IDS, Ids

_RLIMIT_LOCKS = 10
"""A limit that Linux no longer applies. It holds the launch id of the run, because a process
inherits it even with another session, user or environment."""
_LIMIT_NAME = b"Max file locks"

# Positions among the fields of proc_pid_stat(5) that follow the name of the process.
STATE = 0
PARENT = 1
GROUP = 2
SESSION = 3
FLAGS = 6
MINOR_FAULTS = 7
CPU_TICKS = slice(11, 15)  # user and system time, of the process and of its reaped children
THREADS = 17
START_TIME = 19

FORKED_WITHOUT_EXEC = 0x40
"""The kernel's flag ``PF_FORKNOEXEC``."""
_VFORK_FAULTS_MAX = 30
"""A child of ``vfork`` uses its parent's pages, so it causes only a few page faults."""


Reaped = tuple[int, int, resource.struct_rusage, int]
"""The id of a process, its wait status, what it has used, and the launch id of its run."""


class Member(NamedTuple):
    """A living process. ``born`` distinguishes it from a later one with the same ``pid``."""

    pid: int
    born: float
    name: str
    group: int
    cpu_s: float
    is_runnable: bool
    may_be_vfork: bool = False
    """Whether it may be about to become a program. Until then, a child of ``vfork`` has the very
    same memory as its parent, and both show all of it as their own."""


class Sessions:
    """Finds a run's processes by their sessions and parents, on any system.

    It misses a process that has both left its session and lost its parent.
    """

    def __init__(self) -> None:
        self._sessions: dict[int, int] = {}
        self._own_session = os.getsid(0)

    @contextlib.contextmanager
    def passing_on(self, launch_id: int) -> Iterator[None]:  # noqa: ARG002
        """Give a run's launch id to the program that starts meanwhile, if the system can."""
        yield

    def on_started(self, launch_id: int, pid: int, ids: Ids | None) -> None:  # noqa: ARG002
        """Note the program of a run, which leads a new session."""
        self._sessions[pid] = launch_id

    def reap(self) -> Reaped | None:
        """Remove a child that has ended, if there is one. Raises ChildProcessError."""
        pid, status, used = os.wait4(-1, os.WNOHANG)
        return (pid, status, used, self._sessions.get(pid, 0)) if pid else None

    def forget(self, launch_id: int) -> None:
        """Forget a run that has ended."""
        self._sessions = {
            session: owner for session, owner in self._sessions.items() if owner != launch_id
        }

    def occupied(self, launch_ids: Collection[int]) -> set[int]:
        """Return those of the runs that still have a process."""
        return {launch_id for launch_id in launch_ids if self.members(launch_id)}

    def members(self, launch_id: int) -> list[Member]:
        """Return the living processes of a run."""
        members: dict[int, Member] = {}
        pending = [pid for pid in psutil.pids() if self._owner_by_session(pid) == launch_id]
        # The id of an empty session is free for any process of the machine. So forget the run's
        # sessions, and let the loop add back those that still have a process.
        self.forget(launch_id)
        while pending:
            pid = pending.pop()
            with contextlib.suppress(psutil.Error, OSError):
                process = psutil.Process(pid)
                if pid in members:
                    continue
                status = process.status()
                if status == psutil.STATUS_ZOMBIE:
                    continue
                self._add_session(os.getsid(pid), launch_id)
                cpu_s = sum(process.cpu_times()[:4])  # the same four times as CPU_TICKS
                is_runnable = status == psutil.STATUS_RUNNING
                born = process.create_time()
                group = os.getpgid(pid)
                members[pid] = Member(pid, born, process.name(), group, cpu_s, is_runnable)
                pending += [child.pid for child in process.children()]
        return list(members.values())

    def send(self, member: Member, number: int) -> None:
        """Send a signal to a process, unless it has ended or belongs to a protected user."""
        with contextlib.suppress(psutil.Error):
            process = psutil.Process(member.pid)
            if process.create_time() == member.born:
                process.send_signal(number)

    def read(self, path: str) -> bytes:
        """Return a file of ``/proc``; empty if it can't be read."""
        return _read(path)

    def _owner_by_session(self, pid: int) -> int:
        try:
            return self._sessions.get(os.getsid(pid), 0) if pid else 0
        except OSError:
            return 0

    def _add_session(self, session: int, launch_id: int) -> None:
        if session != self._own_session:
            self._sessions[session] = launch_id


class Descendants(Sessions):
    """Finds a run's processes on Linux, where the launcher adopts all orphans.

    Only descendants of the launcher are considered. Each of its children belongs to one run, with
    all processes below it. The id of a child can't be reused until the launcher has reaped it.
    """

    def __init__(self) -> None:
        super().__init__()
        self._owners: dict[int, int] = {}
        self._users: dict[int, tuple[int, int]] = {}
        self._soft_limit, self._hard_limit = resource.getrlimit(_RLIMIT_LOCKS)

    @contextlib.contextmanager
    def passing_on(self, launch_id: int) -> Iterator[None]:
        """Give the launcher a run's launch id only while the program starts, which inherits it."""
        self._set_soft_limit(launch_id)
        try:
            yield
        finally:
            self._set_soft_limit(self._soft_limit)

    def _set_soft_limit(self, value: int) -> None:
        """Set the limit that holds the launch id. If that is impossible, only sessions count."""
        if self._hard_limit == resource.RLIM_INFINITY:
            with contextlib.suppress(OSError, OverflowError, ValueError):
                resource.setrlimit(_RLIMIT_LOCKS, (value, self._hard_limit))

    def on_started(self, launch_id: int, pid: int, ids: Ids | None) -> None:
        """Note the program of a run, and its user."""
        super().on_started(launch_id, pid, ids)
        self._owners[pid] = launch_id
        if ids is not None:
            uid, gid, _ = ids
            self._users[launch_id] = (uid, gid)

    def reap(self) -> Reaped | None:
        """Remove a child that has ended. The run of an orphan can only be found before that."""
        ended = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        if ended is None:
            return None
        if ended.si_pid not in self._owners:
            self._find_orphans()
        pid, status, used = os.wait4(ended.si_pid, 0)
        launch_id = self._owners.pop(pid, 0)
        return pid, status, used, launch_id

    def forget(self, launch_id: int) -> None:
        """Forget a run that has ended."""
        super().forget(launch_id)
        self._users.pop(launch_id, None)

    def occupied(self, launch_ids: Collection[int]) -> set[int]:
        """Return those of the runs that still have a process."""
        self._find_orphans()
        return set(self._owners.values()).intersection(launch_ids)

    def members(self, launch_id: int) -> list[Member]:
        """Return the living processes of a run."""
        self._find_orphans()
        pending = [(pid, os.getpid()) for pid, owner in self._owners.items() if owner == launch_id]
        members = []
        while pending:
            pid, parent = pending.pop()
            name, stat = self._stat(pid)
            # /proc hides this process, but it is our own child, so it belongs to the run.
            if not stat and parent == os.getpid():
                members.append(Member(pid, 0, f"process {pid}", 0, 0, is_runnable=False))
            if not stat or int(stat[PARENT]) not in {parent, os.getpid()}:
                continue
            self._add_session(int(stat[SESSION]), launch_id)
            if stat[STATE] != b"Z" or int(stat[THREADS]) > 1:  # its other threads may still run
                cpu_s = sum(map(int, stat[CPU_TICKS])) / os.sysconf("SC_CLK_TCK")
                is_runnable = stat[STATE] in b"RD"  # running, or waiting for a disk
                born = int(stat[START_TIME])
                group = int(stat[GROUP])
                is_fork = bool(int(stat[FLAGS]) & FORKED_WITHOUT_EXEC)
                may_be_vfork = is_fork and int(stat[MINOR_FAULTS]) <= _VFORK_FAULTS_MAX
                members.append(Member(pid, born, name, group, cpu_s, is_runnable, may_be_vfork))
            pending += [(child, pid) for child in self._children(pid)]
        return members

    def send(self, member: Member, number: int) -> None:
        """Send a signal to a process, unless it has ended or belongs to a protected user."""
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            if member.pid in self._owners:
                os.kill(member.pid, number)
                return
            handle = None  # old kernels, some containers and portable Pythons have no such handles
            with contextlib.suppress(AttributeError, OSError):
                if hasattr(signal, "pidfd_send_signal"):
                    handle = os.pidfd_open(member.pid)
                    stack.callback(os.close, handle)
            _, stat = self._stat(member.pid)
            if not stat or int(stat[START_TIME]) != member.born:
                return
            if handle is None:
                os.kill(member.pid, number)
            else:
                signal.pidfd_send_signal(handle, number)

    def is_child(self, pid: int) -> bool:
        """Return whether the launcher has started or adopted a process."""
        return pid in self._owners

    def descriptors(self, pid: int) -> list[bytes] | None:
        """Return the proc_pid_fdinfo(5) of each file that a process has open; None = hidden."""
        folder = f"/proc/{pid}/fdinfo"
        names = self._list(folder)
        if names is None:
            return None
        descriptors = [self.read(f"{folder}/{name}") for name in names]
        return descriptors if any(descriptors) or not names else None

    def _find_orphans(self) -> None:
        launcher_pid = os.getpid()
        for pid in map(int, _read(f"/proc/{launcher_pid}/task/{launcher_pid}/children").split()):
            if pid not in self._owners:
                # `su` and `sudo` may reset the limits.
                self._owners[pid] = self._launch_id_of(pid) or self._owner_by_session(pid)

    def _launch_id_of(self, pid: int) -> int:
        _, _, after_name = self.read(f"/proc/{pid}/limits").partition(_LIMIT_NAME)
        words = after_name.split(maxsplit=1)
        if not words or not words[0].isdigit():
            return 0
        soft_limit = int(words[0])
        return soft_limit if soft_limit in LAUNCH_IDS else 0

    def _stat(self, pid: int) -> tuple[str, list[bytes]]:
        """Return the name of a process, and the fields after it in proc_pid_stat(5)."""
        head, _, rest = self.read(f"/proc/{pid}/stat").rpartition(b")")
        return head.partition(b"(")[2].decode(errors="replace"), rest.split()

    def _children(self, pid: int) -> list[int]:
        threads = self._list(f"/proc/{pid}/task") or [str(pid)]
        lists = (self.read(f"/proc/{pid}/task/{thread}/children") for thread in threads)
        return [int(child) for children in lists for child in children.split()]

    def _list(self, folder: str) -> list[str] | None:
        """Return the names in a folder of ``/proc``, as any user of the runs; None = hidden."""
        with contextlib.suppress(OSError):
            return os.listdir(folder)  # noqa: PTH208
        for user in set(self._users.values()):
            with linux.reading_as(*user), contextlib.suppress(OSError):
                return os.listdir(folder)  # noqa: PTH208
        return None

    def read(self, path: str) -> bytes:
        """Return a file of ``/proc``, as any user of the runs; empty if it can't be read."""
        if data := _read(path):
            return data
        for user in set(self._users.values()):
            with linux.reading_as(*user):
                if data := _read(path):
                    return data
        return b""


def _read(path: str) -> bytes:
    try:
        with open(path, "rb", buffering=0) as file:  # noqa: PTH123 - pathlib is slow to import
            return file.read()
    except OSError:
        return b""
