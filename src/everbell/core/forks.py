"""Shows what a fork is for. Python's hooks get no arguments, so this reads the call stack."""

import sys
import traceback
from types import FrameType
from typing import Literal

ChildKind = Literal["program", "multiprocessing", "other"]
"""A ``program`` replaces itself at once. An ``other`` child may be a worker or a daemon."""

_PROGRAM_STARTERS = frozenset({"subprocess", "asyncio.subprocess", "gevent.subprocess"})
"""uvloop runs Python's hooks for each program, and ``subprocess`` for ``preexec_fn``."""
_MULTIPROCESSING_FORKERS = frozenset({"multiprocessing.popen_fork", "multiprocessing.forkserver"})


def child_kind() -> ChildKind:
    """Return, during a fork, what the child is going to be."""
    for module in modules_on_stack(sys._getframe()):  # noqa: SLF001
        if module in _PROGRAM_STARTERS:
            return "program"
        if module in _MULTIPROCESSING_FORKERS:
            return "multiprocessing"
        if module == "multiprocessing.process":  # the outer frames are those of an earlier fork
            break
    return "other"


def modules_on_stack(innermost: FrameType | None) -> list[str]:
    """Return the module of a frame, followed by those of its callers."""
    frames = () if innermost is None else traceback.walk_stack(innermost)
    return [str(frame.f_globals.get("__name__")) for frame, _ in frames]
