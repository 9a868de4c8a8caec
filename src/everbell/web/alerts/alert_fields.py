"""The fields of an alert's form, and how their texts are read."""

import re
import sys
from collections.abc import Sequence

from everbell.domain.alerts.events import EVENT_KINDS
from everbell.domain.errors import ValidationError
from everbell.shapes.merge_patch import Body
from everbell.web.alerts.addresses import form_lines
from everbell.web.shared.patch_fields import Field, lines_of, whole_number_of
from everbell.web.shared.times_of_day import hour_and_minute

EVENTS: dict[str, str] = {
    kind: event.label for kind, event in EVENT_KINDS.items() if event.label is not None
}
"""The checkboxes of the events that an alert can select."""
_SEPARATOR = re.compile(r"[\s,]")


def _tags(text: str) -> list[str]:
    """Return the tags between spaces and commas, which are part of a tag in double quotes."""
    if text.count('"') % 2:
        raise ValueError("has a quote that isn't closed")
    pieces = text.split('"')
    # No form has a NUL character, so it can mark where a tag ends.
    pieces[::2] = [_SEPARATOR.sub("\0", unquoted) for unquoted in pieces[::2]]
    return [tag for tag in "".join(pieces).split("\0") if tag]


def _tags_text(tags: Sequence[str]) -> str:
    return " ".join(f'"{tag}"' if _SEPARATOR.search(tag) else tag for tag in tags)


def _events_text(events: Sequence[str]) -> str:
    """Return events in the order in which a browser sends their checkboxes."""
    return " ".join(event for event in EVENTS if event in events)


def _quiet_hours_of(text: str) -> str:
    """Return a period such as ``10pm-7am`` in the stored form, ``22:00-07:00``."""
    try:
        times = [hour_and_minute(part.strip()) for part in text.split("-")]
    except ValidationError:
        return text  # the check of the alert says what is wrong
    return "-".join(f"{hour:02d}:{minute:02d}" for hour, minute in times)


FIELDS = {
    "name": Field("name"),
    "to": Field("action/to", lines_of, "\n".join, has_items=True, max_chars=sys.maxsize),
    "on": Field("action/on", str.split, _events_text, if_empty=()),
    "after": Field("action/after", whole_number_of),
    "jobs": Field("action/jobs", lines_of, "\n".join, has_items=True, max_chars=sys.maxsize),
    "tags": Field("action/tags", _tags, _tags_text, has_items=True),
    "per_hour": Field("action/per_hour", whole_number_of),
    "quiet": Field("action/quiet", _quiet_hours_of),
    "timezone": Field("timezone"),
}


def shown_body(alert: Body, key: bytes) -> Body:
    """Return an alert as its form shows it: without URLs, which may contain tokens."""
    action = alert["action"]
    return alert | {"action": action | {"to": form_lines(action["to"], key)}}
