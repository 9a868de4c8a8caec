"""Words Everbell's messages for Django's admin.

A message advises commands. If the admin has a control for one, the message names that control.
Other commands get ``manage.py`` in front.
"""

import re
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import override

from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString
from django.utils.timezone import localtime

from everbell.cli.advice import Typed
from everbell.cli.received import with_values
from everbell.domain.messages import At, Do, Value, Written
from everbell.domain.times import US

_CONDITIONS = {
    "hold release": "it is released",
    "job resolve": "its failure is reset",
    "job enable": "it is enabled",
}
"""What ends a wait, in place of the command that follows "until"."""
_CONTROLS = {
    "hold release": "“Release”",
    "job resolve": "“Reset failure”",
    "job enable": "“Enable selected jobs”",
    "failed retry": "“Retry failed work of selected jobs” in the list of jobs",
}
_CODE = re.compile(r"``([^`]+)``|`([^`]+)`")
"""The markup of ``advised``: a command has double backticks, and a name has single ones."""


@dataclass
class _Project:
    config: str | None = None
    server: str | None = None
    server_url: str | None = None
    manage_command: str = "manage.py"


class _InAdmin(Typed):
    @override
    def value(self, value: Value, *, is_quoted: bool, before: str) -> str:
        if not isinstance(value, Do):
            return super().value(value, is_quoted=is_quoted, before=before)
        controls = _CONDITIONS if before.endswith("until ") else _CONTROLS
        # A control can't replace one of several commands, which only work together.
        is_alone = not before.endswith("&& ")
        for command, control in controls.items():
            if is_alone and value.is_one_of([command]):
                return control
        return f"``{super().value(value, is_quoted=False, before=before)}``"


def advised(text: Written) -> str:
    """Return a message with the admin's controls, the project's commands and local times."""
    worded = _InAdmin(_Project(), _local_time).of(with_values(text))
    return worded.replace("`` && ``", " && ")


def with_code(text: str) -> SafeString:
    """Return a message as HTML, in which its names and commands are code."""
    parts = []
    end = 0
    for found in _CODE.finditer(text):
        command, name = found.groups()
        css_class = "command" if command else "everbell-name"
        parts.append((text[end : found.start()], css_class, command or name))
        end = found.end()
    marked = format_html_join("", '{}<code class="{}">{}</code>', parts)
    return format_html("{}{}", marked, text[end:])


def _local_time(time: At) -> str:
    return f"{localtime(datetime.fromtimestamp(time.at_us // US, UTC)):%Y-%m-%d %H:%M:%S %Z}"
