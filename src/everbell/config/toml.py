"""Writes TOML, which the standard library can only read, and explains its syntax errors."""

import json
import re
from collections.abc import Mapping
from typing import Any

lazy import tomli_w

_BARE = re.compile(r"[A-Za-z0-9_-]+\Z")


def jobs_file(head: Mapping[str, Any], jobs: list[dict[str, Any]]) -> str:
    """Return a file with the keys of ``head``, and a ``[[jobs]]`` table for each named job.

    Raises ValueError with the name of the job if it contains null, which TOML doesn't support.
    """
    parts = [tomli_w.dumps(head)]
    for job in jobs:
        # In a multi-line string, the library turns CRLF into LF, which would change the job.
        has_crlf = r"\r\n" in json.dumps(job)
        # Given a list of short jobs, it would write `jobs = [...]`, to which people can't append
        # a `[[jobs]]`. So each job is written as a table, and then gets the heading of a list.
        try:
            table = tomli_w.dumps({"jobs": job}, multiline_strings=not has_crlf)
        except TypeError:
            raise ValueError(f"job `{job['name']}`: TOML has no null") from None
        parts.append(table.replace("[jobs]", "[[jobs]]", 1))
    return "\n".join(parts)


def value(content: Any) -> str:
    """Return a setting's value on one line; lists and strings are also valid YAML."""
    # `tomli_w` writes only whole documents, and gives each item of a list its own line.
    if isinstance(content, Mapping):
        inner = ", ".join(f"{_key(str(name))} = {value(entry)}" for name, entry in content.items())
        return f"{{ {inner} }}" if inner else "{}"
    if isinstance(content, list | tuple):
        return "[" + ", ".join(value(entry) for entry in content) + "]"
    # TOML spells other values as JSON does, but also needs an escape for DEL.
    return json.dumps(content, ensure_ascii=False).replace("\x7f", "\\u007f")


def _key(name: str) -> str:
    return name if _BARE.match(name) else value(name)


def syntax_hint(error: Exception, *, quotes: str, twice: str) -> str:
    """Return the hint for an error of ``tomllib``: for text without quotes, or a repeated table."""
    text = str(error)
    if "twice" in text or "overwrite" in text:
        return twice
    return quotes if text.startswith("Invalid value") else "see https://toml.io for the syntax"
