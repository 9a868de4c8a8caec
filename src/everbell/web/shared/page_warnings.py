"""Carries the warnings about a sent form to the page that follows it, in a cookie."""

from __future__ import annotations

from collections.abc import Iterable
from urllib.parse import quote

from starlette.requests import Request
from starlette.responses import Response

from everbell.domain.amounts import count
from everbell.domain.jobs.directory_notes import with_advice
from everbell.domain.jobs.notes import NoteCode, code_of
from everbell.web.shared import cookies

COOKIE_BYTES = 2000
"""By default, nginx refuses a response whose headers have more than 4 KB together."""


def write(request: Request, response: Response, warnings: Iterable[str]) -> None:
    """Pass warnings to the next page. Those that don't fit are only counted."""
    lines = list(dict.fromkeys(map(_line, warnings)))
    if not lines:
        return

    shown = [_shortened(lines[0])]
    for line in lines[1:]:
        if not _fits("\n".join([*shown, line])):
            break
        shown.append(line)
    if left_out := len(lines) - len(shown):
        shown.append(f"and {count(left_out, 'more warning')}")
    cookies.write(request, response, cookies.WARNINGS, "\n".join(shown), lasts_s=30)


def read(request: Request) -> list[str]:
    """Return the warnings that the previous request has left for this page."""
    return cookies.read(request, cookies.WARNINGS).splitlines()


def _line(warning: str) -> str:
    """Return a warning on one line, with advice that suits the dashboard."""
    if code_of(warning) == NoteCode.EMPTY_DIRECTORY:
        warning = with_advice(warning, "edit the job, and fill in the Directory field")
    return " ".join(warning.splitlines())


def _shortened(line: str) -> str:
    while not _fits(line):
        line = line[: len(line) // 2] + "…"
    return line


def _fits(text: str) -> bool:
    return len(quote(text, errors="replace")) <= COOKIE_BYTES
