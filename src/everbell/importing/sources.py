"""Finds the crontabs and timers for ``everbell import machine``, and decides which to import.

What isn't imported *stays* with cron or systemd, and the plan shows the reason::

    stays: /etc/crontab:18,19,20,21 (runs the scripts of packages)

Above all, an import must not start a command that doesn't run today, or change what one does. So
this module follows the installed cron's rules about which files and lines it ignores.
"""

import os
import pwd
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from everbell.compat.both_days import NotImported
from everbell.compat.crontab import Crontab, Entry, daemons, files, meanings
from everbell.compat.crontab.installed import Cron
from everbell.compat.systemd.units import Directories
from everbell.config.limited_files import reading
from everbell.domain.errors import UsageError, UserError
from everbell.domain.machines.accounts import expired_accounts
from everbell.importing import record, timer_jobs
from everbell.importing.live_timers import Timer, can_disable
from everbell.importing.packages import packages_of
from everbell.importing.source_files import CRONTAB, CrontabReader, read_unit
from everbell.importing.timer_jobs import label

# The lines with which a distribution runs /etc/cron.daily and the like.
_RUN_PARTS = re.compile(
    r"run-parts\b.{0,500}/etc/cron\.(?:hourly|daily|weekly|monthly|yearly)\b|/run-crons\b"
)
_PERIODIC = re.compile(r"run-parts\s+/etc/periodic/\w+\Z")
"""Alpine has these lines in root's own crontab."""
# A command that is wrapped in `everbell ping`, as by `everbell import crontab --watch`.
_WATCHED = re.compile(r"everbell'? (?:\S+ ){0,4}ping ")


class Table(NamedTuple):
    """A crontab file. ``data`` is its whole content, and ``crontab`` has the lines to import."""

    path: Path
    data: bytes
    crontab: Crontab


class Stays(NamedTuple):
    """Why a file, line or timer is not imported. The checks return this, or what to import."""

    why: str


