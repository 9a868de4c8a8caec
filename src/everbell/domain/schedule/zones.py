"""Time zones as tables of periods with a constant offset, and hints for unknown names."""

import re
from datetime import UTC, date, datetime
from functools import lru_cache
from typing import NamedTuple
from zoneinfo import ZoneInfo, available_timezones
lazy from importlib import resources

from everbell.domain.advice.typos import corrected
from everbell.domain.errors import ScheduleError
from everbell.domain.schedule.base import DAY_S, EPOCH_ORDINAL, MAX_S, MIN_S

# Files of the time zone database that are different on each machine.
_NOT_PORTABLE = frozenset({"localtime", "posixrules", "Factory"})
_NAME = re.compile(r"[A-Za-z0-9_+-]+(?:/[A-Za-z0-9_+-]+)*")
_SEPARATORS = re.compile(r"[/_]|-(?![0-9])")
_REGIONS_OF_CITIES = ("Africa/", "America/", "Asia/", "Atlantic/", "Europe/", "Pacific/")
_ABBREVIATIONS = {
    "cet cest mez mesz": ["Europe/Berlin"],
    "eet eest": ["Europe/Athens"],
    "wet west": ["Europe/Lisbon"],
    "bst": ["Europe/London"],
    "et est edt": ["America/New_York"],
    "ct cdt": ["America/Chicago"],
    "cst": ["America/Chicago", "Asia/Shanghai"],
    "mt mdt": ["America/Denver"],
    "pt pst pdt": ["America/Los_Angeles"],
    "ist": ["Asia/Kolkata", "Asia/Jerusalem", "Europe/Dublin"],
    "jst": ["Asia/Tokyo"],
    "aest": ["Australia/Sydney", "Australia/Brisbane"],
    "aedt": ["Australia/Sydney"],
    "nzst nzdt": ["Pacific/Auckland"],
}
MISTAKEN_ZONES = {"EST": ("America/New_York", "Etc/GMT+5"), "MST": ("America/Denver", "Etc/GMT+7")}
"""Zones with a fixed offset: the place that people usually mean, and a clear name of the offset."""
_BY_ABBREVIATION = {
    word: zones for words, zones in _ABBREVIATIONS.items() for word in words.split()
}


class Segment(NamedTuple):
    """A period ``[start, end)`` (epoch seconds) with one offset to UTC (seconds).

    ``before`` and ``behind`` are the offsets just before and just after it. They equal ``offset``
    if the segment doesn't start or end with a clock change.
    """

    start: int
    end: int
    offset: int
    before: int
    behind: int


