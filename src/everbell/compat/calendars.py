"""Turns the events of an iCalendar file, such as holidays, into the exclusions of a job."""

import re
import warnings
from datetime import date, datetime, time, timedelta
from typing import Any, NamedTuple

import icalendar
import recurring_ical_events

from everbell.domain.fields import MAX_EXCLUSIONS

YEARS_AHEAD = 10
COMING_DAYS = 365
MAX_EVENTS = 10_000
_DAY = timedelta(days=1)
_TIMING = ("DTSTART", "DTEND", "DURATION", "RRULE", "RDATE", "EXDATE", "RECURRENCE-ID")
_HOW_TO_HIDE = re.compile(r"\n(?>.*?Google).*[>›]")
"""Google's holiday calendars mark working days such as Halloween only with a line that says how to
hide them in Google Calendar, in the language of the calendar."""
# Matches `DTSTART;TZID=Europe/Berlin:20261225`. Its two groups are the line without the zone.
_ZONE_OF_DATE = re.compile(
    r'^(?>((?:DTSTART|DTEND|RDATE|EXDATE|RECURRENCE-ID)[^:"\n]*?);TZID=)(?:"[^"\n]*"|[^;:\n]*+)'
    r"([^:\n]*:[0-9]{8}(?:,[0-9]{8})*)$",
    re.MULTILINE | re.IGNORECASE,
)
"""Thunderbird gives dates a time zone, with which the library takes them for midnight there."""


class CalendarError(ValueError):
    """Why a calendar can't be used."""


class NoEventsError(CalendarError):
    """A valid calendar has no events in the years that count."""


class Holidays(NamedTuple):
    """Exclusions in order, the last day that they touch, and notes about events left out.

    ``coming``: the days that they touch within a year from today, in order, each with a name.
    """

    entries: list[str]
    last_day: date
    notes: list[str]
    coming: dict[date, str]


def read_holidays(text: str, today: date) -> Holidays:
    """Return the exclusions from the start of last year to at most ``YEARS_AHEAD`` years ahead.

    Only whole years count, so the result stays the same throughout a year. Raises CalendarError.
    """
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # about guessed time zones, in terms of the library
        try:
            calendars = _parse(text)
            notes = _drop_working_days(calendars)
            return _expand(
                [recurring_ical_events.of(calendar) for calendar in calendars], today, notes
            )
        except CalendarError:
            raise
        # The libraries report damaged values with all of these.
        except (ValueError, TypeError, LookupError, AttributeError, OverflowError) as error:
            raise CalendarError(f"is not a valid calendar: {str(error)[:200]}") from None


def _parse(text: str) -> list[Any]:
    """Return the calendars of a file. The library skips what it can't read, so check for that."""
    text = re.sub(r"\r\n?", "\n", text).strip()
    text = "\n".join(line.rstrip() for line in re.sub(r"\n[ \t]", "", text).split("\n"))
    if not text.upper().startswith("BEGIN:VCALENDAR"):
        raise CalendarError("is not an iCalendar file: it doesn't begin with BEGIN:VCALENDAR")
    if not text.upper().endswith("END:VCALENDAR"):
        raise CalendarError("is incomplete: it doesn't end with END:VCALENDAR")
    count = text.upper().count("\nBEGIN:VEVENT")
    if count > MAX_EVENTS:
        raise CalendarError(f"has more than {MAX_EVENTS} events, the limit for a calendar")
    text = _ZONE_OF_DATE.sub(r"\1\2", text)
    raw = text.encode(errors="replace")  # the library takes some strings for paths
    calendars: list[Any] = icalendar.Calendar.from_ical(raw, multiple=True)
    events = [event for calendar in calendars for event in calendar.walk("VEVENT")]
    if len(events) != count or not calendars:
        raise CalendarError("is damaged: its BEGIN and END lines don't match")
    for event in events:
        if problem := _problem(event):
            raise CalendarError(f"has an event that can't be used: {_name(event)} {problem}")
        _end_on_a_date(event)
    _separate(events)
    return calendars


def _separate(events: list[Any]) -> None:
    """Give unrelated events their own UIDs.

    Events with the same UID replace each other, and some programs write only one UID.
    """
    series: dict[str, list[Any]] = {}
    unrelated = []
    for event in events:
        if any(name in event for name in ("RECURRENCE-ID", "RRULE", "RDATE")):
            series.setdefault(str(event.get("UID")), []).append(event)
        else:
            unrelated.append(event)
    for same_uid in series.values():
        has_exceptions = any("RECURRENCE-ID" in event for event in same_uid)
        revisions = {str(event.get("SEQUENCE", 0)) for event in same_uid}
        if len(same_uid) > 1 and len(revisions) == 1 and not has_exceptions:
            unrelated += same_uid
    for number, event in enumerate(unrelated):
        event["UID"] = f"{event.get('UID')} {number}"


