"""Finds the crontabs and timers that run on this machine, and decides which of them stay."""

from __future__ import annotations

import os
import pwd
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from everbell.cli.importing import import_systemd
from everbell.cli.importing.import_systemd import Timer, read_unit
from everbell.cli.importing.moving import record
from everbell.cli.importing.moving.packages import packages_of
from everbell.cli.input_files import CRONTAB, CrontabReader, reading
from everbell.cli.messages import UsageError
from everbell.compat.both_days import NotImported
from everbell.compat.crontab import Crontab, Entry, files
from everbell.compat.systemd.accounts import account_of
from everbell.compat.systemd.units import Directories
from everbell.domain.errors import UserError
from everbell.domain.job import US

_RUN_PARTS = re.compile(r"run-parts\b.*/etc/cron\.(?:hourly|daily|weekly|monthly|yearly)\b")
_WATCHED = re.compile(r"everbell'? (?:\S+ ){0,4}ping ")


class Table(NamedTuple):
    """A crontab: its content, and the entries to import."""

    path: Path
    data: bytes
    crontab: Crontab


class Sources:
    """What to import, and what ``stays`` with the reason.

    ``include`` and ``exclude`` have paths, or names of files and timers. ``links`` enable each
    timer. Raises UsageError for a name that matches nothing.
    """

    def __init__(
        self, include: Sequence[str], exclude: Sequence[str], zone: str, now_us: int
    ) -> None:
        self.tables: list[Table] = []
        self.links: dict[Timer, list[Path]] = {}
        self.stays: dict[str, str] = {}
        self._include, self._exclude, self._seen = set(include), set(exclude), set[str]()
        self._expired = _expired_accounts(now_us)
        paths, timers = _crontab_files(), dict(self._timers())
        units = {it: it.units.file(it.name) or links[0] for it, links in timers.items()}
        packages = packages_of([*paths, *units.values()])
        packages.pop(record.ROOT / "etc/crontab", None)  # people add their own lines to it
        for path in paths:
            if why := self._unwanted(path, path.name, packages) or _ignored(path):
                self.stays[str(path)] = why
            else:
                self._read(path, zone, now_us)
        for timer, links in timers.items():
            if why := self._unwanted(units[timer], timer.name, packages) or _fixed(timer, links):
                self.stays[label(timer)] = why
            else:
                self.links[timer] = links
        # What is included may have been moved already.
        moved = {name for it in record.load() for name in _spellings(it.timer, it.path)}
        if unknown := sorted({*include, *exclude} - self._seen - moved):
            message = f"this machine has no crontab or enabled timer {unknown[0]!r:.200}"
            raise UsageError(message, hint="--dry-run without it lists them")

    def _unwanted(self, file: Path, name: str, packages: dict[Path, str]) -> str:
        names = _spellings(name, str(file))
        self._seen |= names
        if names & self._exclude:
            return "excluded"
        is_snap = name.startswith("snap.") and name.endswith(".timer")
        is_packaged = file in packages or is_snap
        return PACKAGED if is_packaged and not names & self._include else ""

    def _read(self, path: Path, zone: str, now_us: int) -> None:
        try:
            with reading(str(path)):
                data = CRONTAB.read_bytes(path)
            text = CrontabReader()(str(path))
        except UsageError as error:
            self.stays[str(path)] = error.message
            return
        if b"\0" in data or text != files.decoded(data) or text.count("\n") != data.count(b"\n"):
            self.stays[str(path)] = "cron can't read its encoding or its line ends"
            return
        system = not files.is_spool(path.parent)
        [found], _ = files.read_crontabs(
            str(path), lambda _: text, zone, None, now_us, system=system
        )
        if found.errors and found.errors[0].code == "unsafe":
            self.stays[str(path)] = "cron ignores it, because others than root can write it"
            return
        author = "root" if system else path.name
        left = {it.line: why for it in found.entries if (why := _line_stays(it, author))}
        for it in found.entries:
            if (user := it.user or author) in self._expired:
                left[it.line] = f"cron doesn't run it, because the account {user} has expired"
        for why in dict.fromkeys(left.values()):
            self.stays[f"{path}:{','.join(str(it) for it in left if left[it] == why)}"] = why
        entries = tuple(it for it in found.entries if it.line not in left)
        findings = tuple(it for it in found.findings if it.line not in left)
        self.tables.append(Table(path, data, replace(found, entries=entries, findings=findings)))

    def _timers(self) -> Iterator[tuple[Timer, list[Path]]]:
        everyone = [Directories(import_systemd.DEFAULT, read_unit)]
        for account in {it.pw_uid: it for it in reversed(pwd.getpwall())}.values():
            folder = record.ROOT / account.pw_dir.lstrip("/") / ".config/systemd/user"
            if not os.path.isdir(folder):  # noqa: PTH112 - also False without the right to look
                continue
            try:
                units = Directories(folder, read_unit)
            except NotImported as error:
                self.stays[str(folder)] = str(error)
                continue
            if units.account and units.account.pw_uid == account.pw_uid:
                everyone.append(units)
            else:
                self.stays[f"the timers of {account.pw_name}"] = f"{units.user} owns {folder}"
        for units in everyone:
            links = units.links()
            for name in sorted({it.name for it in links}):
                yield Timer(name, units), [it for it in links if it.name == name]


