"""The events that alerts report: how serious each is, and its words in messages and forms.

An alert selects its events by the names in ``AlertOn``, which are also stored. Messages tell some
more kinds apart. For example, a stalled job is stored as ``missed``, but reads "backup is stalled".
"""

from collections.abc import Mapping
from typing import Literal

from everbell.domain.jobs.actions import AlertOn
from everbell.domain.record import Record

Level = Literal["failure", "warning", "success", "info"]
"""How serious an event is, the most serious first."""
EventKind = AlertOn | Literal["stalled", "repeated", "not_done"]
"""An event as people see it."""


class EventDescription(Record, frozen=True, kw_only=True):
    """What messages and the dashboard say about one kind of event."""

    level: Level
    """Decides the color of a message, and the severity of an incident."""
    singular: str
    """What follows the name of one job, as in "backup works again"."""
    plural: str
    """What follows a number of jobs, as in "2 jobs work again"."""
    label: str | None
    """The text of its checkbox in the dashboard; None = it is selected with its stored event."""


EVENT_KINDS: Mapping[EventKind, EventDescription] = {
    "failure": EventDescription(
        level="failure",
        singular="failed",
        plural="failed",
        label="A job fails",
    ),
    "not_done": EventDescription(
        level="failure",
        singular="has scheduled work that is not done",
        plural="have scheduled work that is not done",
        label=None,
    ),
    "recovered": EventDescription(
        level="success",
        singular="works again",
        plural="work again",
        label="It works again",
    ),
    "parked": EventDescription(
        level="failure",
        singular="was parked",
        plural="were parked",
        label="It is stopped after failures",
    ),
    "missed": EventDescription(
        level="failure",
        singular="missed a run",
        plural="missed runs",
        label="It misses a run",
    ),
    "late": EventDescription(
        level="warning",
        singular="is late",
        plural="are late",
        label="A run starts over 5 minutes late",
    ),
    "long": EventDescription(
        level="warning",
        singular="takes much longer than usual",
        plural="take much longer than usual",
        label="A run takes much longer than usual",
    ),
    "short": EventDescription(
        level="warning",
        singular="ended much sooner than usual",
        plural="ended much sooner than usual",
        label="A run ends much sooner than usual",
    ),
    "skipped": EventDescription(
        level="warning",
        singular="skipped a run",
        plural="skipped runs",
        label="A run is skipped because others are active",
    ),
    "output": EventDescription(
        level="info",
        singular="succeeded",
        plural="succeeded with output",
        label="A successful run writes output",
    ),
    # Stored as `missed`: the job's work is overdue.
    "stalled": EventDescription(
        level="failure",
        singular="is stalled",
        plural="are stalled",
        label=None,
    ),
    # Stored as `late`: an earlier attempt stayed on an agent without contact.
    "repeated": EventDescription(
        level="warning",
        singular="is repeated on another machine",
        plural="are repeated on another machine",
        label=None,
    ),
}
"""The dashboard shows the checkboxes in this order."""


def level_of(on: AlertOn) -> Level:
    """Return how serious a stored event is."""
    return EVENT_KINDS[on].level
