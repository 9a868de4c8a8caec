"""Words Everbell's messages for Django's admin.

A message advises commands. If the admin has a control for one, the message names that control.
Other commands get ``manage.py`` in front. The admin reads the API, whose hints are plain strings,
so it recognizes them by their commands and not by the codes in ``domain.hint_codes``.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime

from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString
from django.utils.timezone import localtime

from everbell.cli.advice import advising_for, as_typed, explanation_as_typed
lazy from everbell.cli.main import COMMANDS

_CONDITIONS = {
    re.compile(r"(?<=on hold until )`everbell hold release [^`]{0,500}`"): "it is released",
    re.compile(r"(?<=is parked until )`everbell job resolve [^`]{0,500}`"): "its failure is reset",
    re.compile(r"(?<=is disabled until )`everbell job enable [^`]{0,500}`"): "it is enabled",
}
"""What ends a wait, in place of the command that an explanation names."""
_RETRY_ACTION = "“Retry failed work of selected jobs” in the list of jobs"
_CONTROLS = {
    re.compile(r"`everbell hold release [^`]{0,500}`"): "“Release”",
    re.compile(r"`everbell job resolve [^`]{0,500}`"): "“Reset failure”",
    re.compile(r"`everbell job enable [^`]{0,500}`"): "“Enable selected jobs”",
    re.compile(r"`everbell failed retry [^`]{0,500}`"): _RETRY_ACTION,
    # Not at the end of several commands, which only work together.
    re.compile(r": everbell failed retry [^`]{0,500}$"): f", use {_RETRY_ACTION}",
}
_NEEDED_SLOT = re.compile(r"(?<=` of )\d{4}-\d\d-\d\dT[\d:.]+Z")
"""The time in "waits for `export` of 2027-01-12T02:00:00Z"."""
_CODE = re.compile(r"`([^`]+)`|(?<=: )(manage\.py [^`]{1,500})$")
"""A name or a command in backticks, or a command that ends a message."""


@dataclass
class _Project:
    config: str | None = None
    server: str | None = None
    server_url: str | None = None
    manage_command: str = "manage.py"


def advised(text: str) -> str:
    """Return an error, a hint or a warning with the admin's controls and the project's commands."""
    return _with_manage(_for_pages(text, _CONDITIONS | _CONTROLS), as_typed)


def explained(text: str) -> str:
    """Like ``advised``, for why a run waits or has failed. That may quote a job's own words."""
    return _with_manage(_for_pages(text, _CONDITIONS), explanation_as_typed)


def with_code(text: str) -> SafeString:
    """Return a message as HTML, in which its names and commands are code."""
    parts = []
    end = 0
    for found in _CODE.finditer(text):
        code = found[1] or found[2]
        css_class = "command" if code.startswith("manage.py ") else "everbell-name"
        parts.append((text[end : found.start()], css_class, code))
        end = found.end()
    marked = format_html_join("", '{}<code class="{}">{}</code>', parts)
    return format_html("{}{}", marked, text[end:])


def _for_pages(text: str, words_by_pattern: dict[re.Pattern[str], str]) -> str:
    for pattern, words in words_by_pattern.items():
        text = pattern.sub(words, text)
    return _NEEDED_SLOT.sub(_in_local_time, text)


def _in_local_time(found: re.Match[str]) -> str:
    try:
        return f"{localtime(datetime.fromisoformat(found[0])):%Y-%m-%d %H:%M:%S %Z}"
    except ValueError, OverflowError:  # a job's own error can contain any digits
        return found[0]


def _with_manage(text: str, reword: Callable[[str], str]) -> str:
    if "everbell " not in text:
        return text

    with advising_for(_Project(), COMMANDS):
        return reword(text)
