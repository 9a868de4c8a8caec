"""Times, durations and numbers as the pages write them."""

import re
from dataclasses import dataclass
from datetime import datetime, tzinfo

from markupsafe import Markup, escape

from everbell.domain.amounts import count as count  # noqa: PLC0414
from everbell.domain.amounts import size as size  # noqa: PLC0414
from everbell.domain.amounts import span as span  # noqa: PLC0414
from everbell.domain.hidden import HIDDEN
from everbell.domain.job import Job
from everbell.domain.jobs.edited_job import readable_schedule
from everbell.domain.jobs.tags import tag_facts
from everbell.domain.messages import Text
from everbell.domain.times import DAY_US, US, time_text
from everbell.web.shared.hints import worded

_HIDDEN = re.compile(rf"[\x00-\x08\x0b\x0c\x0e-\x1f{HIDDEN}\ud800-\udfff]")
_COMMAND = re.compile(r"``([^`]+)``")
_CODE = re.compile(r"`([^`]+)`")


def visible(text: str) -> str:
    """Return a text with escapes for control characters, and for those that reorder other text."""
    return _HIDDEN.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def prose(text: Text) -> Markup:
    """Return a message as HTML, with what it has in backticks as code.

    Double backticks enclose a command that has to be typed, because no page can do the same.
    """
    html = str(escape(visible(worded(text))))
    html = _COMMAND.sub(r'<code class="command">\1</code>', html)
    return Markup(_CODE.sub(r"<code>\1</code>", html))  # noqa: S704


def sentence(text: Text) -> str:
    """Return a message with a capital first letter."""
    text = worded(text)
    return text[:1].upper() + text[1:]


def unscheduled_words(job: Job) -> str:
    """Return what starts a job that has no schedule."""
    return "When its machine starts" if tag_facts(job.definition.tags).at_boot else "No schedule"


def zone_name(zone: str) -> str:
    """Return the usual name of a time zone. Imported jobs have Linux's name for UTC."""
    return "UTC" if zone == "Etc/UTC" else zone


def schedule_words(job: Job) -> str:
    """Return when a job runs, without its time zone."""
    definition = job.definition
    if definition.on_each:
        return "On each machine"
    schedule = readable_schedule(job)
    if schedule is None:
        return definition.active_schedule or unscheduled_words(job)
    return sentence(schedule.describe().replace(f" ({schedule.tz})", ""))


@dataclass(frozen=True, slots=True)
class Times:
    """Writes times (us) in the reader's zone, as seen from now. ``has_dates``: always."""

    zone: tzinfo
    now_us: int
    has_dates: bool = False

    def local(self, at_us: int) -> datetime:
        """Return a time in the reader's zone."""
        return datetime.fromtimestamp(at_us // US, self.zone)

    def hour(self, at_us: int) -> str:
        """Return ``14:03``, with seconds if there are any."""
        local = self.local(at_us)
        return f"{local:%H:%M:%S}" if local.second else f"{local:%H:%M}"

    def day(self, at_us: int) -> str:
        """Return ``Thu 25 Mar``, with the year if it is far from now."""
        local = self.local(at_us)
        is_far = abs(at_us - self.now_us) > 300 * DAY_US
        return f"{local:%a} {local.day} {local:%b}" + (f" {local.year}" if is_far else "")

    def when(self, at_us: int) -> str:
        """Return ``Thu 25 Mar 02:00``."""
        return f"{self.day(at_us)} {self.hour(at_us)}"

    def clock(self, at_us: int) -> str:
        """Return the shortest clear form: ``02:00`` today, ``Fri 02:00`` within a week."""
        if self.has_dates:
            return self.when(at_us)
        days = abs((self.local(at_us).date() - self.local(self.now_us).date()).days)
        if days >= 7:
            return self.when(at_us).partition(" ")[2]
        return f"{self.local(at_us):%a} {self.hour(at_us)}" if days else self.hour(at_us)

    def exact(self, at_us: int) -> str:
        """Return ``02:00:00.004``."""
        return f"{self.local(at_us):%H:%M:%S}.{at_us % US // 1000:03d}"

    def full(self, at_us: int) -> str:
        """Return a time with everything that identifies it."""
        return f"{self.local(at_us):%a %d %b %Y %H:%M:%S %Z} ({time_text(at_us)})"

    def relative(self, at_us: int) -> str:
        """Return ``in 5 min 3 s`` or ``2 h ago``, as ``page.js`` continues it."""
        seconds = round((at_us - self.now_us) / US)
        if seconds > 0:
            return f"in {span(seconds)}"
        return "now" if seconds > -2 else f"{span(-seconds, 1)} ago"

    def field(self, at_us: int) -> str:
        """Return the value of a ``datetime-local`` field."""
        return f"{self.local(at_us):%Y-%m-%dT%H:%M:%S}"
