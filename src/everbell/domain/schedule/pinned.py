"""A schedule in which a few slots have kept their old time when the job was edited.

A payroll on "the 25th, or the next working day" has just run on 25 March, and someone then adds
that day as a holiday. The new schedule alone would run it again on the 26th. So the edit stores a
*pin*, which keeps that slot on the 25th and removes the one on the 26th.

Here, the ``calendar`` is the schedule without pins. ``domain.jobs.carry_over`` decides on the pins.
"""

from bisect import bisect_left, bisect_right
from zoneinfo import ZoneInfo

from everbell.domain.messages import Text
from everbell.domain.schedule.base import LINT_FROM_US, Schedule
from everbell.domain.times import local_text
lazy from everbell.domain.jobs.definition import Pin


class PinnedSchedule(Schedule):
    """The slots of ``calendar``, with the pins applied."""

    __slots__ = ("_added", "_covered", "_gone", "_pins", "calendar")

    def __init__(self, calendar: Schedule, pins: tuple[Pin, ...]) -> None:
        super().__init__(calendar.text, calendar.tz, (*calendar.key, pins))
        self.calendar = calendar
        self._pins = pins
        self._added = sorted({pin.at_us for pin in pins if pin.at_us is not None})
        self._gone = {pin.calendar_us for pin in pins if not pin.is_shared} - {None}
        spans = (
            range(pin.at_us + 1, pin.calendar_us + 1)
            for pin in pins
            if pin.is_period_start and pin.at_us and pin.calendar_us
        )
        self._covered = next(spans, range(0))  # a job has at most one such pin

    def core(self) -> tuple[Schedule, int]:
        """Return the schedule without pins, bounds, exclusions and jitter, and that jitter (us)."""
        return self.calendar.core()

    def next_us(self, after_us: int) -> int | None:
        """Return the first slot after a point in time, or None if there is none."""
        at = self.calendar.next_us(after_us)
        while at is not None and (at in self._gone or at in self._covered):
            at = self.calendar.next_us(self._covered[-1] if at in self._covered else at)
        index = bisect_right(self._added, after_us)
        if index == len(self._added):
            return at
        pinned_us = self._added[index]
        return pinned_us if at is None else min(pinned_us, at)

    def previous_us(self, before_us: int) -> int | None:
        """Return the last slot before a point in time, or None if there was none."""
        at = self.calendar.previous_us(before_us)
        while at is not None and (at in self._gone or at in self._covered):
            at = self.calendar.previous_us(self._covered[0] if at in self._covered else at)
        index = bisect_left(self._added, before_us)
        if index == 0:
            return at
        pinned_us = self._added[index - 1]
        return pinned_us if at is None else max(pinned_us, at)

    def describe(self) -> str:
        """Return the schedule in words."""
        return self.calendar.describe()

    def lint(self, after_us: int = LINT_FROM_US) -> list[Text]:
        """Return the warnings of the calendar."""
        return self.calendar.lint(after_us)

    def note_at(self, slot_us: int) -> str:
        """Return why a slot differs from the calendar; "" = it doesn't."""
        for pin in self._pins:
            if pin.at_us == slot_us:
                other = "no run" if pin.calendar_us is None else self._text_of(pin.calendar_us)
                return f"kept this time when the job was changed; its calendar now says {other}"
        return ""

    def note_between(self, first_us: int, end_us: int) -> str:
        """Return how ``[first, end)`` differs from the calendar; "" = it doesn't."""
        for pin in self._pins:
            if not pin.calendar_us:
                continue
            if pin.is_period_start:
                if first_us <= pin.calendar_us and end_us > (pin.at_us or 0):
                    return "the job got this schedule later, and its next run covers this time"
            elif any(first_us <= at < end_us for at in (pin.calendar_us, pin.at_us or 0)):
                run = f"the run of {self._text_of(pin.calendar_us)}"
                if pin.at_us is None:
                    return f"the time of {run} had passed when the job got this schedule"
                return f"{run} stayed on {self._text_of(pin.at_us)} when the job was changed"
        return ""

    def _text_of(self, at_us: int) -> str:
        return local_text(at_us, ZoneInfo(self.tz))
