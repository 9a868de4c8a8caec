"""Writes TOML 1.0, which the standard library can only read."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Mapping
from typing import Any

_BARE = re.compile(r"[A-Za-z0-9_-]+\Z")


def jobs_file(head: Mapping[str, Any], jobs: list[dict[str, Any]]) -> str:
    """Return a file with the keys of ``head``, and a ``[[jobs]]`` table for each job.

    Raises ValueError with the name of the job if it contains null, which TOML doesn't support.
    """
    parts = ["".join(f"{_key(name)} = {value(content)}\n" for name, content in head.items())]
    for job in jobs:
        try:
            lines = [f"{_key(name)} = {value(content)}" for name, content in job.items()]
        except ValueError as error:
            raise ValueError(f"job `{job.get('name')}`: {error}") from None
        parts.append("[[jobs]]\n" + "\n".join(lines) + "\n")
    return "\n".join(part for part in parts if part)


def _key(name: str) -> str:
    return name if _BARE.match(name) else _text(name)


def _text(text: str) -> str:
    # TOML has the escapes of JSON, and also needs one for DEL.
    return json.dumps(text, ensure_ascii=False).replace("\x7f", "\\u007f")


def value(content: Any) -> str:
    """Return a value on one line; lists and strings are also valid YAML. Raises ValueError."""
    if isinstance(content, bool):
        return "true" if content else "false"
    if isinstance(content, str):
        return _text(content)
    if isinstance(content, int):
        if not -(2**63) <= content < 2**63:
            raise ValueError(f"{content} does not fit into 64 bits")
        return str(content)
    if isinstance(content, float):
        if not math.isfinite(content):
            raise ValueError("numbers must be finite")
        return repr(content)
    if isinstance(content, Mapping):
        inner = ", ".join(f"{_key(str(name))} = {value(entry)}" for name, entry in content.items())
        return f"{{ {inner} }}" if inner else "{}"
    if isinstance(content, list | tuple):
        return "[" + ", ".join(value(entry) for entry in content) + "]"
    raise ValueError("TOML has no null")


def syntax_hint(error: Exception, *, quotes: str, twice: str) -> str:
    """Return the hint for an error of ``tomllib``: for text without quotes, or a repeated table."""
    text = str(error)
    if "twice" in text or "overwrite" in text:
        return twice
    return quotes if text.startswith("Invalid value") else "see https://toml.io for the syntax"
