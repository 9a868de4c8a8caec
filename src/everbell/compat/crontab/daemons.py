"""Says which files and lines this machine's cron doesn't run, and why.

The rules are those of database.c, user.c and entry.c, in Debian's cron and in cronie, and of
BusyBox's crond.c. A machine without cron gets Debian's. The ``ignored_`` functions return "" for
what cron runs. ``system`` means a crontab with a user column, as in /etc/cron.d.
"""

import pwd
import re
import stat
from pathlib import Path

from everbell.compat.both_days import MONTHS, WEEKDAYS
from everbell.compat.crontab.installed import Cron
from everbell.compat.crontab.model import Dialect
from everbell.compat.crontab.moved import ENTRY, lines_of

MAX_COMMAND = 998
"""Bytes of a command in Debian's cron."""
MAX_COMMENTS = 32_768
"""Bytes of comments and blanks in a row that cronie skips in a user's crontab: its MAX_GARBAGE."""
COMMENTS_LIMIT = (
    f"cronie stops reading a user's crontab after {MAX_COMMENTS:,} bytes of comments in a row"
)
_LIKE_DEBIAN = ("debian", "none")
_NAME = re.compile(r"[A-Za-z0-9_-]+\Z")
_CRONIE_SKIPS = re.compile(r"[.#]|.*(?:~|.\.rpm(?:save|orig|new))\Z")
_WORDS = {"reboot", "yearly", "annually", "monthly", "weekly", "daily", "midnight", "hourly"}
_FIELDS = ((0, 59, ()), (0, 23, ()), (1, 31, ()), (1, 12, MONTHS), (0, 7, WEEKDAYS))
# One item of a time field, such as `*/5` or `mon-fri`. The groups are first, last and step.
_RANGE = re.compile(r"(?:\*|([^\W_]+)(?:-([^\W_]+))?)(?:/([^\W_]*))?", re.ASCII)
# `NAME = value`. The value (`_VALUE`) is completely quoted, or doesn't begin with a quote.
_SETTING = re.compile(r"""(?:"[^"]*"|'[^']*'|[^\s=]+)\s*=\s*(.*)""", re.DOTALL)
_VALUE = re.compile(r"""(?:"[^"]*"\s*|'[^']*'\s*|[^"'].*)\Z""", re.DOTALL)


def dialect_of(cron: Cron) -> Dialect:
    """Return the dialect in which the files of a cron are parsed."""
    return "busybox" if cron == "busybox" else "cron"


def ignored_name(cron: Cron, name: str) -> str:
    """Return why cron skips a file of /etc/cron.d because of its name."""
    is_skipped = not _NAME.match(name) if cron in _LIKE_DEBIAN else _CRONIE_SKIPS.match(name)
    return "cron ignores this name" if is_skipped else ""


def ignored_file(cron: Cron, path: Path, *, system: bool) -> str:
    """Return why cron skips a file because of its user, owner, mode or links. Raises OSError."""
    account = None if system else _account(path.name)
    if not system and account is None:
        return "there is no such user"
    status = path.stat()
    link = path.lstat()
    if cron == "busybox":
        if system:
            return "BusyBox reads only the crontabs of users"
        if "." in path.name:
            return "its name has a dot"
        return "it doesn't belong to root" if status.st_uid else ""
    mode = stat.S_IMODE(status.st_mode)
    user_uid = account.pw_uid if account else 0
    others_can_write = mode & (stat.S_IWGRP | stat.S_IWOTH)
    if status.st_uid not in {0, user_uid} or (system and others_can_write):
        return f"a user other than {'root' if system else path.name} can write it"
    if cron == "cronie":
        # The owner must be able to read. Beyond that, only the bits of 0644 are allowed.
        is_wrong = mode & 0o7533 != 0o400
        is_link = not system and status.st_nlink > 1
    else:
        is_wrong = not system and mode != 0o600
        is_link = status.st_nlink > 1 or (path.is_symlink() and (not system or link.st_uid > 0))
    if is_wrong:
        return f"its mode is {mode:04o}"
    return "it is a link" if is_link else ""


