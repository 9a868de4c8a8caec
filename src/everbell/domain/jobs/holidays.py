"""Recognizes a list of holidays among the exclusions of a job, and when it runs out. Pure."""

import re
from collections.abc import Iterable
from datetime import date, timedelta

from everbell.domain.fields import DAY_S, WEEKDAYS
from everbell.domain.jobs.definition import Definition
from everbell.domain.times import US
lazy from everbell.domain.schedule.own_bounds import split_bounds

NOTICE = timedelta(days=60)
"""How long before a job's last holiday ``everbell doctor`` starts to warn."""
LEAST_DATES = 3
LEAST_SPAN = timedelta(days=90)
"""Fewer dates, or dates that are closer together, are an exception that needs no renewal."""
NAMED_MAX = 5
_SHORT = {day[:3] for day in WEEKDAYS}
_DATE = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")


def day_of(at_us: int) -> date:
    """Return the day in UTC."""
    return date(1970, 1, 1) + timedelta(days=at_us // US // DAY_S)


def last_day(exclusion: str) -> str | None:
    """Return the last date in an exclusion, as YYYY-MM-DD; None if it has none."""
    return max(_DATE.findall(exclusion), default=None)


def is_weekdays(exclusion: str) -> bool:
    """Return whether an exclusion is a list of whole weekdays, such as ``sat,sun``."""
    parts = [part.strip().lower() for part in re.split("[,-]", exclusion)]
    return all(part.isalpha() and part[:3] in _SHORT for part in parts)


def coming_exclusions(exclusions: Iterable[str], today: date) -> list[str]:
    """Return the exclusions that haven't passed."""
    return [entry for entry in exclusions if (last_day(entry) or str(today)) >= str(today)]


def removed_exclusion_notes(old: Definition, new: Definition, today: date) -> list[str]:
    """Return a sentence about the exclusions that a change removes, unless they have passed."""
    remaining = set(new.exclude)
    removed = coming_exclusions((entry for entry in old.exclude if entry not in remaining), today)
    if not removed:
        return []
    more = f", and {len(removed) - NAMED_MAX} more" if len(removed) > NAMED_MAX else ""
    listed = ", ".join(f"`{exclusion:.80}`" for exclusion in removed[:NAMED_MAX])
    return [f"job `{new.name:.80}` no longer has these exclusions: {listed}{more}"]


def running_out(definition: Definition, today: date) -> date | None:
    """Return the last of a job's holidays if it is near or past, and the job runs after it.

    A list of dates has to be renewed, or the job will run on next year's holidays.
    """
    ends = sorted(filter(None, map(last_day, definition.exclude)))
    if len(ends) < LEAST_DATES or not (definition.schedule or definition.override):
        return None
    first = date.fromisoformat(ends[0])
    last = date.fromisoformat(ends[-1])
    # A job that ends in time needs no more holidays. Its end is either in `end_us`, or in its
    # schedule's text, as in `daily at 08:00 until 2027-03-31`.
    if definition.end_us is not None and day_of(definition.end_us) <= max(last, today):
        return None

    own_last_day, _, _ = split_bounds(definition.schedule).until.partition("T")
    if own_last_day and own_last_day <= max(last, today).isoformat():
        return None
    return last if last - first >= LEAST_SPAN and last - today <= NOTICE else None
