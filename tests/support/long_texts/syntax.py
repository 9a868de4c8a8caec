"""What long texts are made of: for each field, fragments that its parser has to work on."""

from typing import NamedTuple


class Filling(NamedTuple):
    """A text that repeats ``fragment``. A ``{}`` in it becomes a number that counts up.

    Most tails are wrong on purpose: a pattern backtracks only if it fails at the end.
    """

    fragment: str
    head: str = ""
    tail: str = ""

    def text(self, size: int) -> str:
        """Return the text, with at most ``size`` characters unless it has only one fragment."""
        room = size - len(self.head) - len(self.tail)
        before, number, after = self.fragment.partition("{}")
        if not number:
            return self.head + self.fragment * max(1, room // len(self.fragment)) + self.tail
        digits = len(str(size))
        count = max(1, room // (len(before) + digits + len(after)))
        numbers = (f"{index:0{digits}}" for index in range(count))
        return self.head + before + (after + before).join(numbers) + after + self.tail


ANY_TEXT = (
    Filling("a"),
    Filling("0", tail="1"),
    Filling("9"),
    Filling(" ", "a", "!"),
    Filling("a{},"),
    Filling("a{}\n"),
    Filling("a/."),
    Filling("%_\\"),
    Filling("\"<'`"),
    Filling("\x01\u202e\U0001f514"),
    Filling("${secret.a"),
)
"""For every field: a word, numbers, lists, and what paths, SQL, HTML and secrets treat apart."""

_SCHEDULE = (
    Filling("mon,", "on ", "mon 10:00"),
    Filling("1,", "", "1 * * * *"),
    Filling("1-2/", "", " * * * *"),
    Filling("1:00,", "times ", "x"),
    Filling("1h", "@every ", "x"),
    Filling("monday and ", "every ", "x at 9"),
    Filling("TZ=UTC ", "", "@daily"),
)
_EXCLUSION = (
    Filling("sat,", "", "sun 22:00-06:00"),
    Filling("..", "2027-01-01"),
    Filling("2027-01-01\n"),
    Filling("00:00-23:59\n"),
)
_TIME = (Filling("1h", "in ", "x"), Filling("1:00 "), Filling("0", "2027-01-01T00:00:00.", "Z"))
_SHELL = (
    Filling("c", "sh -", "1"),
    Filling("a "),
    Filling("a|"),
    Filling("'a'"),
    Filling('\\"', '"'),
    Filling("$("),
    Filling("a=b ", "", "a"),
    Filling("a; "),
    Filling("${secret.a} "),
    Filling("a | b\n", "#!/bin/sh\n"),
    Filling(" -x", "#!/usr/bin/env"),
)
_CRONTAB = (
    Filling("c", "@daily -", "1"),
    Filling("@daily a\n"),
    Filling("v{}=\n@daily a\n"),
    Filling("0", "RANDOM_DELAY=", "\n@daily a"),
    Filling("a|", "@daily "),
    Filling("%a", "@daily a"),
    Filling("# a\n", "", "@daily a"),
    Filling("a{}@b.c,", "MAILTO=", "\n@daily a"),
)
_ADDRESS = (
    Filling("a.", "http://", "!"),
    Filling("%25", "http://127.0.0.1:9/"),
    Filling("a://", "slack://"),
    Filling("a.", "a@"),
    Filling("a{}@example.com\n"),
)
_LINES = (Filling("a{}=b\n"), Filling("a{}: b\n"), Filling("a on success after "), Filling("\n"))
_PATH = (Filling("a", "/"), Filling("/a"))
_JSON = (Filling("[],", "[", "0]"), Filling("5e-324,", "[", "0]"), Filling("["))

_FIELDS_BY_SYNTAX = (
    (_SCHEDULE, "schedule override spec cron"),
    (_EXCLUSION, "exclude"),
    (_TIME, "at until after from to start end start_at end_at times every once timeout quiet"),
    (_SHELL, "argv args script_args text check"),
    (_CRONTAB, "text"),
    (_PATH, "cwd argv interpreter"),
    (_ADDRESS, "url to mail hosts callback_url callbackUrl webhookUrl"),
    (_LINES, "env headers webhookHeaders then needs jobs"),
    (_JSON, "data args kwargs message check webhookHeaders body"),
)


def own_syntax(field: str) -> list[Filling]:
    """Return the fillings for the syntax of a field with this name, if it has one."""
    return [
        filling
        for fillings, fields in _FIELDS_BY_SYNTAX
        if field in fields.split()
        for filling in fillings
    ]