PACKAGED = "installed by packages; --include NAME imports one"


def label(timer: Timer) -> str:
    """Return what people call a timer."""
    return record.Original(timer=timer.name, user=user_of(timer)).name


def user_of(timer: Timer) -> str:
    """Return the user whose own timer it is; "" = the system's."""
    return timer.units.user if timer.units.account else ""


def is_crons(path: str) -> bool:
    """Return whether a path is one that cron reads, and not a copy of a crontab."""
    places = ("etc/crontab", "etc/cron.d", "var/spool/cron")
    return any(Path(path).is_relative_to(record.ROOT / it) for it in places)


def _spellings(name: str, path: str) -> set[str]:
    return {name, name.removesuffix(".timer"), path} - {""}


def _crontab_files() -> list[Path]:
    spool, cron_d = record.ROOT / "var/spool/cron", record.ROOT / "etc/cron.d"
    with reading(str(spool)):
        # A cron that has a directory below the spool reads only that one.
        inner = [it for it in sorted(spool.glob("*")) if files.is_spool(it)] or [spool]
        found = [it for folder in inner if folder.is_dir() for it in files.spool_files(folder)]
    found.sort(key=lambda it: it.name != "root")  # the first one keeps the shorter names
    found += [record.ROOT / "etc/crontab", *sorted(cron_d.glob("[!.]*"))]
    return [it for it in found if it.is_file()]


def _lines(path: Path) -> list[str]:
    try:
        return CRONTAB.read_bytes(path).decode(errors="replace").split("\n")
    except (OSError, UserError):
        return []


def _expired_accounts(now_us: int) -> set[str]:
    """Return the local accounts whose day of expiry has come, see shadow(5)."""
    entries = (line.split(":") for line in _lines(record.ROOT / "etc/shadow"))
    today = now_us // (86_400 * US)
    return {it[0] for it in entries if len(it) > 7 and it[7].isdecimal() and int(it[7]) <= today}


def files_with_limits() -> list[Path]:
    """Return the files in which PAM sets limits for cron's commands."""
    folder = record.ROOT / "etc/security"
    found = (folder / "limits.conf", *sorted(folder.glob("limits.d/*.conf")))
    return [it for it in found if any(line.partition("#")[0].strip() for line in _lines(it))]


def _ignored(path: Path) -> str:
    """Return why cron doesn't run a file; "" if it does."""
    if not files.is_spool(path.parent):
        return "" if files.CRON_D_NAME.match(path.name) else "Debian's cron ignores this name"
    status, account = path.lstat(), account_of(path.name)
    if account is None or account.pw_name != path.name:
        return "cron ignores it, because there is no such user"
    if status.st_uid not in {0, account.pw_uid} or status.st_mode & 0o077 or status.st_nlink > 1:
        return "cron ignores it, because its owner or mode is wrong, or it is a link"
    return ""


def takes_secret(author: str, what: object) -> str:
    """Return why a line or job stays if it would give a user one of the project's secrets."""
    is_taken = author != "root" and "${secret." in repr(what)
    return f"it would give {author} a secret of Everbell" if is_taken else ""


def _line_stays(entry: Entry, author: str) -> str:
    if why := takes_secret(author, entry):
        return why
    if entry.user and _RUN_PARTS.search(entry.command):
        return "runs the scripts of packages"
    if entry.user and account_of(entry.user) is None:
        return f"there is no user {entry.user}"
    return "reports to Everbell with `ping`" if _WATCHED.search(entry.command) else ""


def _fixed(timer: Timer, links: Sequence[Path]) -> str:
    """Return why a timer can't be switched off; "" if it can."""
    account = timer.units.account
    homes = [account.pw_dir.lstrip("/")] if account else ["etc", "run"]
    for link in links:
        if not link.is_symlink() or not any(link.is_relative_to(record.ROOT / it) for it in homes):
            return f"{link.parent} enables it, so it can't be disabled"
    return ""
