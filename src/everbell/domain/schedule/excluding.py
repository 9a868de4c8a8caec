"""A schedule without the slots that its exclusion calendar covers."""

import re

from everbell.domain.budget import check_budget
from everbell.domain.messages import Text
from everbell.domain.schedule.base import DAY_S, LINT_FROM_US, MAX_US, MIN_S, Schedule
from everbell.domain.schedule.exclude import Calendar
from everbell.domain.schedule.words import join_words
from everbell.domain.times import US

# How many excluded periods one step skips: ten years with one per day, about 20 ms.
ROUNDS = 4_000
# If a step only finds excluded slots, it stops after this time.
HORIZON_US = 40 * 366 * DAY_S * US
_MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
_SHOWN = 5


class ExcludingSchedule(Schedule):
    """A schedule without the slots that a calendar excludes."""

    __slots__ = ("calendar", "inner")

    def __init__(self, inner: Schedule, calendar: Calendar) -> None:
        super().__init__(inner.text, inner.tz, (*inner.key, calendar.entries))
        self.inner = inner
        self.calendar = calendar

    def core(self) -> tuple[Schedule, int]:
        """Return the schedule without exclusions, and how far its slots are shifted (us)."""
        return self.inner.core()

    def next_us(self, after_us: int) -> int | None:
        """Return the first slot after a point in time, or None if none was found."""
        check_budget()
        step = self.inner.next_us
        around = self.calendar.around
        at = step(after_us)
        if at is None:
            return None
        limit = at + HORIZON_US
        for _ in range(ROUNDS):
            stretch = around(at)
            if stretch is None:
                return at
            _, end_us = stretch
            at = step(end_us - 1)
            if at is None:
                return None
            if at > limit:
                return at if around(at) is None else None
        return None

    def previous_us(self, before_us: int) -> int | None:
        """Return the last slot before a point in time, or None if none was found."""
        check_budget()
        step = self.inner.previous_us
        around = self.calendar.around
        at = step(before_us)
        if at is None:
            return None
        limit = at - HORIZON_US
        for _ in range(ROUNDS):
            stretch = around(at)
            if stretch is None:
                return at
            start_us, _ = stretch
            at = step(start_us)
            if at is None:
                return None
            if at < limit:
                return at if around(at) is None else None
        return None

    def excluded_us(self, after_us: int, until_us: int, limit: int) -> list[int]:
        """Return up to ``limit`` excluded slots after ``after_us``, up to ``until_us``."""
        excluded: list[int] = []
        at = self.inner.next_us(after_us)
        for _ in range(ROUNDS):
            if at is None or at > until_us or len(excluded) >= limit:
                break
            if self.calendar.around(at) is not None:
                excluded.append(at)
            at = self.inner.next_us(at)
        return excluded

    def describe(self) -> str:
        """Return the schedule in words."""
        entries = [_in_words(entry.strip()) for entry in self.calendar.entries]
        more = len(entries) - _SHOWN
        shown = entries if more <= 1 else [*entries[:_SHOWN], f"{more} more"]
        return f"{self.inner.describe()}, except {join_words(shown)}"

    def lint(self, after_us: int = LINT_FROM_US) -> list[Text]:
        """Return the warnings of the inner schedule, and those about the exclusions."""
        warnings = [*self.inner.lint(after_us), *self.calendar.warnings[:_SHOWN]]
        if self.inner.next_us(MIN_S * US) is not None and not self._has_slots():
            warnings.append("the exclusions leave no slot: this never runs")
        return warnings

    def _has_slots(self) -> bool:
        first = self.inner.next_us(MIN_S * US)
        last = self.inner.previous_us(MAX_US)
        if first is not None and self.next_us(first - 1) is not None:
            return True
        return last is not None and self.previous_us(last + 1) is not None


def _in_words(entry: str) -> str:
    """Return an entry with its yearly dates as people write them: ``--12-25`` is ``25 Dec``."""
    return re.sub(r"--(0[1-9]|1[0-2])-(\d\d)", _day_and_month, entry)


def _day_and_month(match: re.Match[str]) -> str:
    month, day = map(int, match.groups())
    return f"{day} {_MONTHS[month - 1]}"
