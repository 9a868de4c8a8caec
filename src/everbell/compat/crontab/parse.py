"""Parses a crontab as Debian's cron does (crontab(5), Vixie cron 3.0).

It also accepts what cronie (CRON_TZ, RANDOM_DELAY, ``-``) and the BSDs (``-n``, ``-q``, ``-s``)
add, with a finding for each. BusyBox and supercronic read some lines differently, so they are
dialects that the caller chooses.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from everbell.compat.crontab.differences import of_entry, of_file
from everbell.compat.crontab.foreign import foreign_format
from everbell.compat.crontab.model import Crontab, Entry, Finding, Level, Source
from everbell.compat.crontab.names import Names
from everbell.domain.errors import ScheduleError
from everbell.domain.fields import MAX_TEXT
from everbell.domain.machines import AT_BOOT
from everbell.domain.schedule import Schedule, parse_schedule

_SETTING = re.compile(r"""\s*(?:"([^"]*)"|'([^']*)'|([^\s="']+))\s*=\s*(.*)\Z""", re.DOTALL)
_VALUE = re.compile(r"""(?:"([^"]*)"|'([^']*)')\s*\Z""")
_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*\Z")
_FIELDS = re.compile(r"(\S+\s+\S+\s+\S+\s+\S+\s+\S+)(?:\s+|\Z)")
_TIME_FIELD = r"(?:[\d*?][\w*?/,#-]*|(?i:sun|mon|tue|wed|thu|fri|sat)(?:[,#-]\S+)?)"
_LONG_FIELDS = re.compile(rf"(\S+(?:\s+\S+){{4}}(?:\s+{_TIME_FIELD}){{0,2}})(?:\s+|\Z)")
# At the end of a range, Sunday is the last day of the week.
_TO_SUNDAY = re.compile(r"\b(mon|tue|wed|thu|fri|sat|[1-6])-sun\b", re.IGNORECASE)
_WORD = re.compile(r"(\S+)(?:\s+|\Z)")
_USER = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@-]*\$?\Z")
_FLAGS = re.compile(r"-[nqs]+\s+")
_SIXTH = re.compile(r"[*?]\S*\s|[0-9*,/?-]+\s")
# A disabled entry, such as `# 0 4 * * * root tool`, does not describe the next one.
_OFF = re.compile(r"(?:@\w+|[\d*][\d*/,~-]*(?:\s+[\d*][\d*/,~-]*){2}(?:\s+[\w*/,#?-]+){2})\s+\S")
_HEAD = re.compile(r"m(?:in\w*)?\s+h(?:our|r)?\b", re.IGNORECASE)
_ART = re.compile(r"[.|┌│*]\s?[-|.─*\s]|-{3}|={3}|#{3}")
_SYSTEM_USERS = frozenset({"root", "www-data", "nobody", "daemon"})
# Cron sets these from the passwd file, whatever a crontab says.
_FIXED = frozenset({"LOGNAME", "USER"})


def parse_crontab(text: str, source: Source, names: Names | None = None) -> Crontab:
    """Parse a crontab. Lines that can't be parsed become findings with the level ``error``.

    The files of one import share ``names``, so that no two jobs get the same name.
    """
    reader = _Reader(source, names or Names())
    lines = text.split("\n")
    for number, line in enumerate(lines, 1):
        reader.read(number, line)
    is_bad = any(one.level == "error" for one in reader.findings)
    if is_bad and not reader.entries and (foreign := foreign_format(text)):
        message = f"{source.name} looks like {foreign[0]}, not a crontab"
        found = Finding(level="error", code="foreign", message=message, hint=foreign[1])
        return Crontab(source=source, entries=(), findings=(found,))
    if lines[-1].strip() and not lines[-1].lstrip().startswith("#"):
        reader.report(
            "warning",
            "no_line_end",
            "the last line has no newline: cron ignores it",
            line=len(lines),
            hint="it is imported; check that the command should run",
        )
    findings = (*of_file(source, reader.entries), *reader.findings)
    ordered = sorted(findings, key=lambda one: one.line)
    return Crontab(
        source=source,
        is_blank=not text.strip(),
        entries=tuple(reader.entries),
        findings=tuple(ordered),
    )


