"""Finds a program as a shell does, with the rights of the calling process."""

# ruff: noqa: PTH113, PTH116, PTH118 - pathlib has no bytes, and would make the launcher larger

import os
import stat

MISSING = "missing"
DENIED = "denied"
DIRECTORY = "directory"
NOT_EXECUTABLE = "not executable"
"""Why a name leads to no program. ``DENIED``: the user may not search a directory on the way."""
PROBLEMS = frozenset({MISSING, DENIED, DIRECTORY, NOT_EXECUTABLE})


class NoProgramError(Exception):
    """A name leads to no program. ``problem`` is in ``PROBLEMS``."""

    def __init__(self, problem: str) -> None:
        super().__init__(problem)
        self.problem = problem


def candidates(name: bytes, search_path: bytes) -> list[bytes]:
    """Return the files that a name may mean, in the order in which a shell tries them."""
    if b"/" in name:
        return [name]
    # An empty entry of PATH means the working directory.
    return [(entry or b".") + b"/" + name for entry in search_path.split(b":")]


def find_program(name: bytes, search_path: bytes, cwd: bytes) -> bytes:
    """Return the full path of a program. The caller has entered ``cwd``, as the job's user.

    The first executable file is the program, even if it then fails to start: a broken ``#!`` line
    must not start another program of the same name. Raises NoProgramError.
    """
    files = candidates(name, search_path)
    for file in files:
        if os.access(file, os.X_OK) and os.path.isfile(file):
            return _full_path(file, cwd)
    problems = [problem_of(file) for file in files]
    if b"/" in name:
        raise NoProgramError(problems[0] or MISSING)  # no problem: the file has just appeared
    raise NoProgramError(DENIED if DENIED in problems else MISSING)


def problem_of(file: bytes) -> str:
    """Return why this process can't execute a file; "" = it can."""
    try:
        mode = os.stat(file).st_mode
    except PermissionError:
        return DENIED
    except OSError:
        return MISSING
    if stat.S_ISDIR(mode):
        return DIRECTORY
    if not stat.S_ISREG(mode):
        return MISSING
    return "" if os.access(file, os.X_OK) else NOT_EXECUTABLE


def _full_path(file: bytes, cwd: bytes) -> bytes:
    """Return an absolute path without ``..``, by which a program can find the files beside it."""
    path = file if file.startswith(b"/") else os.path.join(cwd, file)
    # After a link, `..` is the parent of the link's target. The links that follow the last `..`
    # stay, because the Python of a virtual environment is a link that must keep its place.
    start, parent, rest = path.rpartition(b"/../")
    if parent:
        path = os.path.realpath(start + parent).rstrip(b"/") + b"/" + rest
    return os.path.normpath(path)