class Sources:
    """The crontabs and timers to import, and the reasons for leaving the others.

    ``include`` and ``exclude`` are the options of those names. They have paths, or names of files
    and timers. Raises UsageError for a name that matches nothing.
    """

    def __init__(
        self, include: Sequence[str], exclude: Sequence[str], zone: str, now_us: int, cron: Cron
    ) -> None:
        self.cron = cron
        self.tables: list[Table] = []  # the crontabs to import
        # The timers to import, each with the symlinks that enable it. A move removes those.
        self.links: dict[Timer, list[Path]] = {}
        self.stays: dict[str, str] = {}  # the reason for each file, line or timer that stays
        self._include = set(include)
        self._exclude = set(exclude)
        self._seen = set[str]()  # the names that `include` and `exclude` can match
        # What has expired, by user. `_expired` covers accounts and passwords, either of which makes
        # PAM refuse the user. `_closed` has only the accounts, whose jobs fail in Everbell too.
        self._expired = expired(now_us, passwords=True)
        self._closed = expired(now_us)

        # Find the candidates. A timer that an earlier move (--move) has disabled has no links. Omit
        # it, or the plan would list it as "not enabled".
        earlier = record.load()
        done = {original.name for original in earlier}
        paths = _crontab_files()
        timers = {
            timer: links for timer, links in self._timers() if links or label(timer) not in done
        }

        # Files that belong to a package stay, unless --include names them.
        units = {timer: _unit_file(timer, links) for timer, links in timers.items()}
        packages = packages_of([*paths, *units.values()])
        packages.pop(record.ROOT / "etc/crontab", None)  # people add their own lines to it

        for path in paths:
            table = self._unwanted(path, path.name, packages) or self._table(path, zone, now_us)
            if isinstance(table, Stays):
                self.stays[str(path)] = table.why
            else:
                self.tables.append(table)

        # Alpine keeps users' crontabs in /etc/crontabs, and links the spool directory to it.
        # Without that link we haven't read them, so say so.
        other = record.ROOT / "etc/crontabs"
        if (
            other.is_dir()
            and other.resolve() != (record.ROOT / "var/spool/cron/crontabs").resolve()
        ):
            self.stays[str(other)] = "/var/spool/cron/crontabs is not a link to it"

        for timer, links in timers.items():
            verdict = self._unwanted(units[timer], timer.name, packages) or self._timer(
                timer, links
            )
            if isinstance(verdict, Stays):
                self.stays[label(timer)] = verdict.why
            else:
                self.links[timer] = verdict

        # Refuse a mistyped --include or --exclude. The name of something already moved is fine: the
        # user may be repeating the same command.
        moved = {name for original in earlier for name in _spellings(original.timer, original.path)}
        if unknown := sorted({*include, *exclude} - self._seen - moved):
            message = f"this machine has no crontab or enabled timer {unknown[0]!r:.200}"
            raise UsageError(message, hint="--dry-run without it lists them")

    def is_included(self, timer: Timer) -> bool:
        """Return whether --include names one of the timers to import."""
        file = _unit_file(timer, self.links[timer])
        return not self._include.isdisjoint(_spellings(timer.name, str(file)))

    def _unwanted(self, file: Path, name: str, packages: dict[Path, str]) -> Stays | None:
        """Return why a file or timer stays if it is excluded or from a package; otherwise None."""
        names = _spellings(name, str(file))
        self._seen |= names
        if names & self._exclude:
            return Stays("excluded")
        is_snap = name.startswith("snap.") and name.endswith(".timer")
        is_packaged = file in packages or is_snap
        return Stays(PACKAGED) if is_packaged and not names & self._include else None

    def _table(self, path: Path, zone: str, now_us: int) -> Table | Stays:
        """Read a crontab, and return it with the lines to import, or why the whole file stays."""
        system = not files.is_spool(path.parent)  # whether lines have a user column
        cron = self.cron
        if cron == "unknown":
            return Stays("the installed cron is unknown; --dialect names the one that it is like")
        why = daemons.ignored_name(cron, path.name) if system else ""
        if why:
            return Stays(why)

        try:
            with reading(str(path)):
                if why := daemons.ignored_file(cron, path, system=system):
                    return Stays(f"cron ignores it, because {why}")
                data = CRONTAB.read_bytes(path)
            text = CrontabReader()(str(path))
        except UsageError as error:
            return Stays(error.message)
        if b"\0" in data or text != files.decoded(data) or text.count("\n") != data.count(b"\n"):
            return Stays("cron can't read its encoding or its line ends")
        raw = data.decode(errors="surrogateescape")
        if why := daemons.ignored_text(cron, raw, system=system):
            return Stays(f"cron ignores the whole file, because {why}")

        # The file can be imported. Parse it, and decide for each line.
        [crontab], _ = files.read_crontabs(
            str(path),
            lambda _: text,
            zone,
            None,
            now_us,
            system=system,
            dialect=daemons.dialect_of(cron),
            cron=cron,
        )
        author = "root" if system else path.name
        bad = daemons.bad_lines(cron, raw, system=system)
        for number in daemons.unread_lines(cron, data, system=system):
            bad[number] = f"comes too late: {daemons.COMMENTS_LIMIT}"
        different = meanings.different_lines(cron, crontab, text)
        entries = []
        reasons = {}
        for entry in crontab.entries:
            fault = bad.get(entry.line, "")
            difference = different.get(entry.line, "")
            verdict = self._line(entry, author, fault, difference)
            if isinstance(verdict, Stays):
                reasons[entry.line] = verdict.why
            else:
                entries.append(verdict)

        self._leave_lines(path, reasons)
        findings = tuple(finding for finding in crontab.findings if finding.line not in reasons)
        return Table(path, data, replace(crontab, entries=tuple(entries), findings=findings))

    def _leave_lines(self, path: Path, reasons: dict[int, str]) -> None:
        """Add lines to ``stays``, with one entry for all that have the same reason."""
        for why in dict.fromkeys(reasons.values()):
            numbers = ",".join(str(line) for line, reason in reasons.items() if reason == why)
            self.stays[f"{path}:{numbers}"] = why

    def _line(self, entry: Entry, author: str, fault: str, difference: str) -> Entry | Stays:
        """Return a line if it can be imported, or else why it stays.

        ``author`` is the user who wrote the crontab. ``fault`` says why cron refuses the line, and
        ``difference`` how cron reads it differently than we do; both are "" if there is no problem.
        """
        expiry = self._expired.get(entry.user or author)
        # BusyBox never asks PAM, and cronie doesn't for root's lines in the system's files. These
        # lines run despite any expiry. A job would too, unless the account itself has expired.
        if self.cron == "busybox" or (self.cron, entry.user) == ("cronie", "root"):
            if why := self._closed.get(entry.user or author):
                return Stays(f"its job would fail, because {why}")
            expiry = None

        if expiry:
            return Stays(f"cron doesn't run it, because {expiry}")
        if fault:
            return Stays(f"cron doesn't run it, because it {fault}")
        if why := takes_secret(author, entry) or difference:
            return Stays(why)
        if (entry.user and _RUN_PARTS.search(entry.command)) or _PERIODIC.match(entry.command):
            return Stays("runs the scripts of packages")
        return Stays("reports to Everbell with `ping`") if _WATCHED.search(entry.command) else entry

    def _timer(self, timer: Timer, links: list[Path]) -> list[Path] | Stays:
        """Return a timer's symlinks if removing them would disable it, or else why it stays."""
        if not links:
            return Stays("not enabled")
        if why := self._expired.get(timer.user):
            return Stays(why)

        for link in links:
            if not can_disable(timer, [link]):
                return Stays(f"{link.parent} enables it, so it can't be disabled")
        return links

    def _timers(self) -> Iterator[tuple[Timer, list[Path]]]:
        """Yield the timers of the system and of each user, with the symlinks that enable them."""
        everyone = [Directories(timer_jobs.DEFAULT, read_unit)]
        # In reverse, so that the first of several accounts with one id wins.
        accounts = {account.pw_uid: account for account in reversed(pwd.getpwall())}
        for account in accounts.values():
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
            for name in sorted({*units.timers(), *(link.name for link in links)}):
                yield Timer(name, units), [link for link in links if link.name == name]


