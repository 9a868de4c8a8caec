"""Finds unit files and their drop-ins as systemd does, and reads them."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from everbell.compat.both_days import NotImported
from everbell.compat.systemd import syntax

SYSTEM = ("/etc", "/run", "/usr/local/lib", "/usr/lib", "/lib")
"""The directories with ``systemd/system`` and ``systemd/user``, highest priority first."""
MAX_SETTINGS = 1000
Read = Callable[[Path], str]
"""Returns the text of a file. Raises NotImported."""


class Unit:
    """The settings of a unit. It remembers which of them nothing has read."""

    def __init__(self, name: str, found: Sequence[tuple[str, str, str]]) -> None:
        self.name = name
        self._values: dict[str, list[str]] = {}
        self._read: set[str] = set()
        for section, key, value in found:
            if section != "Install" and not section.startswith("X-") and not key.startswith("X-"):
                self._add(key, value)

    def _add(self, key: str, value: str) -> None:
        if value:
            self._values.setdefault(key, []).append(value)
            return
        # An empty value resets a list, and an empty time resets all times of a timer.
        times = [it for it in self._values if _is_time(it) and _is_time(key)]
        for name in (key, *times):
            self._values.pop(name, None)

    def all(self, key: str) -> list[str]:
        """Return the values of a setting that can be repeated."""
        self._read.add(key)
        return self._values.get(key, [])

    def last(self, key: str) -> str:
        """Return the value of a setting; "" if it isn't set."""
        return "".join(self.all(key)[-1:])

    def unread(self) -> list[str]:
        """Return the names of the settings that nothing has read."""
        return [key for key in self._values if key not in self._read]


def _is_time(key: str) -> bool:
    return key == "OnCalendar" or (key.startswith("On") and key.endswith("Sec"))


class Directories:
    """Where the units that belong to a directory are.

    ``is_user``: they are a user's own. ``is_live``: systemd reads them, so they may be enabled.
    """

    def __init__(self, directory: Path, read: Read) -> None:
        self._read = read
        own = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config")
        self.is_user = directory.resolve().parts[-2:] == ("systemd", "user")
        bases = (own, Path.home() / ".local/share", *SYSTEM) if self.is_user else SYSTEM
        known = [Path(it, "systemd", "user" if self.is_user else "system") for it in bases]
        self.is_live = directory.resolve() in {it.resolve() for it in known}
        self._directory = directory
        self._paths = known if self.is_live else [directory]

    def timers(self, template: str = "") -> list[str]:
        """Return the timers of the directory, or of one ``template`` such as ``dump@.timer``.

        A template stands for its enabled instances. Masked timers are left out.
        """
        files = [template] if template else [it.name for it in self._directory.glob("*.timer")]
        found = {name for name in files if "@." not in name}
        for name in self._enabled():
            if "@" in name and _template(name) in files:
                found.add(name)
        return sorted(name for name in found if not self._is_masked(name))

    def is_enabled(self, name: str) -> bool:
        """Return whether systemd starts a timer; True for copies, where that is unknown."""
        return not self.is_live or name in self._enabled()

    def _enabled(self) -> set[str]:
        wanted = (it for path in self._paths for it in path.glob("*.*/*.timer"))
        return {it.name for it in wanted if it.parent.suffix in {".wants", ".requires"}}

    def _file(self, name: str) -> Path | None:
        files = (path / it for it in (name, _template(name)) for path in self._paths)
        return next(filter(os.path.lexists, files), None)

    def _is_masked(self, name: str) -> bool:
        file = self._file(name)
        return file is not None and os.path.realpath(file) == os.devnull

    def load(self, name: str) -> Unit:
        """Return a unit with its drop-ins. Raises NotImported."""
        file = None if "/" in name else self._file(name)
        if file is None:
            raise NotImported(f"there is no {name} in {', '.join(map(str, self._paths))}")
        if self._is_masked(name):
            raise NotImported(f"{name} is masked")
        drop_ins: dict[str, Path] = {}
        folders = [path / f"{it}.d" for path in self._paths for it in _names(name)]
        for folder in (*folders, *(path / f"{name.rpartition('.')[2]}.d" for path in self._paths)):
            drop_ins = {it.name: it for it in folder.glob("*.conf")} | drop_ins
        found: list[tuple[str, str, str]] = []
        for one in (file, *(drop_ins[it] for it in sorted(drop_ins))):
            text = self._read(one)
            try:
                found += syntax.settings(text)
            except NotImported as error:
                raise NotImported(f"{one}: {error}") from None
            if len(found) > MAX_SETTINGS:
                raise NotImported(f"{name} has more than {MAX_SETTINGS} settings, the limit")
        return Unit(name, found)


def _template(name: str) -> str:
    prefix, at, _ = name.partition("@")
    return f"{prefix}@.{name.rpartition('.')[2]}" if at else name


def _names(name: str) -> Iterator[str]:
    """Yield the names whose drop-ins apply, such as ``db-.timer`` for ``db-dump.timer``."""
    yield from (name, _template(name))
    stem, _, kind = name.rpartition(".")
    parts = stem.partition("@")[0].split("-")
    for length in range(len(parts) - 1, 0, -1):
        yield f"{'-'.join(parts[:length])}-.{kind}"
