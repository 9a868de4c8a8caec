"""Reads the files that people write, within limits of size, nesting and number of values.

The limits are checked before a parser builds anything: a few lines of YAML can stand for
gigabytes, and deep nesting exhausts the stack.
"""

from __future__ import annotations

import contextlib
import re
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Literal, NamedTuple

from everbell.domain.errors import ConfigError, EverbellError
from everbell.domain.line_ends import undecodable_line, with_newlines

KIB = 1024
MIB = 1024 * 1024
MAX_DEPTH = 100
"""Levels of lists and tables inside each other."""
MAX_VALUES = 500_000
"""Keys, values, lists and tables in a file."""

# These patterns split a text into tokens, just well enough to count them. A bracket inside a string
# or a comment must not count, so each of those is one token, even if its closing quote is missing.
_STRING = r'"(?:[^"\\\n]++|\\.)*+"?'
# A string, a bracket, or a bare value such as `12`.
_JSON = re.compile(rf'{_STRING}|[\[\]{{}}]|[^\s"\[\]{{}},:]++')
# One part of a TOML key such as `a."b".'c'`. It also matches a plain value.
_KEY_PART = rf"""(?:{_STRING}|'[^'\n]*+'?|[^\s"'#\[\]{{}},=.]++)"""
# A multi-line string of either kind, consecutive comments, a bracket, `=`, or a key or value.
_TOML = re.compile(
    r'"""(?:[^"\\]++|\\[\s\S]|"(?!""))*+"{0,5}'
    r"|'''(?:[^']++|'(?!''))*+'{0,5}"
    r"|(?:#[^\n]*+\s*+)++|[\[\]{}=]"
    rf"|{_KEY_PART}(?P<dotted>[ \t]*+\.[ \t]*+{_KEY_PART}){{0,{MAX_DEPTH + 1}}}"
)
_PARTS = re.compile(_KEY_PART)


class FileKind(NamedTuple):
    """A kind of file: its ``name`` in messages, its size limit, and the error that refuses it."""

    name: str
    max_bytes: int
    error: type[EverbellError] = ConfigError
    hint: str = "check that this is the right file"
    max_values: int = 0
    """A higher limit than ``MAX_VALUES``, for kinds of file that can be long; 0 = none."""
    keeps_line_ends: bool = False
    """Whether CR-only line ends are data, as in the body of a callback."""

    def read_bytes(self, file: str | Path) -> bytes:
        """Return a file, or stdin (``-``). Raises OSError, and ``error`` if it is too large."""
        if file == "-":
            raw = sys.stdin.buffer.read(self.max_bytes + 1)
        else:
            with Path(file).open("rb") as opened:
                raw = opened.read(self.max_bytes + 1)
        if len(raw) > self.max_bytes:
            raise self.refusal(file, f"is larger than {self.max_bytes} bytes")
        return raw

    def read_text(self, file: str | Path) -> str:
        """Return UTF-8 text without a byte order mark. Raises OSError and ``error``.

        CR-only line ends become LF, unless ``keeps_line_ends`` is set.
        """
        raw = self.read_bytes(file)
        try:
            text = raw.decode("utf-8-sig")
        except UnicodeDecodeError as error:
            message = f"{_shown(file)}, line {undecodable_line(error)}: not UTF-8 text"
            raise self.error(message, hint="save it as UTF-8, if this is the right file") from None
        return text if self.keeps_line_ends else with_newlines(text)

    def check(self, text: str, syntax: Literal["json", "toml", "yaml"], file: str | Path) -> None:
        """Raise ``error`` if a text is past a limit. Errors of syntax are left to the parser."""
        # The higher limit is for values that are written out. Capping it at the text's length keeps
        # a short YAML file from using it up with aliases.
        max_values = max(MAX_VALUES, min(self.max_values, len(text)))
        if syntax == "yaml":
            problem = _yaml_problem(text, self.max_bytes, max_values)
        else:
            problem = _bracket_problem(text, max_values, is_toml=syntax == "toml")
        if problem:
            raise self.refusal(file, problem)

    def refusal(self, file: str | Path, problem: str) -> EverbellError:
        """Return the error for a file that is past a limit."""
        return self.error(f"{_shown(file)} {problem}, the limit for {self.name}", hint=self.hint)


CONFIGURATION = FileKind("a configuration file", MIB)
KEYS = FileKind("a file with keys or certificates", 16 * MIB)

_TOO_DEEP = f"is nested deeper than {MAX_DEPTH} levels"
_TOO_MANY = "has more than {} values"


