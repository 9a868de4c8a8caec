"""The files that commands read: jobs, crontabs, scripts, data and secrets."""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Any, Literal

from everbell.cli.messages import UsageError
from everbell.config.limited_files import KIB, MIB, FileKind
from everbell.config.toml import syntax_hint

JOBS = FileKind("a file of jobs", 32 * MIB, UsageError)
PART_OF_JOB = FileKind("a script or data", 8 * MIB, UsageError)
CRONTAB = FileKind("a crontab", 4 * MIB, UsageError)
SECRET = FileKind(
    "a secret and its line end", 64 * KIB + 2, UsageError, "keep larger files on the nodes"
)
MAX_CRONTAB_LINES = 10_000
"""Lines of one import that are neither empty nor comments."""
_STATEMENT = re.compile(r"^[^\S\n]*+[^\s#]", re.MULTILINE)


@contextlib.contextmanager
def reading(file: str) -> Iterator[None]:
    """Raise UsageError if the block can't read a file."""
    try:
        yield
    except OSError as error:
        message = f"can't read {file}: {error.strerror or error}"
        raise UsageError(message, hint="name a file, or - for stdin") from error


def read_text(file: str, kind: FileKind = JOBS) -> str:
    """Read a file or stdin (``-``) as UTF-8. Raises UsageError."""
    with reading(file):
        return kind.read_text(file)


class CrontabReader:
    """Reads the crontabs of one import. The limits apply to all of them together."""

    def __init__(self) -> None:
        self._size = self._lines = 0

    def __call__(self, file: str) -> str:
        """Return the text of a crontab. Raises UsageError."""
        from everbell.compat.crontab.files import decoded

        with reading(file):
            text = decoded(CRONTAB.read_bytes(file))
        self._size += len(text)
        self._lines += sum(1 for _ in islice(_STATEMENT.finditer(text), MAX_CRONTAB_LINES + 1))
        if self._size > CRONTAB.max_bytes:
            raise CRONTAB.refusal(file, f"takes the import past {CRONTAB.max_bytes} bytes")
        if self._lines > MAX_CRONTAB_LINES:
            problem = f"takes the import past {MAX_CRONTAB_LINES} entries and variables"
            raise CRONTAB.refusal(file, problem)
        return text


def read_tree(file: str) -> Any:
    """Read TOML, YAML or JSON; return None if the file contains neither an object nor a list.

    The suffix may not fit, as after `everbell export > jobs.yaml`, which writes TOML. Raises
    UsageError with the line, for the format that the suffix names.
    """
    text = read_text(file)
    likely = _SYNTAX.get(Path(file).suffix.lower())
    if likely is None:
        likely = "json" if re.match(r"\s*\{", text) else "toml"
        if file != "-" and likely == "toml":
            raise UsageError(f"unknown format: {file}", hint="name it .toml, .yaml or .json")
    problem = None
    order: tuple[_Syntax, ...] = (likely, "toml", "yaml")
    for syntax in dict.fromkeys(order):
        JOBS.check(text, syntax, file)
        try:
            tree = _PARSERS[syntax](text, file)
        except UsageError as error:
            problem = error if syntax == likely else problem
            continue
        if isinstance(tree, dict | list):
            return tree
    if problem is not None:
        raise problem
    return None


def _json(text: str, file: str) -> Any:
    try:
        return json.loads(text)
    except ValueError as error:
        raise UsageError(f"{file}: not JSON: {error}", hint="check commas and quotes") from None


def _toml(text: str, file: str) -> Any:
    import tomllib

    try:
        return tomllib.loads(text)
    except ValueError as error:
        quotes = 'text needs quotes: schedule = "0 2 * * *"'
        hint = syntax_hint(error, quotes=quotes, twice="begin each job with [[jobs]]")
        raise UsageError(f"{file}: not TOML: {error}", hint=hint) from None


def _yaml(text: str, file: str) -> Any:
    import yaml

    try:
        return yaml.safe_load(text)
    except (yaml.YAMLError, ValueError) as error:
        mark = getattr(error, "problem_mark", None)
        where = f", line {mark.line + 1}" if mark else ""
        problem = getattr(error, "problem", None) or str(error).splitlines()[0]
        hint = "check the indentation; text such as `*/5 * * * *` needs quotes"
        raise UsageError(f"{file}{where}: not YAML: {problem}", hint=hint) from None


_Syntax = Literal["json", "toml", "yaml"]
_SYNTAX: dict[str, _Syntax] = {".toml": "toml", ".yaml": "yaml", ".yml": "yaml", ".json": "json"}
_PARSERS = {"json": _json, "toml": _toml, "yaml": _yaml}