def _end_on_a_date(event: Any) -> None:
    """Give an event that starts on a date whole days, even if its end has a time."""
    start = event["DTSTART"].dt
    if isinstance(start, datetime) or not ("DTEND" in event or "DURATION" in event):
        return
    length = event.pop("DURATION", None)
    end = event.pop("DTEND").dt if "DTEND" in event else datetime.combine(start, time()) + length.dt
    event.add("DTEND", max(_day(end), start + _DAY))


def _problem(event: Any) -> str:
    for name, message in event.errors:
        if name in _TIMING or not name:
            return f"has an invalid {name or 'line'} ({str(message)[:120]})"
    if "DTSTART" not in event:
        return "has no DTSTART"
    start = event["DTSTART"]
    zone = start.params.get("TZID")
    if zone and isinstance(start.dt, datetime) and start.dt.tzinfo is None:
        return f"has the unknown time zone {zone[:60]!r}"
    rules = event.get("RRULE", [])
    if not isinstance(rules, list):
        rules = [rules]
    for rule in rules:
        has_times = any(len(rule.get(f"BY{unit}", ())) > 1 for unit in ("HOUR", "MINUTE", "SECOND"))
        if has_times or {"HOURLY", "MINUTELY", "SECONDLY"}.intersection(rule.get("FREQ", ())):
            return "repeats more often than daily"
        if min(rule.get("INTERVAL", [1])) < 1:
            return "has an INTERVAL below 1"
    return ""


def _name(event: Any) -> str:
    return repr(str(event.get("SUMMARY") or event.get("UID") or "")[:60])


def _drop_working_days(calendars: list[Any]) -> list[str]:
    """Cancel the events of holiday calendars on which people work; return a note for each kind."""
    first: dict[str, Any] = {}
    for calendar in calendars:
        is_google = "Google" in str(calendar.get("PRODID"))
        for event in calendar.walk("VEVENT"):
            if str(event.get("X-APPLE-SPECIAL-DAY", "")).upper() == "ALTERNATE-WORKDAY":
                kind = "working days"
            elif is_google and _HOW_TO_HIDE.search(str(event.get("DESCRIPTION", ""))):
                kind = "observances"
            else:
                continue
            event["STATUS"] = "CANCELLED"
            first.setdefault(kind, event)
    return [f"{kind} such as {_name(event)} are not excluded" for kind, event in first.items()]


def _expand(queries: list[Any], today: date, notes: list[str]) -> Holidays:
    """Collect the exclusions year by year, for as many whole years as fit into a job."""
    last_days: dict[str, date] = {}  # the last day that each exclusion touches
    moments: list[str] = []  # the names of events without a duration
    coming: dict[date, str] = {}
    for year in range(today.year - 1, today.year + YEARS_AHEAD + 1):
        year_last_days: dict[str, date] = {}
        for event in (event for query in queries for event in query.at(year)):
            if str(event.get("STATUS", "")).upper() == "CANCELLED":
                continue
            if exclusion := _exclusion(event):
                entry, first, last = exclusion
                year_last_days[entry] = last
                coming = dict.fromkeys(_coming(first, last, today), _name(event)) | coming
            else:
                moments.append(_name(event))
        if len(last_days | year_last_days) > MAX_EXCLUSIONS:
            if year <= today.year + 1:
                problem = f"has more than {MAX_EXCLUSIONS} dates until the end of next year"
                raise CalendarError(f"{problem}, the limit for a job")
            notes.append(f"dates from {year} on are left out: a job holds {MAX_EXCLUSIONS}")
            break
        last_days |= year_last_days
    if moments:
        notes.append(f"events without a duration, such as {moments[0]}, exclude nothing")
    if not last_days:
        raise NoEventsError(f"has no events from {today.year - 1} to {today.year + YEARS_AHEAD}")
    return Holidays(sorted(last_days), max(last_days.values()), notes, dict(sorted(coming.items())))


def _coming(first: date, last: date, today: date) -> list[date]:
    """Return those of the days from ``first`` to ``last`` that are within a year from today."""
    start = max((first - today).days, 0)
    end = min((last - today).days + 1, COMING_DAYS)
    return [today + offset * _DAY for offset in range(start, end)]


def _exclusion(event: Any) -> tuple[str, date, date] | None:
    """Return the entry for one occurrence, and its first and last day; None without a duration."""
    start = event["DTSTART"].dt
    end = event["DTEND"].dt
    is_all_day = str(event.get("X-MICROSOFT-CDO-ALLDAYEVENT", "")).upper() == "TRUE"
    if isinstance(start, datetime) and not is_all_day:
        entry = f"{start.isoformat()}..{end.isoformat()}"
        last = (end - timedelta(seconds=1)).date()
        return (entry, start.date(), last) if start < end else None
    # The end is the day after the last one.
    first = _day(start)
    last = max(first, _day(end) - _DAY)
    return (f"{first}" if first == last else f"{first}..{last}"), first, last


def _day(at: date) -> date:
    """Return the day that begins at a time. Outlook may write a local midnight in UTC."""
    if not isinstance(at, datetime):
        return at
    # In UTC, the midnight of a zone up to 13 hours ahead is at 11:00 or later on the day before.
    return at.date() + _DAY if at.time() >= time(11) else at.date()
