"""``@FILE`` among the exclusions of a job: the dates of a calendar file."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import date
from functools import cache
from pathlib import Path
from typing import Any

from everbell.cli.input_files import CALENDAR, reading
from everbell.cli.messages import UsageError, note, say
from everbell.cli.output import count
from everbell.domain.fields import MAX_EXCLUSIONS
from everbell.domain.jobs.holidays import day_of, is_weekdays
from everbell.telemetry.clock import SystemClock

NAMES_SHOWN = 5


class CalendarFiles:
    """Reads each calendar of one command once. Paths are relative to ``directory``."""

    def __init__(self, directory: Path = Path()) -> None:
        self._directory = directory
        self._read = cache(self._entries)

    def expand(self, exclude: Sequence[Any]) -> list[Any]:
        """Return exclusions with the dates of each ``@FILE`` in its place. Raises UsageError."""
        files = [it for it in exclude if isinstance(it, str) and it.startswith("@")]
        own = [it for it in exclude if it not in files]
        if name := next((it for it in own if str(it).lower().endswith(".ics")), None):
            raise UsageError(f"`{name}` is not a date", hint=f"to read a calendar, write @{name}")
        dates = {entry for file in files for entry in self._read(file[1:])}
        found = own + [entry for entry in sorted(dates) if entry not in own]
        if files and len(found) > MAX_EXCLUSIONS:
            message = f"{len(found)} exclusions are too many: a job holds {MAX_EXCLUSIONS}"
            raise UsageError(message, hint="export fewer years, or use fewer calendars")
        return found

    def fill(self, job: Any) -> None:
        """Expand the exclusions of a job from a file, in place. Raises UsageError."""
        if isinstance(job, dict) and isinstance(job.get("exclude"), list):
            job["exclude"] = self.expand(job["exclude"])

    def _entries(self, name: str) -> list[str]:
        from everbell.compat.calendars import CalendarError, read_holidays
        from everbell.compat.crontab.files import decoded

        if "://" in name:
            raise UsageError("a calendar is read from a file, not a URL", hint="download it first")
        file = name if name == "-" else str(self._directory / Path(name).expanduser())
        with reading(file):
            text = decoded(CALENDAR.read_bytes(file))
        today = day_of(SystemClock().now_us())
        try:
            found = read_holidays(text, today)
        except CalendarError as error:
            hint = "export the calendar as an .ics file; unpack a .zip file first"
            raise UsageError(f"{name} {error}", hint=hint) from None
        for text in found.notes:
            note(f"{name}: {text}")
        if found.last_day < today:
            say(f"warning: {name}: all its dates have passed; the last was {found.last_day}")
        else:
            note(f"{name}: {_summary(found.coming)}; its dates end on {found.last_day}")
        return found.entries


def _summary(coming: Mapping[date, str]) -> str:
    """Say how much a calendar excludes: some list far more than the days that a company is shut."""
    names = list(dict.fromkeys(coming.values()))
    text = f"excludes {count(len(coming), 'day')} of the next 12 months"
    if not coming:
        return text
    more = f" and {len(names) - NAMES_SHOWN} more" if len(names) > NAMES_SHOWN else ""
    weekdays = sum(day.weekday() < 5 for day in coming)
    return f"{text} ({weekdays} from Monday to Friday): {', '.join(names[:NAMES_SHOWN])}{more}"


def keep_timer_weekdays(change: dict[str, Any], job: Mapping[str, Any]) -> None:
    """Add to the new exclusions of an imported timer the weekdays that it has now, in place.

    ``Mon..Fri *-*-01..05`` needs them for its schedule. Other weekdays replace them.
    """
    exclude = change.get("exclude")
    if not exclude or not job["owner"].startswith("systemd:") or any(map(is_weekdays, exclude)):
        return
    if kept := [it for it in job["exclude"] if is_weekdays(it)]:
        note(f"kept the exclusion {', '.join(kept)}, which comes from the timer's schedule")
        change["exclude"] = [*kept, *exclude]
