"""The calls that only Linux has."""

import contextlib
import ctypes
import os
from collections.abc import Iterator

_LIBC = ctypes.CDLL(None, use_errno=True)
_PR_SET_CHILD_SUBREAPER = 36
_PR_CAP_AMBIENT = 47
_IS_SET = 1
_RAISE = 2
_LOWER = 3
_CLEAR_ALL = 4
_CAPABILITIES = range(64)
_CAPABILITY_VERSION_3 = 0x20080522
_MFD_CLOEXEC = 1


def _prctl(*arguments: int) -> int:
    if not hasattr(_LIBC, "prctl"):
        return -1
    padded = (*arguments, 0, 0, 0, 0)[:5]  # it takes five, and unused ones must be 0
    return int(_LIBC.prctl(*map(ctypes.c_ulong, padded)))


def adopt_orphans() -> bool:
    """Become the parent of all descendants that lose theirs; return False if that's impossible."""
    lists_children = os.access(f"/proc/self/task/{os.getpid()}/children", os.R_OK)
    return lists_children and _prctl(_PR_SET_CHILD_SUBREAPER, 1) == 0


def keep_capabilities() -> None:
    """Prevent child processes from inheriting the capabilities of this process.

    Service managers set them as ambient capabilities, which every child would inherit, even with a
    different user.
    """
    _prctl(_PR_CAP_AMBIENT, _CLEAR_ALL)


@contextlib.contextmanager
def passing_capabilities() -> Iterator[None]:
    """Suspend ``keep_capabilities`` for the processes that this thread starts."""
    unset = [number for number in _CAPABILITIES if _prctl(_PR_CAP_AMBIENT, _IS_SET, number) == 0]
    raised = [number for number in unset if _prctl(_PR_CAP_AMBIENT, _RAISE, number) == 0]
    try:
        yield
    finally:
        for number in raised:
            _prctl(_PR_CAP_AMBIENT, _LOWER, number)


@contextlib.contextmanager
def reading_as(uid: int, gid: int) -> Iterator[None]:
    """Open files as another user, whose processes ``/proc`` may hide (``ProtectProc``)."""
    # Returning from the user 0 turns off capabilities such as CAP_CHOWN, see capabilities(7).
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    capabilities = (ctypes.c_uint32 * 6)()
    is_saved = uid == 0 and _LIBC.capget(header, capabilities) == 0
    _LIBC.setfsgid(gid)
    _LIBC.setfsuid(uid)
    try:
        yield
    finally:
        _LIBC.setfsuid(os.geteuid())
        _LIBC.setfsgid(os.getegid())
        if is_saved:
            _LIBC.capset(header, capabilities)


def create_memory_file() -> int:
    """Return the descriptor of a file that is on no disk. Raises OSError."""
    # Portable builds of Python lack `os.memfd_create`.
    descriptor: int = _LIBC.memfd_create(b"everbell", _MFD_CLOEXEC)
    if descriptor < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return descriptor
