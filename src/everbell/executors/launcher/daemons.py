"""Decides whether the idle processes that a program has left are daemons. Runs in the launcher.

They are *daemons* if all have detached, and none has inherited a lock. The job's next run can start
beside daemons. Other processes could block it: a tunnel that was started with ``&`` keeps its port,
and a helper that was started under ``flock`` keeps the job's lock.
"""

import os

from everbell.executors.launcher.members import Descendants, Member, Sessions


def are_daemons(processes: Sessions, members: list[Member], session: int) -> bool:
    """Return whether the processes that the leader of ``session`` has left are surely daemons."""
    if not isinstance(processes, Descendants):  # only Linux shows the locks
        return False
    if not all(has_left_session(member, session) for member in members):
        return False
    pids = {member.pid for member in members}
    for pid in pids:
        descriptors = processes.descriptors(pid)
        # `ssh-agent` hides its files, and may hold a lock. A server's workers hide theirs too, but
        # they have inherited them from its first process, which we can examine.
        if descriptors is None and processes.is_child(pid):
            return False
        if any(_is_inherited_lock(descriptor, pids) for descriptor in descriptors or ()):
            return False
    return True


def has_left_session(member: Member, session: int) -> bool:
    """Return whether a process has detached from its program's session."""
    try:
        return os.getsid(member.pid) != session
    except OSError:  # it has just ended
        return False


def _is_inherited_lock(descriptor: bytes, pids: set[int]) -> bool:
    """Return whether a file of proc_pid_fdinfo(5) shows a lock that ``pids`` have only inherited.

    A daemon's own lock was taken by one of its processes. Or it is closed on exec, so it can't come
    from another program: a daemon may lock its file, fork, and let the first process exit.
    """
    _, has_lock, lock = descriptor.partition(b" FLOCK ")
    if not has_lock:
        return False
    _advisory, _mode, taker, *_ = lock.split()
    flags = descriptor.partition(b"flags:")[2].split()[0]
    is_closed_on_exec = int(flags, 8) & os.O_CLOEXEC
    return not is_closed_on_exec and int(taker) not in pids