class Zone:
    """The segments of one time zone, computed year by year on demand and cached."""

    __slots__ = ("_info", "_years", "name")

    def __init__(self, name: str, info: ZoneInfo) -> None:
        self.name = name
        self._info = info
        self._years: dict[int, tuple[Segment, ...]] = {}

    def offset(self, at_s: int) -> int:
        """Return the seconds that local time is ahead of UTC."""
        shift = datetime.fromtimestamp(at_s, UTC).astimezone(self._info).utcoffset()
        assert shift is not None
        return shift.days * DAY_S + shift.seconds

    def segment(self, at_s: int) -> Segment | None:
        """Return the segment of a point in time; None outside the years 1900 to 9999."""
        if not MIN_S <= at_s < MAX_S:
            return None
        year = date.fromordinal(at_s // DAY_S + EPOCH_ORDINAL).year
        segments = self._years.get(year)
        if segments is None:
            segments = self._years[year] = self._build(year)
        for segment in segments:
            if at_s < segment.end:
                return segment
        return segments[-1]

    def instants(self, local_s: int) -> tuple[list[int], int | None]:
        """Return the points in time (epoch seconds) with a local time: one, two or none.

        If a clock change skips it, there is none, and the second value is the first instant
        afterwards.
        """
        instants: list[int] = []
        gap_end = None
        # No offset is as large as two days, so only the segments in that distance can have the
        # time.
        segment = self.segment(local_s - 2 * DAY_S)
        while segment is not None and segment.start <= local_s + 2 * DAY_S:
            at = local_s - segment.offset
            if segment.start <= at < segment.end:
                instants.append(at)
            # If clocks go forward at the segment's start, they skip these local times.
            if segment.start + segment.before <= local_s < segment.start + segment.offset:
                gap_end = segment.start
            segment = self.segment(segment.end)
        return instants, gap_end

    def transitions(self, first_year: int, last_year: int) -> list[Segment]:
        """Return the segments that start with a clock change, for warnings and explanations."""
        changes: list[Segment] = []
        for year in range(first_year, last_year + 1):
            at = (date(year, 1, 1).toordinal() - EPOCH_ORDINAL) * DAY_S
            end = (date(year, 12, 31).toordinal() + 1 - EPOCH_ORDINAL) * DAY_S
            while at < end:
                segment = self.segment(at)
                if segment is None:
                    break
                if segment.before != segment.offset:
                    changes.append(segment)
                at = segment.end
        return changes

    def _build(self, year: int) -> tuple[Segment, ...]:
        """Return the segments of a year, in order."""
        if self.name in {"UTC", "Etc/UTC"}:
            return (Segment(MIN_S, MAX_S, 0, 0, 0),)
        start = (date(year, 1, 1).toordinal() - EPOCH_ORDINAL) * DAY_S
        end = MAX_S if year == 9999 else (date(year + 1, 1, 1).toordinal() - EPOCH_ORDINAL) * DAY_S
        at = start
        offset = self.offset(start)

        # First, list the start of the year and each clock change, with the offset from then on.
        transitions = [(at, offset)]
        # Offsets are checked once a day: no zone has ever changed twice within one day.
        for day in range(start + DAY_S, end + 1, DAY_S):
            probe = min(day, end)
            behind = self.offset(probe)
            while offset != behind:
                at, offset = self._change(max(at, probe - DAY_S), probe, offset)
                transitions.append((at, offset))

        # Then, make a segment from each entry to the next.
        segments = []
        before = self.offset(start - 1)
        for index, (at, offset) in enumerate(transitions):
            if at == end:  # a change exactly at New Year starts a segment of the next year
                break
            is_last = index + 1 == len(transitions)
            stop, behind = (end, offset) if is_last else transitions[index + 1]
            segments.append(Segment(at, stop, offset, before, behind))
            before = offset
        return tuple(segments)

    def _change(self, low: int, high: int, offset: int) -> tuple[int, int]:
        """Return the first instant in ``(low, high]`` with another offset, and that offset."""
        while high - low > 1:
            middle = (low + high) // 2
            if self.offset(middle) == offset:
                low = middle
            else:
                high = middle
        return high, self.offset(high)


@lru_cache(maxsize=1024)
def _read(name: str) -> Zone:
    """Return a zone. A missing one isn't cached, because it may be installed later."""
    return Zone(name, ZoneInfo(name))


def _load(name: str) -> Zone | None:
    if len(name) > 64 or name in _NOT_PORTABLE or not _NAME.fullmatch(name):
        return None
    try:
        return _read(name)
    except KeyError, ValueError, OSError:
        return None


@lru_cache(maxsize=1)
def zone_names() -> tuple[str, ...]:
    """Return all IANA names, from the tzdata package's list (5 ms), or else by a search (50 ms)."""
    try:
        listed = (resources.files("tzdata") / "zones").read_text(encoding="ascii").split()
    except ModuleNotFoundError, OSError:
        return tuple(sorted(available_timezones()))
    return tuple(listed)


def get_zone(name: str, text: str, position: int) -> Zone:
    """Return the time zone with an IANA name.

    Raises:
        ScheduleError: it doesn't exist; the hint suggests similar names.
    """
    zone = _load(name)
    if zone is not None:
        return zone
    raise ScheduleError(
        f"unknown time zone {name[:64]!r}", text=text, position=position, hint=_zone_hint(name)
    )


@lru_cache(maxsize=64)
def _zone_hint(name: str) -> str:
    lowered = name[:64].lower().replace(" ", "_")
    offset = re.fullmatch(r"(?:utc|gmt)?([+-])0?([0-9]{1,2})(?::?00)?", lowered)
    if offset:
        fixed = f"Etc/GMT{'-' if offset[1] == '+' else '+'}{offset[2]}"
        if fixed in zone_names():
            return f"use {fixed} (sign reversed), or for summer time the name of your place"
    if zones := _BY_ABBREVIATION.get(lowered) or _respelled(lowered):
        return "did you mean " + " or ".join(zones[:3]) + "?"
    return "give an IANA name such as UTC, Europe/Stockholm or America/New_York"


def _respelled(name: str) -> list[str]:
    """Return the zones that a name in lower case means, if it is misspelled or lacks its region."""
    zones = {zone.lower(): zone for zone in zone_names()}
    for lowered, zone in zones.items():
        if _SEPARATORS.sub("", lowered) == _SEPARATORS.sub("", name):
            return [zone]

    # Compare the places alone. With their common region, Asia/Delhi would resemble Asia/Dili.
    region = name.partition("/")[0] if "/" in name else ""
    place = name.rpartition("/")[2]
    region = corrected(region, {zone.partition("/")[0] for zone in zones if "/" in zone}) or region
    by_place: dict[str, list[str]] = {}
    for lowered, zone in zones.items():
        zone_place = lowered.rpartition("/")[2]
        # A city may be in another region than the user thinks, as in Asia/Cairo.
        is_same_city = zone_place == place and zone.startswith(_REGIONS_OF_CITIES)
        if not region or lowered.startswith(f"{region}/") or is_same_city:
            by_place.setdefault(zone_place, []).append(zone)

    # In an abbreviation or an offset, one other character means another time.
    is_abbreviation = not region and len(place) <= 4
    if not is_abbreviation and not any(map(str.isdigit, place)):
        place = corrected(place, by_place)
    return by_place.get(place, [])
