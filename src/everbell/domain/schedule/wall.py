"""Schedules in local time: cron, times of day, weekdays, and the start of a day, week or month.

Bit masks find the next matching local time, and the time zone's *segments* convert it to UTC. A
segment is a period with one ``offset`` to UTC; ``before`` and ``behind`` are the offsets just
before and after it. If ``before < offset``, it starts with clocks going forward, which skips local
times (a *gap*). If ``before > offset``, it starts by repeating local times (an *overlap*).

Clock changes are handled as in Debian's cron (cron.8). If a schedule has fixed times, a skipped
time runs once, right after the gap, and a repeated time runs once. If its minute or hour starts
with ``*``, it follows elapsed time: it runs both times, and not for skipped times.
"""

from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

from everbell.domain.messages import Text
from everbell.domain.schedule.base import DAY_S, LINT_FROM_US, MAX_US, MIN_S, Schedule
from everbell.domain.schedule.clock_times import ClockTimes
from everbell.domain.schedule.days import DayTable, Window
from everbell.domain.schedule.zones import Segment, Zone
from everbell.domain.times import US

# Maximum rounds of a search, after which a schedule counts as never running again. One year only
# takes two or three rounds if all of its matches are skipped, so this is more than 60 years.
_ROUNDS = 200
# More than the largest change of an offset ever made (26 hours).
_SAFE = 3 * DAY_S
_LAST_YEAR = 9999
_FIRST_YEAR = 1899
_LINT_YEARS = 10
_YEAR_S = 366 * DAY_S


