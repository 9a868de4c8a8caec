"""What installing and uninstalling share: their steps, and facts about this machine."""

import enum
import pwd
import shutil
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

SYSTEMD = Path("/run/systemd/system")
"""Exists if systemd runs this machine (``sd_booted``)."""
LINK = Path("/usr/local/bin/everbell")


class StepKind(enum.Enum):
    """What a step does to the service or the machine."""

    CREATE = enum.auto()
    START = enum.auto()
    RESTART = enum.auto()
    STOP = enum.auto()
    RESTORE = enum.auto()
    DELETE = enum.auto()


class Step(NamedTuple):
    """Something that isn't done yet."""

    kind: StepKind
    text: str
    """Only for people; it follows the word "will"."""
    do: Callable[[], object]


def own_program() -> Path:
    """Return the path of this installation's ``everbell``."""
    beside = Path(sys.executable).with_name("everbell")
    return beside if beside.exists() else Path(shutil.which("everbell") or sys.argv[0]).resolve()


def has_user(name: str) -> bool:
    """Return whether a user exists."""
    try:
        pwd.getpwnam(name)
    except KeyError:
        return False
    return True


def boot_link(unit: Path) -> Path:
    """Return the link with which systemd starts a unit at every boot."""
    return unit.parent / "multi-user.target.wants" / unit.name
