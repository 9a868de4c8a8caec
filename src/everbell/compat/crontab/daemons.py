"""Says which files and lines this machine's cron doesn't run, and why.

The rules are those of database.c, user.c and entry.c, in Debian's cron and in cronie. Each
function returns "" for what cron runs.
"""

from __future__ import annotations

import pwd
import re
import stat
from pathlib import Path

from everbell.compat.crontab import environment

MAX_COMMAND = 998
"""Bytes of a command in Debian's cron."""
_NAME = re.compile(r"[A-Za-z0-9_-]+\Z")
_CRONIE_SKIPS = re.compile(r"[.#]|.*(?:~|.\.rpm(?:save|orig|new))\Z")
_WORDS = {"reboot", "yearly", "annually", "monthly", "weekly", "daily", "midnight", "hourly"}
_MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_DAYS = ("sun", "mon", "tue", "wed", "thu", "fri", "sat")
_FIELDS = ((0, 59, ()), (0, 23, ()), (1, 31, ()), (1, 12, _MONTHS), (0, 7, _DAYS))
_RANGE = re.compile(r"(?:\*|([^\W_]+)(?:-([^\W_]+))?)(?:/([^\W_]*))?", re.ASCII)
_SETTING = re.compile(r"""(?:"[^"]*"|'[^']*'|[^\s=]+)\s*=\s*(.*)""", re.DOTALL)
_VALUE = re.compile(r"""(?:"[^"]*"\s*|'[^']*'\s*|[^"'].*)\Z""", re.DOTALL)


def is_cronie() -> bool:
    """Return whether cronie is installed. On SUSE, only its spool has another name."""
    return environment.has_crond() or (environment.ROOT / "var/spool/cron/tabs").is_dir()


def ignored_name(name: str) -> str:
    """Return why cron skips a file of /etc/cron.d because of its name."""
    is_skipped = _CRONIE_SKIPS.match(name) if is_cronie() else not _NAME.match(name)
    return "cron ignores this name" if is_skipped else ""


def ignored_file(path: Path, *, system: bool) -> str:
    """Return why cron skips a file because of its user, owner, mode or links. Raises OSError."""
    account = None if system else _account(path.name)
    if not system and account is None:
        return "there is no such user"
    status, link = path.stat(), path.lstat()
    mode = stat.S_IMODE(status.st_mode)
    if status.st_uid not in {0, account.pw_uid if account else 0} or (system and mode & 0o022):
        return f"a user other than {'root' if system else path.name} can write it"
    if is_cronie():
        is_wrong, is_link = mode & 0o7533 != 0o400, not system and status.st_nlink > 1
    else:
        is_wrong = not system and mode != 0o600
        is_link = status.st_nlink > 1 or (path.is_symlink() and (not system or link.st_uid > 0))
    return f"its mode is {mode:04o}" if is_wrong else "it is a link" if is_link else ""


def ignored_text(text: str, *, system: bool) -> str:
    """Return why cron skips a whole file because of one line, as Debian's does."""
    bad = {} if is_cronie() else bad_lines(text, system=system)
    return next((f"line {number} {why}" for number, why in bad.items()), "")


def bad_lines(text: str, *, system: bool) -> dict[int, str]:
    """Return what is wrong with each line that cron refuses, by its number."""
    lines, cronie = text.split("\n"), is_cronie()
    found = {}
    for number, raw in enumerate(lines, 1):
        line = raw.lstrip(" \t")
        if not line or line.startswith("#"):
            continue
        if number == len(lines):
            found[number] = "has no newline at its end"
        elif why := _bad_line(line, system=system, cronie=cronie):
            found[number] = why
    return found


def reads_differently(schedule: str) -> bool:
    """Return whether cron ignores the end of a field, as of ``5#2``, which a job would obey."""
    return "#" in schedule or ("~" in schedule and not is_cronie())


def _bad_line(line: str, *, system: bool, cronie: bool) -> str:
    setting = _SETTING.match(line)
    if setting and (_VALUE.match(setting[1]) or (cronie and not setting[1])):
        return ""
    if cronie:
        line = line.removeprefix("-").lstrip()
    times = 1 if line.startswith("@") else len(_FIELDS)
    words = re.split(r"[ \t]+", line, maxsplit=times + system)
    if len(words) <= times + system:
        return "is not a complete crontab line"
    if times == 1:
        is_valid = words[0][1:] in _WORDS
    else:
        pairs = zip(words, _FIELDS, strict=False)
        is_valid = all((cronie and "~" in it) or _is_field(it, *rule) for it, rule in pairs)
    if not is_valid:
        return "has times that cron can't read"
    if system and _account(words[times]) is None:
        return f"names the user {words[times]:.40}, who doesn't exist"
    is_long = not cronie and len(words[-1].encode(errors="replace")) > MAX_COMMAND
    return "has a command that is too long" if is_long else ""


def _is_field(field: str, low: int, high: int, names: tuple[str, ...]) -> bool:
    def is_value(word: str) -> bool:
        return low <= int(word[:9]) <= high if word.isdigit() else word.lower() in names

    for part in field.split(","):
        if (found := _RANGE.match(part)) is None:
            return False
        first, last, step = found.groups()
        if not all(is_value(it) for it in (first, last) if it):
            return False
        if step is not None and ((first and not last) or not step.isdigit() or not step.strip("0")):
            return False
        if rest := part[found.end() :]:  # cron skips it, and the other parts
            return rest[0] != "-" or not first or bool(last)
    return True


def _account(name: str) -> pwd.struct_passwd | None:
    try:
        return pwd.getpwnam(name)
    except (KeyError, ValueError):
        return None