def _shown(file: str | Path) -> str:
    return "stdin" if file == "-" else str(file)


def _bracket_problem(text: str, max_values: int, *, is_toml: bool) -> str:
    """Return which limit JSON or TOML is past, or "".

    In JSON, the depth is the number of open brackets. In TOML, each dot of a key is a level too:
    below the header ``[a.b]`` the depth is 2, and inside the list of ``c.d = [1]`` there it is 4.
    """
    outer_depths: list[int] = []  # for each open bracket, the depth outside it
    values = 0
    depth = 0
    dots = 0  # in the latest key or value
    previous_symbol = ""  # the first character of the previous token
    is_header = False  # whether the outermost bracket is that of a TOML `[header]`
    pattern = _TOML if is_toml else _JSON
    for token in pattern.finditer(text):
        symbol = text[token.start()]
        if symbol in "[{":
            # An outermost bracket begins a value after `=`. Otherwise it begins a header, whose
            # depth is counted from the top of the file.
            if is_toml and not outer_depths:
                is_header = previous_symbol != "="
                if is_header:
                    depth = 0
            outer_depths.append(depth)
            values += 1
            depth += 1
            if previous_symbol == "=":
                depth += dots
            dots = 0
        elif symbol in "]}":
            if not outer_depths:
                return ""  # the parser reports this
            outer_depth = outer_depths.pop()
            # The keys below a header stay at its depth.
            depth = depth + dots if is_header else outer_depth
            dots = 0
        elif symbol not in "=#" or previous_symbol == symbol or not is_toml:
            # A key or a value. TOML's `=` and comments are neither, but a repeated `=` counts, so
            # that a long row of them ends the scan. `lastgroup` is set if the token has dots.
            dots = len(_PARTS.findall(token[0])) - 1 if token.lastgroup else 0
            values += 1 + dots
        previous_symbol = symbol

        if depth > MAX_DEPTH or dots > MAX_DEPTH:
            return _TOO_DEEP
        # Only the `=` shows that the dots were those of a key, not of a number.
        if symbol == "=" and depth + dots > MAX_DEPTH:
            return _TOO_DEEP
        if values > max_values:
            return _TOO_MANY.format(max_values)
    return ""


def _yaml_problem(text: str, max_bytes: int, max_values: int) -> str:
    """Return which limit YAML is past, or ""."""
    import yaml

    # The parser in C is twenty times faster, but refuses some texts that the other one reads.
    fast_loader = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
    for loader in dict.fromkeys((fast_loader, yaml.SafeLoader)):
        with contextlib.suppress(yaml.YAMLError, ValueError):
            return _events_problem(yaml.parse(text, loader), max_bytes, max_values)
    return ""


def _events_problem(events: Iterable[Any], max_bytes: int, max_values: int) -> str:
    """Add up the events of a YAML parser. An alias counts as everything that it stands for."""
    import yaml

    # For each anchor (`&name`), what an alias (`*name`) adds: values, characters and levels.
    anchors: dict[str | None, tuple[int, int, int]] = {}
    # For each open list or table: its anchor, and `values`, `size` and `deepest` before it began.
    outer: list[tuple[str | None, int, int, int]] = []
    values = 0
    size = 0
    deepest = 0  # the deepest level reached within the innermost open list or table
    for event in events:
        if isinstance(event, yaml.ScalarEvent):
            anchors[event.anchor] = (1, len(event.value), 0)
            values += 1
            size += len(event.value)
        elif isinstance(event, yaml.CollectionStartEvent):
            anchors[event.anchor] = (0, 0, MAX_DEPTH)  # an alias inside it would never end
            outer.append((event.anchor, values, size, deepest))
            values += 1
            deepest = len(outer)
        elif isinstance(event, yaml.CollectionEndEvent):
            anchor, values_before, size_before, deepest_before = outer.pop()
            anchors[anchor] = (values - values_before, size - size_before, deepest - len(outer))
            deepest = max(deepest, deepest_before)
        elif isinstance(event, yaml.AliasEvent):
            alias_values, alias_size, alias_levels = anchors.get(event.anchor, (1, 0, 0))
            values += alias_values
            size += alias_size
            deepest = max(deepest, len(outer) + alias_levels)
        if deepest > MAX_DEPTH:
            return _TOO_DEEP
        if values > max_values:
            return _TOO_MANY.format(max_values)
        if size > max_bytes:
            return f"is larger than {max_bytes} bytes with its aliases"
    return ""
