"""Finds the crontab lines that this machine's cron still runs, so that no import doubles them.

A line is *live* if a cron is running here, and a crontab that it reads has a line with the same
words. So the lines of a copy are live too, such as those that ``crontab -l`` prints. The same words
in another user's crontab are other work, as with ``$HOME/bin/backup``. A crontab that we can't read
has no live lines.
"""

import contextlib
import os
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from everbell.compat.crontab import daemons
from everbell.compat.crontab.installed import Cron, installed_cron
from everbell.compat.crontab.moved import ENTRY

ROOT = Path("/")
"""The root directory of the machine whose processes and crontabs are read."""
OWN_CRONTAB = "your crontab"
MAX_BYTES = 8 << 20
"""How much of each crontab is read."""
LIST_S = 5.0
"""How long ``crontab -l`` may take."""
_DAEMONS = {"cron", "crond", "fcron", "bcron-sched"}
_GENERATOR = "lib/systemd/system-generators/systemd-crontab-generator"
_CRONTAB_PROGRAMS = ("usr/bin/crontab", "bin/crontab", "usr/local/bin/crontab")
_SPOOLS = (
    "var/spool/cron/crontabs",
    "var/spool/cron/tabs",
    "var/spool/cron",
    "var/cron/tabs",  # BSD
    "var/at/tabs",  # macOS
)


class _Place(NamedTuple):
    """A crontab that cron reads: its path or ``OWN_CRONTAB``, and its user."""

    name: str
    user: str = ""
    """Whose lines it has. "" = a line there counts for any job: a system crontab names the user in
    the line, and people import their own crontab for other users too."""


class LiveLines:
    """The lines that cron runs on this machine."""

    def __init__(self, places: Mapping[tuple[str, ...], Sequence[_Place]]) -> None:
        self._places = places

    def place_of(self, line_text: str, user: str = "", source: str = "") -> str:
        """Return the path of the crontab that has this line, or "your crontab"; "" = not live.

        With ``user``, the crontabs of other users don't count, except the file ``source`` from
        which the line was read.
        """
        for place in self._places.get(tuple(line_text.split()), ()):
            if not user or place.user in {"", user} or place.name == source:
                return place.name
        return ""


def live_lines() -> LiveLines:
    """Read the lines that cron runs now. It blocks, and may run ``crontab -l``."""
    places: dict[tuple[str, ...], list[_Place]] = {}
    if _may_cron_run():
        for place, text in _crontabs():
            for line in filter(ENTRY.match, text.split("\n")):
                places.setdefault(tuple(line.split()), []).append(place)
    return LiveLines(places)


def _may_cron_run() -> bool:
    """Return False only if we can see that no cron runs here."""
    # Without the first process, /proc hides those of other users, or there is no /proc. The latter
    # is so on macOS, where launchd starts cron as soon as there is a crontab.
    if not _status_of(ROOT / "proc/1"):
        return True
    # systemd-cron turns the lines into timers, and has no process.
    if os.path.isfile(ROOT / _GENERATOR):  # noqa: PTH113 - also False without the right to look
        return True
    return any(map(_is_own_cron, (ROOT / "proc").glob("[0-9]*")))


def _is_own_cron(process: Path) -> bool:
    """Return whether a directory of /proc is that of a living cron outside containers."""
    status = _status_of(process)
    name = status.get("Name", "")
    if name == "busybox":  # started as `busybox crond`
        arguments = _read(process / "cmdline").decode(errors="replace").split("\0")
        name = "".join(arguments[1:2])
    is_zombie = status.get("State", "").startswith("Z")
    # A process in a container has an id in each of the nested namespaces.
    is_in_container = len(status.get("NSpid", "").split()) > 1
    return name in _DAEMONS and not is_zombie and not is_in_container


def _status_of(process: Path) -> dict[str, str]:
    lines = _read(process / "status").decode(errors="replace").splitlines()
    fields = (line.partition(":") for line in lines)
    return {name: value.strip() for name, _, value in fields}


def _crontabs() -> Iterator[tuple[_Place, str]]:
    """Yield the place and the text of each crontab that cron reads, and that we can read."""
    cron = installed_cron()
    cron_d = _children(ROOT / "etc/cron.d")
    system_paths = [ROOT / "etc/crontab"]
    system_paths += [path for path in cron_d if not daemons.ignored_name(cron, path.name)]
    user_paths = [path for spool in _SPOOLS for path in _children(ROOT / spool)]
    for path in user_paths:
        yield _Place(str(path), path.name), _text_for_cron(cron, path, system=False)
    for path in system_paths:
        yield _Place(str(path)), _text_for_cron(cron, path, system=True)
    yield _Place(OWN_CRONTAB), _own_crontab()  # only root can read the files of users


def _text_for_cron(cron: Cron, path: Path, *, system: bool) -> str:
    """Return the text of a crontab; "" if cron ignores the file, or if we can't read it."""
    try:
        if not path.is_file():
            return ""
        text = _read(path).decode(errors="surrogateescape")
        if cron == "unknown":
            return text
        is_ignored = daemons.ignored_file(cron, path, system=system)
    except OSError:
        return ""
    return "" if is_ignored or daemons.ignored_text(cron, text, system=system) else text


def _own_crontab() -> str:
    for name in _CRONTAB_PROGRAMS:
        with contextlib.suppress(OSError, subprocess.TimeoutExpired):
            listed = subprocess.run(
                [ROOT / name, "-l"],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=LIST_S,
                check=False,
            )
            return listed.stdout[:MAX_BYTES].decode(errors="surrogateescape")
    return ""


def _children(directory: Path) -> list[Path]:
    try:
        return sorted(directory.iterdir())
    except OSError:
        return []


def _read(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(MAX_BYTES)
    except OSError:
        return b""