def ignored_text(cron: Cron, text: str, *, system: bool) -> str:
    """Return why cron skips a whole file because of one line, as Debian's does."""
    bad = bad_lines(cron, text, system=system) if cron in _LIKE_DEBIAN else {}
    return next((f"line {number} {why}" for number, why in bad.items()), "")


def last_read_line(cron: Cron, data: bytes, *, system: bool) -> int | None:
    """Return the number of the last line that cron reads; None = it reads the whole file."""
    if cron != "cronie" or system:
        return None
    skipped = 0
    for index, line in enumerate(lines_of(data.removesuffix(b"\n"))):
        code = line.lstrip(" \t")
        is_comment = not code or code.startswith("#")
        indent = len(line) - len(code)
        # One more byte counts: a comment's newline, or the first character of any other line.
        skipped += (len(line) if is_comment else indent) + 1
        if skipped > MAX_COMMENTS:
            return index
        if not is_comment:
            skipped = 0
    return None


def unread_lines(cron: Cron, data: bytes, *, system: bool) -> list[int]:
    """Return the numbers of the lines with a command that come after the last one cron reads."""
    last = last_read_line(cron, data, system=system)
    if last is None:
        return []
    numbered = enumerate(lines_of(data), 1)
    return [number for number, line in numbered if number > last and ENTRY.match(line)]


def bad_lines(cron: Cron, text: str, *, system: bool) -> dict[int, str]:
    """Return what is wrong with each line that cron refuses, by its number."""
    lines = text.split("\n")
    faults = {}
    for number, raw in enumerate(lines, 1):
        line = raw.lstrip(" \t")
        if not line or line.startswith("#"):
            continue
        previous = lines[number - 2] if number > 1 else ""
        if cron == "busybox" and (previous.endswith("\\") or raw.endswith("\\")):
            faults[number] = "is joined to another line by a backslash"
        elif number == len(lines) and cron != "busybox":
            faults[number] = "has no newline at its end"
        elif why := _bad_line(cron, line, system=system):
            faults[number] = why
    return faults


def _bad_line(cron: Cron, line: str, *, system: bool) -> str:
    cronie = cron == "cronie"
    setting = _SETTING.match(line)
    # Only cronie accepts an empty value without quotes, as in `MAILTO=`.
    if setting and (_VALUE.match(setting[1]) or (cronie and not setting[1])):
        return ""
    if cronie:
        line = line.removeprefix("-").lstrip()  # `-0 3 * * * ...` keeps a line out of its log
    times = 1 if line.startswith("@") else len(_FIELDS)
    command_at = times + 1 if system else times
    words = re.split(r"[ \t]+", line, maxsplit=command_at)
    if len(words) <= command_at:
        return "is not a complete crontab line"
    if times == 1:
        is_valid = words[0][1:] in _WORDS
    else:
        pairs = zip(words, _FIELDS, strict=False)
        # In cronie, `0~30` is a random value. We don't check such a field.
        is_valid = all((cronie and "~" in word) or _is_field(word, *rule) for word, rule in pairs)
    if not is_valid:
        return "has times that cron can't read"
    if system and _account(words[times]) is None:
        return f"names the user {words[times]:.40}, who doesn't exist"
    is_long = cron in _LIKE_DEBIAN and len(words[-1].encode(errors="replace")) > MAX_COMMAND
    return "has a command that is too long" if is_long else ""


def _is_field(field: str, low: int, high: int, names: tuple[str, ...]) -> bool:
    def is_value(word: str) -> bool:
        return low <= int(word[:9]) <= high if word.isdigit() else word.lower() in names

    for part in field.split(","):
        match = _RANGE.match(part)
        if match is None:
            return False
        first, last, step = match.groups()
        if not all(is_value(word) for word in (first, last) if word):
            return False
        is_single_value = first and not last
        if step is not None and (is_single_value or not step.isdigit() or not step.strip("0")):
            return False
        # Cron ignores the field from an unknown character on, as in `5#2,6`. But `5-` is an error.
        if rest := part[match.end() :]:
            is_open_range = is_single_value and rest.startswith("-")
            return not is_open_range
    return True


def _account(name: str) -> pwd.struct_passwd | None:
    try:
        return pwd.getpwnam(name)
    except KeyError, ValueError:
        return None
