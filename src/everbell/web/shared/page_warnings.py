"""Carries the warnings about a sent form to the page that follows it, in a cookie."""

from collections.abc import Iterable
from typing import NamedTuple
from urllib.parse import quote

from starlette.requests import Request
from starlette.responses import Response

from everbell.domain.amounts import count
from everbell.domain.messages import Text
from everbell.web.shared import cookies
from everbell.web.shared.hints import Link, link_of, worded
from everbell.web.shared.navigation import is_page

COOKIE_BYTES = 2000
"""By default, nginx refuses a response whose headers have more than 4 KB together."""


class PageWarning(NamedTuple):
    """A warning, and the control that its hint names."""

    text: str
    link: Link | None


def write(request: Request, response: Response, warnings: Iterable[Text]) -> None:
    """Pass warnings to the next page. Those that don't fit are only counted."""
    lines = _lines(warnings)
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


def read(request: Request) -> list[PageWarning]:
    """Return the warnings that the previous request has left for this page."""
    return list(map(_parsed, cookies.read(request, cookies.WARNINGS).splitlines()))


def of(warnings: Iterable[Text]) -> list[PageWarning]:
    """Return the warnings of this request, for a page that follows without a redirect."""
    return list(map(_parsed, _lines(warnings)))


def _parsed(line: str) -> PageWarning:
    text, _, link = line.partition("\t")
    label, _, page = link.partition("\t")
    # Another program on this host can set cookies, so it must not choose where a link leads.
    return PageWarning(text, Link(label, page) if is_page(page) else None)


def _lines(warnings: Iterable[Text]) -> list[str]:
    return list(filter(None, dict.fromkeys(map(_line, warnings))))


def _line(warning: Text) -> str:
    """Return a warning on one line, in the dashboard's words. Tabs separate its link."""
    text = " ".join(worded(warning).split())
    return "\t".join([text, *(link_of(warning) or ())])


def _shortened(line: str) -> str:
    while not _fits(line):
        line = line[: len(line) // 2] + "…"
    return line


def _fits(text: str) -> bool:
    return len(quote(text, errors="replace")) <= COOKIE_BYTES
