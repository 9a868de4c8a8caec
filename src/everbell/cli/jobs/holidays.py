"""``@FILE`` among the exclusions of a job, as in ``--exclude @holidays.ics``: its dates."""

from collections.abc import Mapping, Sequence
from datetime import date
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

from everbell.cli.input_files import CALENDAR
from everbell.cli.messages import note, say
from everbell.cli.output import count
from everbell.config.limited_files import reading
from everbell.domain.amounts import some
from everbell.domain.errors import UsageError
from everbell.domain.fields import MAX_EXCLUSIONS
from everbell.domain.jobs.holidays import coming_exclusions, day_of
from everbell.system import SystemClock
lazy from everbell.compat.calendars import CalendarError, NoEventsError, read_holidays
lazy from everbell.compat.crontab.files import decoded

if TYPE_CHECKING:
    from everbell.shapes.responses import JobJson

NAMES_SHOWN = 5


class CalendarFiles:
    """Reads each calendar of one command once. Paths are relative to ``directory``."""

    def __init__(self, directory: Path = Path()) -> None:
        self._directory = directory
        self._read = cache(self._entries)

    def expand(self, exclude: Sequence[Any]) -> list[Any]:
        """Return exclusions with the dates of each ``@FILE`` in its place. Raises UsageError."""
        files = [entry for entry in exclude if isinstance(entry, str) and entry.startswith("@")]
        literals = [entry for entry in exclude if entry not in files]
        for literal in literals:
            if str(literal).lower().endswith(".ics"):
                hint = f"to read a calendar, write @{literal}"
                raise UsageError(f"`{literal}` is not a date", hint=hint)
        dates = {entry for file in files for entry in self._read(file[1:])}
        expanded = literals + [entry for entry in sorted(dates) if entry not in literals]
        if files and len(expanded) > MAX_EXCLUSIONS:
            message = f"{len(expanded)} exclusions are too many: a job holds {MAX_EXCLUSIONS}"
            raise UsageError(message, hint="export fewer years, or use fewer calendars")
        return expanded

    def fill(self, job: Any) -> None:
        """Expand the exclusions of a job from a file, in place. Raises UsageError."""
        if isinstance(job, dict) and isinstance(job.get("exclude"), list):
            job["exclude"] = self.expand(job["exclude"])

    def _entries(self, name: str) -> list[str]:
        if "://" in name:
            raise UsageError("a calendar is read from a file, not a URL", hint="download it first")
        file = name if name == "-" else str(self._directory / Path(name).expanduser())
        with reading(file):
            text = decoded(CALENDAR.read_bytes(file))
        today = day_of(SystemClock().now_us())
        try:
            holidays = read_holidays(text, today)
        except NoEventsError as error:
            raise UsageError(f"{name} {error}", hint="use a newer calendar") from None
        except CalendarError as error:
            hint = "export the calendar as an .ics file; unpack a .zip file first"
            raise UsageError(f"{name} {error}", hint=hint) from None
        for text in holidays.notes:
            note(f"{name}: {text}")
        if holidays.last_day < today:
            say(f"warning: {name}: all its dates have passed; the last was {holidays.last_day}")
        else:
            note(f"{name}: {_summary(holidays.coming)}; its dates end on {holidays.last_day}")
        return holidays.entries


def _summary(coming: Mapping[date, str]) -> str:
    """Say how much a calendar excludes: some list far more than the days that a company is shut."""
    names = list(dict.fromkeys(coming.values()))
    text = f"excludes {count(len(coming), 'day')} of the next 12 months"
    if not coming:
        return text
    weekdays = sum(day.weekday() < 5 for day in coming)
    return f"{text} ({weekdays} from Monday to Friday): {some(names, NAMES_SHOWN)}"


def change_exclusions(change: dict[str, Any], options: dict[str, Any], job: JobJson) -> None:
    """Set the exclusions of an edit, in place. Raises UsageError if it is unclear which stay."""
    given = change.get("exclude")
    if added := options["add_exclude"]:
        if given or options["no_exclude"]:
            hint = "use it alone, or replace all exclusions with --no-exclude --exclude"
            raise UsageError("--add-exclude keeps the other exclusions", hint=hint)
        change["exclude"] = list(dict.fromkeys((*job["exclude"], *added)))
    elif options["no_exclude"]:
        change["exclude"] = given
    elif given:
        dropped = [entry for entry in job["exclude"] if entry not in given]
        coming = coming_exclusions(dropped, day_of(SystemClock().now_us()))
        if coming:
            listed = some([f"`{entry:.80}`" for entry in coming], NAMES_SHOWN)
            hint = "to keep them, use --add-exclude instead; to replace them, add --no-exclude"
            raise UsageError(f"--exclude would drop these exclusions: {listed}", hint=hint)
