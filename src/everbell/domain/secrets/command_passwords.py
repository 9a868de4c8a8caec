"""Finds the passwords and tokens that are written in a command, in linear time. Pure.

``lookalikes`` hides whatever might be a secret, because hiding too much in a message costs nothing.
This module decides about the names of jobs, on which scripts rely. So it leaves words such as
``--password-file FILE``, ``--author=ann`` and ``-p"$PASSWORD"`` alone.
"""

import re
from collections.abc import Iterator
from typing import NamedTuple

from everbell.domain.budget import check_budget

MASK = "***"
_DEPTH_MAX = 4
"""Commands in quotes, as after ``sh -c``, are read to this depth. Each level costs one pass."""

_QUOTED = re.compile(r"""'[^']*+'?|"(?:[^"\\]|\\.)*+"?""", re.DOTALL)
_WORD = re.compile(rf"""[;&|\n]|(?:{_QUOTED.pattern}|\\.|[^\s'"\\;&|()<>`])++""", re.DOTALL)
_SEPARATORS = frozenset(";&|\n")

# `NAME=`, `NAME: `, `"NAME":` or `X-Name:`. Other colons are left out, as in `artisan auth:clear`.
_FIELD = re.compile(
    r"""(?<![\w.-])(?:([\w.-]++)(?:=|: ++|\\?["']: *+)|((?:X-[\w-]++|Authorization)):)"""
)
_FIELD_VALUE = re.compile(rf"""{_QUOTED.pattern}|\\?"?[^\s&'"]++""", re.DOTALL)
_SECRET_NAME = re.compile(
    r"(?:password|passwd|passphrase|secret|token|authorization|(?<!by)(?<!com)pass|[_.-]pwd?"
    r"|(?:api|access|secret|private|license)[_.-]?key|^x-.*key)$"
)
_VAGUE_NAME = re.compile(r"(?:^|[_.-])(?:key|auth|pwd?|credentials?|signature|sig)$")
"""These also have other meanings, as in ``--sort-key=date``, so the value decides."""
_NAME_MAX = 80
_SWITCH = re.compile(r"--?(?:no|skip|ask|use|with|without)-")
_RANDOM = re.compile(r"(?![/~.])(?:(?=.*[0-9]).{6}|.{16})")
_NO_VALUE = re.compile(r"""["']*+(?:\Z|\$\{secret\.)""")
"""An empty value, or a reference to a stored secret."""
_EXPANDED = re.compile(r'"?(?:\$(?:[A-Za-z_{(]|\Z)|`)')
"""A value that a shell takes from a variable or a command."""

_PIPED_TO_SUDO = re.compile(r"\becho ++([^|\n]{1,200}?) *+\| *+sudo -S\b")
_URL_PASSWORD = re.compile(r"://[^\s/:]*+:([^\s/]+)@")
_URL_PATH = re.compile(r"""https?://[^\s/'"]*+([^\s'"?]*+)""")
_LONG_PART = re.compile(r"[\w:-]{20,}+")
_TOKEN = re.compile(r"(?<![A-Za-z0-9])(?=[A-Za-z]*+[0-9])(?=[0-9]*+[A-Za-z])[A-Za-z0-9]{12}")
"""Twelve characters that mix letters and digits. Words and dates don't, but tokens do."""


class _Option(NamedTuple):
    """The option with which some programs take a password."""

    programs: re.Pattern[str]
    option: re.Pattern[str]
    takes_next_word: bool = True
    """False: the password must be attached, as the word after ``mysql -p`` is a database."""
    after: str = ""
    """The character between a user and the password; "" = the value is only a password."""


_ORACLE_USER = re.compile(r"""(?=["']?(?:userid=)?\w{1,30}+/)""")
"""The start of ``user/password@database``."""
_OPTIONS = (
    _Option(re.compile(r"(?:mysql|mariadb)[\w-]*|7z[ar]?|(?:un)?rar"), re.compile("-p"), False),
    _Option(re.compile(r"(?:xtra|maria)backup|innobackupex"), re.compile("-p"), False),
    _Option(re.compile(r"sqlplus|sqlldr|rman|(?:exp|imp)(?:dp)?"), _ORACLE_USER, False, after="/"),
    _Option(re.compile(r"mongo\w*|sshpass|mydumper"), re.compile("-p")),
    _Option(re.compile(r"(?:redis|valkey)-cli"), re.compile("-a")),
    _Option(re.compile(r"sqlcmd|(?:un)?zip|ipmitool|mosquitto_pub"), re.compile("-P")),
    _Option(re.compile(r"ldap\w+"), re.compile("-w")),
    _Option(re.compile("openssl"), re.compile(r"-(?:k|passin|passout)\Z")),
    _Option(
        re.compile("curl"), re.compile(r"-[fsSLkvi]*+[uU]|--(?:proxy-)?user\b(?!-)"), after=":"
    ),
    _Option(re.compile("lftp"), re.compile("-u"), after=","),
    _Option(re.compile("smbclient"), re.compile("-U"), after="%"),
)
_HEADER_OPTIONS = frozenset({"-H", "--header"})
_SSH_PROGRAMS = frozenset({"ssh", "scp", "sftp", "rsync"})
"""They come after ``sshpass``, and their ``-p`` is not a password."""


class _Span(NamedTuple):
    start: int
    end: int