class _Refused(Exception):
    """A line that can't be imported; ``column`` counts from 1."""

    def __init__(self, code: str, message: str, column: int, hint: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.column = column
        self.hint = hint


class _Reader:
    """The state after the lines read so far: variables, time zone, comments, entries, findings."""

    def __init__(self, source: Source, names: Names) -> None:
        self.source = source
        self.entries: list[Entry] = []
        self.findings: list[Finding] = []
        self._env: dict[str, str] = {}
        self._zone = source.timezone
        self._jitter_s = 0.0
        self._comments: list[str] = []
        self._names = names

    def report(self, level: Level, code: str, message: str, *, line: int, hint: str = "") -> None:
        """Add a finding about a line."""
        self.findings.append(Finding(level=level, code=code, message=message, line=line, hint=hint))

    def read(self, number: int, raw: str) -> None:
        """Read one line."""
        line = raw.removesuffix("\r")
        if line != raw and line.strip():
            self.report(
                "warning",
                "carriage_return",
                "the carriage return at the end is removed",
                line=number,
                hint="cron passes it to the command",
            )
        bare = line.strip()
        if not bare:
            self._comments.clear()
        elif bare.startswith("#"):
            self._comments.append(bare)
        else:
            self._statement(number, line)
            self._comments.clear()

    def _statement(self, number: int, line: str) -> None:
        try:
            wrong = next((i for i, one in enumerate(line) if ord(one) < 32 and one != "\t"), None)
            if wrong is not None:
                hint = "is this a text file?"
                raise _Refused("control_character", "contains a control character", wrong + 1, hint)
            if byte := re.search(r"[\ud800-\udfff]", line):
                # A guessed encoding could make the command name another file.
                hint = "convert the file, as with `iconv -f latin1 -t utf-8`, and check its paths"
                raise _Refused("encoding", "is not UTF-8 text", byte.start() + 1, hint)
            setting = _SETTING.match(line)
            if setting is not None:
                self._set(number, setting)
            else:
                self._entry(number, line)
        except _Refused as error:
            self.findings.append(
                Finding(
                    level="error",
                    code=error.code,
                    message=error.message,
                    line=number,
                    column=error.column,
                    text="".join(one if one.isprintable() else " " for one in line),
                    hint=error.hint,
                )
            )

    def _set(self, number: int, setting: re.Match[str]) -> None:
        name = setting[1] or setting[2] or setting[3] or ""
        quoted = _VALUE.match(setting[4])
        value = (quoted[1] or quoted[2] or "") if quoted else setting[4].rstrip()
        if not _NAME.match(name):
            hint = "use letters, digits and underscores"
            raise _Refused("bad_variable", f"{name[:40]!r} is not a valid variable name", 1, hint)
        if name == "CRON_TZ":
            self._set_zone(number, value, setting)
        elif name == "RANDOM_DELAY":
            self._set_delay(number, value, setting)
        elif name in _FIXED:
            self.report(
                "note", "fixed_variable", f"{name} is ignored: cron sets it itself", line=number
            )
        else:
            self._env[name] = value
            self._about_setting(number, name, value)

    def _about_setting(self, number: int, name: str, value: str) -> None:
        if name == "TZ":
            self.report(
                "warning",
                "tz",
                f"TZ={value} only affects the commands, as in Debian's "
                f"cron; times are in {self._zone}",
                line=number,
                hint="set CRON_TZ for the times",
            )
        elif "$" in value.replace("${secret.", ""):
            self.report(
                "warning",
                "no_expansion",
                f"{name} is not expanded, as under cron: the command gets {value[:60]!r}",
                line=number,
                hint="write the full value",
            )

    def _set_zone(self, number: int, value: str, setting: re.Match[str]) -> None:
        zone = value.strip() or self.source.timezone
        try:
            parse_schedule("@hourly", zone)
        except ScheduleError as error:
            raise _Refused("bad_zone", error.message, setting.start(4) + 1, error.hint) from None
        self._zone = zone
        self.report(
            "note",
            "cron_tz",
            f"the times below are in {zone}, as with cronie; Debian's cron ignores CRON_TZ",
            line=number,
        )

    def _set_delay(self, number: int, value: str, setting: re.Match[str]) -> None:
        if not value.isascii() or not value.isdigit() or int(value[:6]) > 1440:
            hint = "minutes, 0 to 1440"
            raise _Refused(
                "bad_delay", f"RANDOM_DELAY is {value[:20]!r}", setting.start(4) + 1, hint
            )
        self._jitter_s = int(value) * 60.0
        self.report(
            "note",
            "random_delay",
            f"the jobs below start up to {value} minutes late; each "
            "job's delay never changes, while cronie chooses a new one at each start",
            line=number,
        )

    # --- lines that run a command ----------------------------------------------------------------

    def _entry(self, number: int, line: str) -> None:
        at = len(line) - len(line.lstrip())
        if line[at] == "-":
            self.report(
                "note",
                "nosyslog",
                "the `-` is ignored: it only affects cron's own log",
                line=number,
            )
            at += 1 + len(line[at + 1 :]) - len(line[at + 1 :].lstrip())
        fields = _LONG_FIELDS if self.source.dialect == "supercronic" else _FIELDS
        when = (_WORD if line[at : at + 1] == "@" else fields).match(line, at)
        if when is None:
            what = "5 time fields (or a word such as @daily), "
            what += "a user and a command" if self.source.system else "then a command"
            raise _Refused("bad_line", "is not a crontab line", at + 1, f"a line has {what}")
        at = when.end()
        user = None
        if self.source.system:
            user, at = self._user(line, at)
        command, stdin = self._command(number, line, at), None
        command_at = len(line.rstrip()) - len(command)
        if self.source.dialect == "cron":
            command, stdin = split_percent(command)
        text = " ".join(_TO_SUNDAY.sub(r"\1-7", when[1]).split())
        if text.count(" ") == 5:  # supercronic's sixth field is the year, not the second
            text = f"0 {text}"
        schedule = None if text == AT_BOOT else self._schedule(when, text)
        entry = Entry(
            line=number,
            name=self._names.take(self.source.prefix, command, description(self._comments)),
            schedule=text,
            timezone=self._zone,
            command=command,
            stdin=stdin,
            shell=self._env.get("SHELL") or "/bin/sh",
            env=dict(self._env),
            user=user,
            description=description(self._comments),
            jitter_s=self._jitter_s,
            command_at=command_at,
        )
        self.entries.append(entry)
        self.findings += of_entry(entry, schedule, self.source.now_us)

    def _user(self, line: str, at: int) -> tuple[str, int]:
        found = _WORD.match(line, at)
        if found is None:
            raise _Refused(
                "no_user",
                "there is nothing after the time",
                at + 1,
                "a system crontab has a user and a command there",
            )
        user = found[1].partition(":")[0]
        if not _USER.match(user):
            hint = "a line has 5 time fields, a user and a command; without a user, omit --system"
            if "*" in user:
                hint = "a crontab has 5 time fields, no seconds and no year"
            raise _Refused("bad_user", f"{found[1][:40]!r} is not a valid user name", at + 1, hint)
        return user, found.end()

    def _command(self, number: int, line: str, at: int) -> str:
        if not self.source.system and _SIXTH.match(line, at):
            raise _Refused(
                "six_fields",
                "more than 5 time fields",
                at + 1,
                "cron has no seconds and no year; remove a field, or add --dialect supercronic",
            )
        flags = _FLAGS.match(line, at)
        if flags is not None:
            self.report(
                "note",
                "bsd_flags",
                f"{flags[0].strip()} is ignored: the output is stored "
                "with the run, and a job never runs twice at the same time",
                line=number,
            )
            at = flags.end()
        command = line[at:].rstrip()
        if not command:
            what = "no command after the user" if self.source.system else "no command"
            hint = "a user's crontab has no user column: omit --system"
            raise _Refused("no_command", what, len(line) + 1, hint if self.source.system else "")
        first = command.split(None, 1)
        if not self.source.system and first[0] in _SYSTEM_USERS and len(first) > 1:
            raise _Refused(
                "system_crontab",
                f"{first[0]!r} looks like the user of a system crontab",
                at + 1,
                "add --system",
            )
        # Only a warning: the program may be missing here, but installed where the job runs.
        is_user = first[0] in self.source.users and len(first) > 1 and first[1][0] != "-"
        if is_user and not self.source.system:
            message = f"{first[0]!r} is a user of this machine, not a program"
            hint = "if the lines name a user, add --system"
            self.report("warning", "user_column", message, line=number, hint=hint)
        return command

    def _schedule(self, when: re.Match[str], text: str) -> Schedule:
        added = "0 " if len(text.split()) > len(when[1].split()) else ""
        try:
            return parse_schedule(
                added + _TO_SUNDAY.sub(r"\1-7", when[1]), self._zone, jitter_s=self._jitter_s
            )
        except ScheduleError as error:
            column = when.start(1) + max(error.position - len(added), 0) + 1
            raise _Refused("bad_schedule", error.message, column, error.hint) from None


def split_percent(text: str) -> tuple[str, str | None]:
    r"""Return the command up to the first ``%`` and the standard input after it.

    Further ``%`` are newlines, ``\%`` is a percent sign, as in do_command.c of Debian's cron.
    """
    command: list[str] = []
    for index, one in enumerate(text):
        if one == "%":
            if _escaped(text, index):
                command[-1] = "%"
                continue
            return "".join(command), _input(text[index + 1 :])
        command.append(one)
    return "".join(command), None


def _escaped(text: str, index: int) -> bool:
    """Return whether an odd number of backslashes precedes a character."""
    start = index
    while start and text[start - 1] == "\\":
        start -= 1
    return (index - start) % 2 == 1


def _input(text: str) -> str:
    lines = re.sub(r"(?<!\\)%", "\n", text).replace("\\%", "%")
    return lines if lines.endswith("\n") else lines + "\n"


def description(comments: Sequence[str]) -> str:
    """Return the last paragraph of the comment lines directly above an entry."""
    paragraphs: list[list[str]] = [[]]
    for line in comments:
        words = line.lstrip("#").strip()
        if not words:
            paragraphs.append([])
        elif not _OFF.match(words) and not _HEAD.match(words):
            paragraphs[-1].append(words)
    spoken = [one for one in paragraphs if one and not any(_ART.match(line) for line in one)]
    text = "\n".join(spoken[-1]) if spoken else ""
    return "".join(one for one in text if one.isprintable() or one == "\n")[:MAX_TEXT]
