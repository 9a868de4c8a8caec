"""Chooses the line of a failed program's output that says what went wrong."""

from __future__ import annotations

import re
from collections.abc import Sequence

SEARCHED_LINES = 10
"""An error further from the end may be one that the program survived."""
_SEARCHED_LENGTH = 1000
_ERROR = re.compile(
    r"(error|exception)s?\b|n't\b|\b(fatal|panic|fail(s|ed|ure)?|cannot|not|no such|no space|unable"
    r"|denied|refused|invalid|unknown|missing|exceeded|full|killed|timeout|timed out)\b",
    re.IGNORECASE,
)
_HARMLESS = re.compile(
    r"\b(warn|[a-z]{0,30}warning|hint|(0|no|without) (errors?|failed|failures))\b", re.IGNORECASE
)
_VAGUE = re.compile(r"\b(full(?= \w)|not (modified|changed|needed)|timeout[=:])", re.IGNORECASE)
_SUMMARY = re.compile(
    r"previous errors?|errors? above|exiting now|returned status \d|\(code \d+\) at |\] Error \d+$"
    r"|failed to push some refs|could not read from remote|--help\b"
    r"|^(conditions|asserts) failed\.$",
    re.IGNORECASE,
)
"""What tools print after the error: that they gave up, or where their help is."""
_TRACEBACK = "Traceback (most recent call last)"


def _names_error(line: str) -> bool:
    text = line[:_SEARCHED_LENGTH]
    return bool(_ERROR.search(text)) and not text[0].isspace() and not _HARMLESS.search(text)


def cause_in(errors: Sequence[str], output: Sequence[str]) -> str:
    """Return the cause in the error output, unless only the standard output names an error."""
    cause = cause_line(errors)
    if _names_error(cause) or any(line.startswith(_TRACEBACK) for line in errors):
        return cause
    printed = cause_line(output)
    # Ordinary progress has words such as "full backup" and "not modified".
    return printed if _names_error(_VAGUE.sub("-", printed[:_SEARCHED_LENGTH])) else cause


def cause_line(lines: Sequence[str]) -> str:
    """Return the last line that names an error, or else the last line; "" = all are blank.

    A tool's closing summary counts only if there is nothing else. An indented line is a detail of
    another line, and what precedes a traceback is older than its exception.
    """
    end = [it.rstrip() for it in lines if it.strip()][-SEARCHED_LINES:]
    found = ""
    for line in reversed(end):
        text = line[:_SEARCHED_LENGTH]
        if text.startswith(_TRACEBACK):
            break
        if _SUMMARY.search(text):
            continue
        if _names_error(text):
            return line
        found = found or line
    return found or "".join(end[-1:])