def without_passwords(command: str) -> str:
    """Return a command with ``MASK`` in place of each password. All else stays as it is."""
    kept = []
    position = 0
    for span in _spans(command):
        kept.append(command[position : span.start])
        position = span.end
    return MASK.join([*kept, command[position:]])


def passwords_in(command: str) -> list[str]:
    """Return the passwords of a command as they are written, with any quotes."""
    return [command[span.start : span.end] for span in _spans(command)]


def _spans(command: str) -> list[_Span]:
    """Return where the passwords are, in order. Those that overlap share one span."""
    spans: list[_Span] = []
    for span in sorted(_candidates(command, _Span(0, len(command)), _DEPTH_MAX)):
        if spans and span.start <= spans[-1].end:
            spans[-1] = _Span(spans[-1].start, max(spans[-1].end, span.end))
        else:
            spans.append(span)
    return spans


def _candidates(text: str, within: _Span, depth: int) -> Iterator[_Span]:
    """Yield the values that an option, a name or a URL announces as passwords."""
    check_budget()
    for piped in _PIPED_TO_SUDO.finditer(text, within.start, within.end):
        if not _EXPANDED.match(text, *piped.span(1)):
            yield _Span(*piped.span(1))

    known: _Option | None = None  # the option of the current program
    previous = ""
    for match in _WORD.finditer(text, within.start, within.end):
        word = match[0]
        span = _Span(*match.span())
        if word in _SEPARATORS:
            known = None
            previous = ""
            continue

        # In single quotes, `$` is a part of the value, unless another shell reads that text.
        is_literal = word.startswith("'") and (" " not in word or previous in _HEADER_OPTIONS)
        for value in _of_word(text, span, previous, known):
            is_expanded = not is_literal and _EXPANDED.match(text, *value)
            if not is_expanded and not _NO_VALUE.match(text, *value):
                yield value
        if depth:
            for quoted in _QUOTED.finditer(text, span.start, span.end):
                if " " in quoted[0]:
                    yield from _candidates(
                        text, _inside_quotes(text, _Span(*quoted.span())), depth - 1
                    )

        known = _option_after(word, known)
        previous = word


def _of_word(text: str, span: _Span, previous: str, known: _Option | None) -> Iterator[_Span]:
    word = text[span.start : span.end]
    if known is not None:
        yield from _of_option(text, span, previous, known)
    is_value = previous.startswith("-") and "=" not in previous and not word.startswith("-")
    if is_value and _announces(previous, word):
        yield span
    yield from _of_fields(text, span)
    yield from _of_urls(text, span)


def _option_after(word: str, known: _Option | None) -> _Option | None:
    """Return the option to look for after a word, which may be the name of a program."""
    # Crontabs often call a program through a variable of its name, such as `$MYSQLDUMP`.
    program = word.rpartition("/")[2].strip("\"'${}").lower()
    if program in _SSH_PROGRAMS:
        return None
    return next((option for option in _OPTIONS if option.programs.fullmatch(program)), known)


def _of_option(text: str, word: _Span, previous: str, known: _Option) -> Iterator[_Span]:
    start = word.start
    if not (known.takes_next_word and known.option.fullmatch(previous)):
        attached = known.option.match(text, word.start, word.end)
        if attached is None:
            return
        start = attached.end()
    if not known.after:
        yield _Span(start, word.end)
    elif (separator := text.find(known.after, start, word.end)) >= 0:
        yield _Span(separator + 1, _inside_quotes(text, _Span(start, word.end)).end)


def _of_fields(text: str, word: _Span) -> Iterator[_Span]:
    inside = _inside_quotes(text, word)
    position = word.start
    while field := _FIELD.search(text, position, word.end):
        position = field.end()
        name = field[1] or field[2]
        is_in_query = text[field.start() - 1 : field.start()] in {"?", "&"}
        value_start = text[position : min(position + _NAME_MAX, word.end)]
        if not _announces(name, value_start, is_in_query=is_in_query):
            continue
        if (
            field.start() == inside.start
        ):  # the whole word is one field, so its value may have spaces
            yield _Span(position, max(position, inside.end))
            return
        if value := _FIELD_VALUE.match(text, position, word.end):
            yield _Span(*value.span())
            position = value.end()


def _of_urls(text: str, word: _Span) -> Iterator[_Span]:
    for url in _URL_PASSWORD.finditer(text, word.start, word.end):
        yield _Span(*url.span(1))
    for url in _URL_PATH.finditer(text, word.start, word.end):
        for part in _LONG_PART.finditer(text, *url.span(1)):
            if _TOKEN.search(part[0]):
                yield _Span(*part.span())


def _announces(name: str, value: str, *, is_in_query: bool = False) -> bool:
    """Return whether the value of an option, a variable or a header is a password."""
    name = name[-_NAME_MAX:].lower()
    if _SWITCH.match(name):
        return False
    if _SECRET_NAME.search(name):
        return True
    return bool(_VAGUE_NAME.search(name) and (is_in_query or _RANDOM.match(value.strip("'\""))))


def _inside_quotes(text: str, word: _Span) -> _Span:
    """Return a word without the quotes around it."""
    first = text[word.start : word.start + 1]
    if first not in {"'", '"'}:
        return word
    is_closed = word.end - word.start > 1 and text[word.end - 1] == first
    return _Span(word.start + 1, word.end - 1 if is_closed else word.end)
