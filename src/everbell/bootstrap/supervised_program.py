"""Gives a program whose only work is its node, such as Django's runner, a node's supervisor.

``processes`` explains why a restart needs one. The fork happens before the program is imported,
because it would break the program's threads and connections. The program then calls
``Everbell.run``, which asks ``supervision`` whom to report to.
"""

import os
from pathlib import Path
from typing import NamedTuple

from everbell.bootstrap.processes import Member, supervise
from everbell.config.schema import Settings


class Supervision(NamedTuple):
    """The supervisor of this process, and where that looks for finishing nodes."""

    member: Member
    directory: str


_supervision: Supervision | None = None


def fork_program() -> int | None:
    """Return None in a new process, which runs the program; in this one, its exit code."""
    global _supervision  # noqa: PLW0603  (it is a fact about the whole process)

    # The working directory may be read-only, or another one for each release. The unit's
    # RuntimeDirectory is neither. systemd separates several of those with colons.
    runtime_directory = os.environ.get("RUNTIME_DIRECTORY", "").partition(":")[0]
    directory = runtime_directory or str(Path.cwd())

    # Only the program knows its settings, so its node reports its grace periods later.
    forked = supervise(1, Settings(), directory)
    if isinstance(forked, int):
        return forked
    _supervision = Supervision(forked, directory)
    return None


def supervision() -> Supervision | None:
    """Return how this process is supervised; None = ``fork_program`` hasn't started it."""
    return _supervision
