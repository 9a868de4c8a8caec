"""Decodes a file of jobs, finds out its format, and parses it."""

from __future__ import annotations

import json
import re
import tomllib
from pathlib import Path
from typing import Any, Literal, NamedTuple

from everbell.cli.files.job_file.lines import Lines, RepeatedKeyError, json_lines, toml_lines
from everbell.cli.input_files import JOBS, encoding_of, reading
from everbell.cli.messages import UsageError
from everbell.config.toml import syntax_hint
from everbell.domain.line_ends import undecodable_line, with_newlines

_Syntax = Literal["json", "toml", "yaml"]
_SYNTAX: dict[str, _Syntax] = {".toml": "toml", ".yaml": "yaml", ".yml": "yaml", ".json": "json"}
_ALL = ("json", "toml", "yaml")
_CAUSES = (
    (r"\A```", "a Markdown fence; remove it", _ALL),
    (r"(?:^ *|[\w\"] ?[:=]? ?)\u00a0", "a non-breaking space; use a normal one", _ALL),
    (r"[:=\[,] *[\u201c\u201e\u2018]", "typographic quotes; use straight ones", _ALL),
    (r"^ *\t", "a tab; indent with spaces", ("yaml",)),
    (r"^[ \t]*(?://|/\*|#)", "a comment, which JSON doesn't allow", ("json",)),
)
# After any comments, the text begins with `---`, a list item or `key: `.
_YAML_START = re.compile(r"(?:\s*+#[^\n]*+)*+\s*+(?:---|- |\w++:\s)")


class Parsed(NamedTuple):
    """The values of a file, the lines of their keys, and warnings about how they were read."""

    tree: Any
    lines: Lines
    warnings: list[str]


class Fraction(float):
    """A number that remembers its spelling: as text, 1.10 is not 1.1."""

    typed: str

    def __init__(self, typed: str) -> None:
        self.typed = typed


def parse(file: str) -> Parsed:
    """Read TOML, YAML or JSON; the tree is None if it is neither an object nor a list.

    The suffix may not fit, as after `everbell export > jobs.yaml`, which writes TOML. Raises
    UsageError with the line, for the format that the suffix names.
    """
    shown = "stdin" if file == "-" else file
    with reading(file):
        text = _decoded(JOBS.read_bytes(file), shown)

    # Choose the likely format by the suffix. Without a known one, `{` at the start means JSON, and
    # any other file is refused. Stdin is TOML unless it begins like JSON or YAML.
    likely = _SYNTAX.get(Path(file).suffix.lower())
    if likely is None:
        likely = "json" if re.match(r"\s*\{", text) else "toml"
        if file != "-" and likely == "toml":
            raise UsageError(f"unknown format: {file}", hint="name it .toml, .yaml or .json")
        if re.match(r'\s*\[\s*\{\s*"', text):  # a list of jobs; YAML would read 1e-07 as text
            likely = "json"
        likely = "yaml" if _YAML_START.match(text) else likely

    # Try that format, then TOML and YAML. JSON needs no turn of its own: YAML reads it too.
    problem = None
    order: tuple[_Syntax, ...] = (likely, "toml", "yaml")
    for syntax in dict.fromkeys(order):
        JOBS.check(text, syntax, file)
        try:
            parsed = _PARSERS[syntax](text, shown)
        except RepeatedKeyError:  # the format is right, so don't try another one
            raise
        except UsageError as error:
            if syntax == likely:
                problem = error
            continue
        if isinstance(parsed.tree, dict | list):
            return parsed
    if problem is not None:
        raise UsageError(problem.message, hint=_cause(text, likely) or problem.hint)
    return Parsed(None, {}, [])


def _cause(text: str, syntax: _Syntax) -> str:
    """Return a hint about what editors and web pages leave in a file, or ""."""
    for pattern, cause, syntaxes in _CAUSES:
        if syntax in syntaxes and (match := re.search(pattern, text, re.MULTILINE)):
            line = text.count("\n", 0, match.start()) + 1
            return f"line {line} has {cause}"
    return ""


def _decoded(raw: bytes, file: str) -> str:
    encoding = encoding_of(raw)
    try:
        text = raw.decode(encoding).removeprefix("\ufeff")
    except UnicodeDecodeError as error:
        message = f"{file}, line {undecodable_line(error)}: not {encoding.upper()} text"
        raise UsageError(message, hint="save it as UTF-8, if this is the right file") from None
    return with_newlines(text)


def _json(text: str, file: str) -> Parsed:
    try:
        tree = json.loads(text, parse_float=Fraction)
    except ValueError as error:
        raise UsageError(f"{file}: not JSON: {error}", hint="check commas and quotes") from None
    return Parsed(tree, json_lines(text, file), [])


def _toml(text: str, file: str) -> Parsed:
    try:
        tree = tomllib.loads(text, parse_float=Fraction)
    except ValueError as error:
        quotes = 'text needs quotes: schedule = "0 2 * * *"'
        hint = syntax_hint(error, quotes=quotes, twice="begin each job with [[jobs]]")
        if "Cannot overwrite a value" in str(error):
            hint = "this key is already set; remove one, or begin each job with [[jobs]]"
        raise UsageError(f"{file}: not TOML: {error}", hint=hint) from None
    return Parsed(tree, toml_lines(text, file), [])


def _yaml(text: str, file: str) -> Parsed:
    from everbell.cli.files.job_file.yaml_tree import read_yaml

    return Parsed(*read_yaml(text, file))


_PARSERS = {"json": _json, "toml": _toml, "yaml": _yaml}
