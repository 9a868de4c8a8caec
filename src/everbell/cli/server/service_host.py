"""What installing and uninstalling share: their steps, and running programs on this machine."""

from __future__ import annotations

import enum
import pwd
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import NamedTuple

from everbell.domain.errors import ConfigError

SYSTEMD = Path("/run/systemd/system")
"""Exists if systemd runs this machine (``sd_booted``)."""
LINK = Path("/usr/local/bin/everbell")
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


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


def run_program(
    *words: str,
    user: int | None = None,
    group: int | None = None,
    cwd: Path = Path("/"),
    env: Mapping[str, str] | None = None,
) -> str:
    """Return a program's output. Raises ConfigError with its own message if it fails."""
    hint = "fix that, then run this command again; `journalctl -u 'everbell*'` has the log"
    try:
        process = subprocess.run(
            words,
            capture_output=True,
            text=True,
            check=False,
            cwd=cwd,
            env={"PATH": _PATH, "LANG": "C.UTF-8", **(env or {})},
            user=user,
            group=group,
            extra_groups=None if user is None else [],
        )
    except OSError as error:
        raise ConfigError(f"can't run {words[0]}: {error.strerror}", hint=hint) from None
    if process.returncode:
        error_text = " ".join(process.stderr.split())[-500:]
        raise ConfigError(f"`{shlex.join(words)}` failed: {error_text}", hint=hint)
    return process.stdout