class WallSchedule(Schedule):
    """A schedule in the local time of a place."""

    __slots__ = (
        "_both", "_days", "_gap", "_lint", "_month", "_second", "_times", "_window", "_words",
        "_zone",
    )  # fmt: skip

    def __init__(
        self,
        identity: tuple[str, str, tuple[Any, ...]],
        zone: Zone,
        days: DayTable,
        times: ClockTimes,
        *,
        gap: bool,
        overlap: str,
        words: Callable[[], str],
        lint: Callable[[], tuple[Text, ...]] = tuple,
    ) -> None:
        """Combine days and times. ``identity`` is the text, zone name and key of a ``Schedule``.

        ``gap``: a skipped time runs after the gap. ``overlap``: a repeated time runs the ``first``
        time, the ``second`` or ``both``. ``words`` and ``lint`` return the description and the
        warnings about the text, and are called only when those are needed.
        """
        super().__init__(*identity)
        self._zone = zone
        self._days = days
        self._times = times
        self._gap = gap
        self._both = overlap == "both"
        self._second = overlap == "second"
        self._words = words
        self._lint = lint
        # Each cache is one tuple that is replaced completely, so threads never see a mixture.
        self._month = days.window(0)  # the matching days of the month that was used last
        # Start, end and offset of the period in which the last search found a slot. Within it, no
        # clock change matters, so the next search can just add the offset.
        self._window = (0, 0, 0)

    def rule(self) -> tuple[Any, ...]:
        """Return what determines the slots."""
        dst = (self._gap, self._both, self._second)
        return ("wall", self._tz, self._days.key(), self._times.rule(), dst)

    def describe(self) -> str:
        """Return the schedule in words."""
        return f"{self._words()} ({self._tz})"

    def lint(self, after_us: int = LINT_FROM_US) -> list[Text]:
        """Return warnings about texts that are valid, but often not what was meant."""
        coming = self._upcoming_changes(after_us // US)
        return [*self._lint(), *self._gap_warning(coming), *self._overlap_warning(coming)]

    def text_warnings(self) -> tuple[Text, ...]:
        """Return those warnings of ``lint`` that don't depend on the time zone."""
        return self._lint()

    def on_days(
        self,
        days: DayTable,
        words: Callable[[str], str],
        lint: Callable[[], tuple[Text, ...]] | None = None,
    ) -> WallSchedule:
        """Return a schedule with the same times on other days.

        ``words`` rewrites the old words. ``lint`` replaces the warnings about the text.
        """
        return WallSchedule(
            (self._text, self._tz, self._key),
            self._zone,
            days,
            self._times,
            gap=self._gap,
            overlap=self.passes,
            words=lambda: words(self._words()),
            lint=lint or self._lint,
        )

    @property
    def days(self) -> DayTable:
        """The days on which it has slots."""
        return self._days

    def times_of_day(self, limit: int) -> list[int]:
        """Return the first of its times, in seconds after midnight."""
        seconds = list[int]()
        second = self._times.first
        while second >= 0 and len(seconds) < limit:
            seconds.append(second)
            second = self._times.at_or_after(second + 1) if second + 1 < DAY_S else -1
        return seconds

    @property
    def after_gap(self) -> bool:
        """Return whether a skipped time runs once, right after the gap."""
        return self._gap

    @property
    def passes(self) -> str:
        """Return when it runs in a repeated hour: ``first``, ``second`` or ``both`` times."""
        if self._both:
            return "both"
        return "second" if self._second else "first"

    def match_in(self, low: int, high: int) -> int | None:
        """Return the first matching local second (as if UTC) in ``[low, high)``."""
        local = self._local_next(low) if low < high else None
        return local if local is not None and local < high else None

    def next_us(self, after_us: int) -> int | None:
        """Return the first slot after a point in time, or None if there is none."""
        low = after_us // US + 1
        start, end, offset = self._window
        if start <= low < end:
            local = self._local_next(low + offset)
            if local is not None and local - offset < end:
                return (local - offset) * US
        return self._search_next(low)

    def previous_us(self, before_us: int) -> int | None:
        """Return the last slot before a point in time, or None if there was none."""
        high = (before_us - 1) // US
        start, end, offset = self._window
        if start <= high < end:
            local = self._local_previous(high + offset)
            if local is not None and local - offset >= start:
                return (local - offset) * US
        return self._search_previous(min(high, MAX_US // US - 1))

    def _effective(self, segment: Segment) -> tuple[int, int]:
        """Return the part ``[first, end)`` of a segment in which local matches are slots."""
        first, end, offset, before, behind = segment
        # Repeated local times are at the end of one segment and again at the start of the next. To
        # run them once, cut them off one of the two.
        if not self._both:
            if self._second:
                end -= max(0, offset - behind)
            else:
                first += max(0, before - offset)
        return first, end

    def _runs_after_gap(self, segment: Segment) -> bool:
        """Return whether a clock change skips a match at the start of the segment."""
        if not self._gap or segment.before >= segment.offset:
            return False
        local = self._local_next(segment.start + segment.before)
        return local is not None and local < segment.start + segment.offset

    def _remember(self, first: int, end: int, segment: Segment) -> None:
        # The first instant after a gap depends on the gap, so it isn't cached.
        follows_gap = segment.before < segment.offset
        self._window = (first + 1 if follows_gap else first, end, segment.offset)

    def _search_next(self, low: int) -> int | None:
        """Return the first slot (us) at or after a UTC second, trying one segment per round."""
        low = max(low, MIN_S)
        for _ in range(_ROUNDS):
            segment = self._zone.segment(low)
            if segment is None:
                return None
            if low <= segment.start and self._runs_after_gap(segment):
                return segment.start * US
            first, end = self._effective(segment)
            offset = segment.offset
            local = self._local_next(max(low, first) + offset)
            if local is not None and local - offset < end:
                self._remember(first, end, segment)
                return (local - offset) * US

            # This segment has no further slot.
            is_near_change = segment.end - low <= _SAFE
            if local is None and not is_near_change:
                return None
            # Just before a clock change, try the next segment, because local times may repeat in
            # it. Otherwise, nothing matches before `local`, which may be years away. Jump there,
            # but stop `_SAFE` short of it, because the offset may be different by then.
            if is_near_change or local is None:
                low = segment.end
            else:
                low = max(segment.end, local - offset - _SAFE)
        return None

    def _search_previous(self, high: int) -> int | None:
        """Return the last slot (us) at or before a UTC second; it mirrors ``_search_next``."""
        for _ in range(_ROUNDS):
            segment = self._zone.segment(high)
            if segment is None:
                return None
            first, end = self._effective(segment)
            offset = segment.offset
            local = self._local_previous(min(high, end - 1) + offset)
            if local is not None and local - offset >= first:
                self._remember(first, end, segment)
                return (local - offset) * US
            if self._runs_after_gap(segment):
                return segment.start * US
            is_near_change = high - segment.start <= _SAFE
            if local is None and not is_near_change:
                return None
            if is_near_change or local is None:
                high = segment.start - 1
            else:
                high = min(segment.start - 1, local - offset + _SAFE)
        return None

    def _local_next(self, local: int) -> int | None:
        """Return the first matching local second (as if UTC) at or after ``local``."""
        day, second = divmod(local, DAY_S)
        month = self._month
        if not month.first <= day < month.end:
            month = self._month = self._days.window(day)

        # The matching days of this month, with `day` as bit 0.
        rest = month.mask >> (day - month.first)
        if rest & 1:
            time = self._times.at_or_after(second)
            if time >= 0:
                return day * DAY_S + time
            rest ^= 1  # no time is left on that day
        if rest:
            # `x & -x` keeps the lowest set bit, so this is the distance to the next matching day.
            day += (rest & -rest).bit_length() - 1
            return day * DAY_S + self._times.first
        next_month = self._days.after(day, _LAST_YEAR)
        if next_month is None:
            return None
        self._month = next_month
        day = next_month.first + (next_month.mask & -next_month.mask).bit_length() - 1
        return day * DAY_S + self._times.first

    def _local_previous(self, local: int) -> int | None:
        """Return the last matching local second (as if UTC) at or before ``local``."""
        day, second = divmod(local, DAY_S)
        month: Window | None = self._month
        assert month is not None
        if not month.first <= day < month.end:
            month = self._month = self._days.window(day)
        index = day - month.first
        if month.mask >> index & 1:
            time = self._times.at_or_before(second)
            if time >= 0:
                return day * DAY_S + time
        # The matching days before `day`. The highest set bit is the latest.
        rest = month.mask & ((1 << index) - 1)
        if not rest:
            month = self._days.before(day, _FIRST_YEAR)
            if month is None:
                return None
            self._month = month
            rest = month.mask
        return (month.first + rest.bit_length() - 1) * DAY_S + self._times.last

    def _upcoming_changes(self, after_s: int) -> list[Segment]:
        """Return the clock changes of the time zone within ten years."""
        valid_s = min(max(after_s, MIN_S), MAX_US // US)
        year = datetime.fromtimestamp(valid_s, UTC).year
        changes = self._zone.transitions(year, min(year + _LINT_YEARS, _LAST_YEAR))
        until_s = after_s + _LINT_YEARS * _YEAR_S
        return [change for change in changes if after_s < change.start <= until_s]

    def _gap_warning(self, changes: list[Segment]) -> list[Text]:
        """Return a warning if a clock change skips a slot."""
        for segment in changes:
            start = segment.start + segment.before
            end = segment.start + segment.offset
            local = self.match_in(start, end)
            if local is None:
                continue
            if self._gap or self._whole_day_affected(local, start, end):
                return [self._gap_text(local)]
        return []

    def _overlap_warning(self, changes: list[Segment]) -> list[Text]:
        """Return a warning if a clock change repeats the time of a slot."""
        for segment in changes:
            start = segment.start + segment.offset
            end = segment.start + segment.before
            local = self.match_in(start, end)
            if local is None:
                continue
            # If it runs all day long, don't warn about a day with 25 hours.
            if self._both and not self._whole_day_affected(local, start, end):
                continue
            at = datetime.fromtimestamp(local, UTC)
            how_often = {"both": "twice", "first": "once, the first time"}.get(self.passes)
            where = f"{at:%H:%M} occurs twice on {at:%Y-%m-%d} in {self._tz}"
            return [f"{where} (clocks go back): it runs {how_often or 'once, the second time'}"]
        return []

    def _whole_day_affected(self, local: int, start: int, end: int) -> bool:
        """Return whether all matches of a local day are in ``[start, end)``."""
        day = local // DAY_S
        neighbors = (self._local_previous(start - 1), self._local_next(end))
        return all(neighbor is None or neighbor // DAY_S != day for neighbor in neighbors)

    def _gap_text(self, local: int) -> str:
        at = datetime.fromtimestamp(local, UTC)
        effect = "runs once, right after the gap" if self._gap else "does not run that day"
        return (
            f"{at:%H:%M} does not exist on {at:%Y-%m-%d} in {self._tz} (clocks go forward): "
            f"it {effect}"
        )
