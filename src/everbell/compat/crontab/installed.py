"""Finds out which cron this machine has, without starting it."""

import os
from pathlib import Path
from typing import Literal

from everbell.compat.crontab import environment

KnownCron = Literal["debian", "cronie", "busybox"]
Cron = Literal[KnownCron, "unknown", "none"]
MAX_BYTES = 8 << 20
"""How much of a program is searched."""
_PROGRAMS = (
    *(
        f"{folder}/{name}"
        for folder in ("usr/sbin", "usr/bin", "sbin", "bin", "usr/local/sbin")
        for name in ("cron", "crond", "fcron", "bcron-sched")
    ),
    "lib/systemd/system-generators/systemd-crontab-generator",
)
_TEXTS: dict[KnownCron, bytes] = {
    "busybox": b"BusyBox v",
    "cronie": b"RANDOM_DELAY",
    "debian": b"this crontab file will be ignored",
}
"""A text in each program that the others lack. Many different crons are named ``crond``."""


def installed_cron() -> Cron:
    """Return this machine's cron. With two different ones, it is unknown which of them runs."""
    paths = (environment.ROOT / name for name in _PROGRAMS)
    programs = {path.resolve() for path in paths if os.path.isfile(path)}  # noqa: PTH113
    crons = {_identify(program) for program in programs}
    if not crons:
        return "none"
    return "unknown" if len(crons) > 1 else crons.pop()


def _identify(program: Path) -> Cron:
    try:
        with program.open("rb") as file:
            content = file.read(MAX_BYTES)
    except OSError:
        return "unknown"
    return next((cron for cron, text in _TEXTS.items() if text in content), "unknown")