PACKAGED = "installed by packages; --include NAME imports one"


def is_crons(path: str) -> bool:
    """Return whether a path is one that cron reads, and not a copy of a crontab."""
    cron_paths = ("etc/crontab", "etc/cron.d", "var/spool/cron")
    return any(Path(path).is_relative_to(record.ROOT / name) for name in cron_paths)


def _unit_file(timer: Timer, links: Sequence[Path]) -> Path:
    """Return a timer's file, or else a link that enables it."""
    if file := timer.units.file(timer.name):
        return file
    return links[0] if links else Path()


def _spellings(name: str, path: str) -> set[str]:
    """Return the ways in which --include and --exclude can name a file or timer."""
    return {name, name.removesuffix(".timer"), path} - {""}


def _crontab_files() -> list[Path]:
    spool = record.ROOT / "var/spool/cron"
    cron_d = record.ROOT / "etc/cron.d"
    with reading(str(spool)):
        # A cron that has a directory below the spool reads only that one.
        folders = [path for path in sorted(spool.glob("*")) if files.is_spool(path)] or [spool]
        paths = [
            path for folder in folders if folder.is_dir() for path in files.spool_files(folder)
        ]

    # If two crontabs want the same job name, the later one's job gets a suffix. Let root go first.
    paths.sort(key=lambda path: path.name != "root")
    paths += [record.ROOT / "etc/crontab", *sorted(cron_d.glob("[!.]*"))]
    return [path for path in paths if path.is_file()]


def _lines(path: Path) -> list[str]:
    try:
        return CRONTAB.read_bytes(path).decode(errors="replace").split("\n")
    except OSError, UserError:
        return []


def expired(now_us: int, *, passwords: bool = False) -> dict[str, str]:
    """Return what has expired, by the name of a local account."""
    shadow = "\n".join(_lines(record.ROOT / "etc/shadow"))
    return expired_accounts(shadow, now_us, passwords=passwords)


def files_with_limits() -> list[Path]:
    """Return the files in which PAM sets limits for cron's commands."""
    folder = record.ROOT / "etc/security"
    paths = (folder / "limits.conf", *sorted(folder.glob("limits.d/*.conf")))
    return [path for path in paths if _has_settings(path)]


def _has_settings(path: Path) -> bool:
    return any(line.partition("#")[0].strip() for line in _lines(path))


def takes_secret(author: str, line_or_jobs: object) -> str:
    """Return why a line or job stays if it would give a user one of the project's secrets.

    Cron and systemd don't know ``${secret.NAME}``, but a job replaces it with the secret's value.
    So a user could put it into their crontab, and wait for root to import it. "" = no such risk.
    """
    is_taken = author != "root" and "${secret." in repr(line_or_jobs)
    return f"it would give {author} a secret of Everbell" if is_taken else ""
