"""Finds the line of each key in JSON and TOML, whose parsers report no positions."""

import json
import re
import tomllib
from collections.abc import Iterator
from functools import lru_cache

from everbell.config.limited_files import MAX_DEPTH

Keys = tuple[str, ...]
"""The way to a value: keys of tables, and indexes of lists as text."""
Lines = dict[Keys, int]

# A token is a multi-line string (in either kind of quotes), a one-line string, a comment, a line
# break or punctuation mark, or a bare word.
_TOKEN = re.compile(
    r'"""(?:[^"\\]++|\\[\s\S]|"(?!""))*+"{3,5}'
    r"|'''(?:[^']++|'(?!''))*+'{3,5}"
    r"""|"(?:[^"\\]++|\\.)*+"|'[^']*+'|#[^\n]*+|[\n\[\]{},=:]|[^\s"'#\[\]{},=:]++"""
)


class RepeatedKeyError(Exception):
    """A table has ``key`` in ``line``, and already in line ``first``."""

    def __init__(self, key: str, line: int, first: int) -> None:
        super().__init__(f"line {line}: `{key:.80}` is already set in line {first}")


def _tokens(text: str) -> Iterator[tuple[str, int]]:
    line = 1
    for token in _TOKEN.finditer(text):
        if not token[0].startswith("#"):
            yield token[0], line
        line += token[0].count("\n")


@lru_cache(maxsize=256)
def _keys(text: str, *, is_json: bool) -> Keys:
    if is_json:
        return (json.loads(text),)
    # Let the TOML parser split a dotted key: `a."b.c" = 0` gives {"a": {"b.c": 0}}.
    keys = []
    table = tomllib.loads(f"{text} = 0")
    while table:
        ((key, table),) = table.items()
        keys.append(key)
    return tuple(keys)


def _check_depth(keys: Keys) -> None:
    if len(keys) > MAX_DEPTH:
        raise RecursionError


class _Scanner:
    """Walks through a text that its parser has accepted.

    It raises RecursionError past ``MAX_DEPTH`` levels. The parsers do that only when the stack is
    full, which would leave no room for the code that walks through their result.
    """

    def __init__(self, text: str, *, is_json: bool) -> None:
        self.lines: Lines = {}
        self._is_json = is_json
        self._rest = _tokens(text)
        if is_json:  # only in TOML does a line break end a value
            self._rest = ((word, line) for word, line in _tokens(text) if word != "\n")
        self._next, self._line = next(self._rest, ("", 0))

    def _take(self) -> str:
        token = self._next
        self._next, self._line = next(self._rest, ("", 0))
        return token

    def _key(self, end: str) -> Keys:
        return _keys("".join(iter(self._take, end)), is_json=self._is_json)

    def _pair(self, table: Keys) -> None:
        line = self._line
        keys = table + self._key(":" if self._is_json else "=")
        # The TOML parser has refused repeated keys already, but JSON's silently keeps the last.
        if self._is_json and keys in self.lines:
            raise RepeatedKeyError(keys[-1], line, self.lines[keys])
        self.lines[keys] = line
        self.value(keys)

    def value(self, keys: Keys) -> None:
        """Read one value, with everything inside it."""
        _check_depth(keys)
        if self._next not in {"[", "{"}:
            while self._next not in {",", "]", "}", "\n", ""}:
                self._take()
            return
        is_list = self._take() == "["
        index = 0
        while self._next not in {"]", "}", ""}:
            if self._next in {",", "\n"}:
                self._take()
            elif is_list:
                self.lines[*keys, str(index)] = self._line
                self.value((*keys, str(index)))
                index += 1
            else:
                self._pair(keys)
        self._take()

    def tables(self) -> None:
        """Read a TOML document."""
        table: Keys = ()
        last: dict[Keys, int] = {}  # the current index of each [[list]]
        while self._next:
            if self._next in {"\n", "]"}:
                self._take()
            elif self._next == "[":
                table = self._header(last)
            else:
                self._pair(table)

    def _header(self, last: dict[Keys, int]) -> Keys:
        """Read a ``[table]`` or ``[[list]]`` header, and return the path of its table.

        The path includes the current index of each enclosing list. After the second ``[[jobs]]``,
        ``[jobs.action]`` is ``("jobs", "1", "action")``.
        """
        line = self._line
        brackets = 0
        while self._next == "[":
            brackets += len(self._take())
        *outer, name = self._key("]")
        table: Keys = ()
        for key in outer:
            table += (key,)
            if table in last:
                table += (str(last[table]),)
        table += (name,)
        self.lines.setdefault(table, line)
        if brackets > 1:
            last[table] = last.get(table, -1) + 1
            table += (str(last[table]),)
            self.lines[table] = line
        _check_depth(table)
        return table


def json_lines(text: str) -> Lines:
    """Return the lines of valid JSON. Raises RepeatedKeyError, RecursionError."""
    scanner = _Scanner(text, is_json=True)
    scanner.value(())
    return scanner.lines


def toml_lines(text: str) -> Lines:
    """Return the lines of valid TOML. Raises RecursionError."""
    scanner = _Scanner(text, is_json=False)
    scanner.tables()
    return scanner.lines
