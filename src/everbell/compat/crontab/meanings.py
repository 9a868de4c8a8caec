"""Finds valid lines that mean something else to the installed cron than to an import.

The rules may name a line that would have worked. That is harmless, because it stays in cron.
"""

import re
from collections.abc import Iterator

from everbell.compat.crontab.installed import Cron
from everbell.compat.crontab.model import Crontab, Entry, Source
from everbell.compat.crontab.parse import TO_SUNDAY, variable_of
from everbell.domain.shell.lines import read_line

_FLAGS = re.compile(r"\s(-[nqs]+)\s+\Z")
_BUSYBOX_SETTING = re.compile(r"""\s*(?:MAILTO=[^\s#]*|SHELL=[^\s"'#]+)[ \t]*\Z""")


def different_lines(cron: Cron, crontab: Crontab, text: str) -> dict[int, str]:
    """Return the entries that cron reads differently than an import: the reason, by line number.

    A variable that cron reads differently affects all entries below it, until it is set again.
    """
    entries = {entry.line: entry for entry in crontab.entries}
    variable_reasons: dict[str, str] = {}
    reasons = {}
    for number, line in enumerate(text.split("\n"), 1):
        if entry := entries.get(number):
            entry_reasons = filter(None, _of_entry(cron, entry, line, crontab.source))
            if why := next(entry_reasons, "") or next(iter(variable_reasons.values()), ""):
                reasons[number] = why
        elif variable := variable_of(line):
            name, value = variable
            variable_reasons.pop(name, None)
            if why := _of_variable(cron, name, value, line):
                variable_reasons[name] = why
    return reasons


def of_command(cron: Cron, command: str, *, uses_percent: bool) -> str:
    """Return how cron changes a command; "" = it doesn't.

    ``uses_percent``: the line relies on the meaning that other crons give to ``%``.
    """
    if cron == "debian" and "\\\\" in command:
        return "Debian's cron reads `\\\\` as one backslash, and a job keeps both"
    if cron == "busybox" and uses_percent:
        return "BusyBox gives `%` no special meaning"
    if cron == "busybox" and "#" in command and not _is_comment_at(command, command.index("#")):
        return "BusyBox ends the command at `#`, and a job would not"
    return ""


def _is_comment_at(command: str, position: int) -> bool:
    line = read_line(command)
    return line.is_sure and position in line.comment_starts


def _of_entry(cron: Cron, entry: Entry, line: str, source: Source) -> Iterator[str]:
    # This rule applies even if no cron is installed. The others describe the installed cron.
    if "#" in entry.schedule or ("~" in entry.schedule and cron != "cronie"):
        yield "cron ignores what follows `#` or `~` in its times, and a job would not"
    if cron == "none":
        return
    start = line[: entry.command_at]
    command = line[entry.command_at :]
    yield of_command(cron, entry.command, uses_percent="%" in command and source.dialect == "cron")
    if line.endswith("\r"):
        yield "cron passes the carriage return at its end to the command"
    if entry.stdin == "\n" and command.endswith("%") and not command.endswith("%%"):
        yield "after a final `%`, cron gives the command no input, and a job an empty line"
    flags = _FLAGS.search(start)
    if flags and (cron, flags[1]) != ("cronie", "-n"):
        yield f"this cron doesn't know `{flags[1]}`, so the command doesn't run"
    if cron == "busybox":
        yield of_busybox_days(start.split())
    elif days := TO_SUNDAY.search(start):
        yield f"cron may read `{days[0]}` as no day at all; `{days[1]}-7` includes Sunday"
    zones = {zone.removeprefix("Etc/") for zone in (entry.timezone, source.timezone)}
    if cron != "cronie" and len(zones) > 1:
        yield "this cron ignores CRON_TZ, and a job would obey it"
    if cron != "cronie" and entry.jitter_s:
        yield "this cron ignores RANDOM_DELAY, and a job would obey it"


def of_busybox_days(fields: list[str]) -> str:
    """Return how BusyBox misreads the days of these time fields; "" = it doesn't."""
    if len(fields) < 5:
        return ""
    day = fields[2]
    weekday = fields[4]
    if "7" in weekday:
        return "BusyBox doesn't read 7 as Sunday"
    if "*/" in day and day != "*/1":
        return "BusyBox counts the steps of days from 0, and a job from 1"
    if "*" not in {day, weekday} and ("*" in day or not weekday.isalnum()):
        return "BusyBox has its own rule for a day of the month together with weekdays"
    return ""


def _of_variable(cron: Cron, name: str, value: str, line: str) -> str:
    if cron == "busybox" and not _BUSYBOX_SETTING.match(line):
        return f"BusyBox may not set {name:.40} as it is written, and a job would"
    if cron == "debian" and name == "USER":
        return "Debian's cron passes USER from the crontab, and a job gets the name of its user"
    is_quoted_twice = len(value) > 1 and value[0] == value[-1] and value[0] in "\"'"
    if cron == "debian" and (value != value.rstrip() or is_quoted_twice):
        return f"Debian's cron drops the final spaces or inner quotes of {name:.40}"
    return ""
