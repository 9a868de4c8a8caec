"""The base class of all schedules, and a wrapper that adds bounds and jitter."""

from abc import ABC, abstractmethod
from datetime import UTC, date, datetime, time, timedelta
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

from everbell.domain.budget import check_budget
from everbell.domain.errors import UserError
from everbell.domain.messages import Text
from everbell.domain.times import US

DAY_S = 86_400
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
EPOCH_ORDINAL = EPOCH.toordinal()
# Local time may differ from UTC by up to a day, so stay away from both ends of `datetime`.
MIN_S = -2_208_988_800  # 1900-01-01
MAX_S = 253_402_214_400  # 9999-12-31
MAX_US = MAX_S * US
LINT_FROM_US = 1_735_689_600 * US
"""2025-01-01: the start of the search for clock changes if the current time isn't given."""
_US = timedelta(microseconds=1)


class NaiveDatetimeError(UserError, ValueError):
    """A datetime has no time zone, but must be an exact point in time."""

    code = "naive_datetime"


def midnight_us(day: date, zone: ZoneInfo) -> int:
    """Return when a date begins in a time zone."""
    return to_us(datetime.combine(day, time.min, zone))


def to_us(instant: datetime) -> int:
    """Return the microseconds since the epoch of an aware datetime.

    Raises:
        NaiveDatetimeError: the datetime has no zone.
    """
    if instant.utcoffset() is None:
        raise NaiveDatetimeError(
            f"{instant.isoformat()} has no time zone",
            hint="give an aware datetime, such as datetime(2026, 3, 29, tzinfo=ZoneInfo('UTC'))",
        )
    return (instant - EPOCH) // _US


class Schedule(ABC):
    """When a job runs: an increasing series of points in time, called slots, which may be endless.

    Immutable and hashable; schedules with equal arguments are equal. All times are ``int``
    microseconds since the Unix epoch, except in ``slots`` and ``previous``, which use aware
    datetimes.
    """

    __slots__ = ("_key", "_text", "_tz")

    def __init__(self, text: str, tz: str, key: tuple[Any, ...]) -> None:
        self._text = text
        self._tz = tz
        self._key = key

    @property
    def text(self) -> str:
        """The text as it was given."""
        return self._text

    @property
    def tz(self) -> str:
        """IANA name of the time zone of the schedule (a ``CRON_TZ=`` prefix has priority)."""
        return self._tz

    @property
    def key(self) -> tuple[Any, ...]:
        """The arguments of the schedule. Schedules with equal keys are equal."""
        return self._key

    @abstractmethod
    def next_us(self, after_us: int) -> int | None:
        """Return the first slot after a point in time, or None if there is none."""

    @abstractmethod
    def previous_us(self, before_us: int) -> int | None:
        """Return the last slot before a point in time, or None if there was none."""

    @abstractmethod
    def describe(self) -> str:
        """Return the schedule in words."""

    @abstractmethod
    def lint(self, after_us: int = LINT_FROM_US) -> list[Text]:
        """Return warnings about texts that are valid, but often not what was meant.

        They include clock changes within ten years after ``after_us``.
        """

    def rule(self) -> tuple[Any, ...]:
        """Return what determines the slots. Schedules with equal rules have equal slots."""
        return self._key

    def core(self) -> tuple[Schedule, int]:
        """Return the schedule without bounds, jitter and exclusions, and its shift (us)."""
        return self, 0

    def slots_us(self, after_us: int, limit: int, until_us: int | None = None) -> list[int]:
        """Return up to ``limit`` slots after one point in time and not later than another."""
        check_budget()
        slots: list[int] = []
        step = self.next_us
        at = step(after_us) if limit > 0 else None
        while at is not None and (until_us is None or at <= until_us):
            slots.append(at)
            if len(slots) >= limit:
                break
            at = step(at)
        return slots

    def slots(self, after: datetime, limit: int) -> list[datetime]:
        """Return the next slots after an aware datetime, in the schedule's time zone.

        Raises:
            NaiveDatetimeError: ``after`` has no zone.
        """
        zone = ZoneInfo(self._tz)
        return [aware(at, zone) for at in self.slots_us(to_us(after), limit)]

    def previous(self, before: datetime, limit: int) -> list[datetime]:
        """Return the last slots before an aware datetime, newest first, in the time zone.

        Raises:
            NaiveDatetimeError: ``before`` has no zone.
        """
        zone = ZoneInfo(self._tz)
        slots: list[datetime] = []
        at = self.previous_us(to_us(before))
        while at is not None and len(slots) < limit:
            slots.append(aware(at, zone))
            at = self.previous_us(at)
        return slots

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Schedule) and self._key == other._key

    def __hash__(self) -> int:
        return hash(self._key)

    def __repr__(self) -> str:
        return f"<Schedule {self._text!r} tz={self._tz}>"


def aware(at_us: int, zone: ZoneInfo) -> datetime:
    """Return a point in time as an aware datetime."""
    return (EPOCH + timedelta(microseconds=at_us)).astimezone(zone)


class Limits(NamedTuple):
    """The earliest and the latest time (us) of a slot, both inclusive; None = there is no limit."""

    first_us: int | None
    last_us: int | None


class BoundedSchedule(Schedule):
    """A schedule that is shifted by jitter and limited to ``[start_us, end_us]``, both inclusive.

    Slots include the shift, and the bounds apply to the shifted time. If slots move across the
    bounds, ``limits`` applies instead, and the bounds only describe the schedule.
    """

    __slots__ = ("_end", "_inner", "_shift", "_start", "limits")

    def __init__(
        self,
        inner: Schedule,
        *,
        start_us: int | None,
        end_us: int | None,
        shift_us: int,
        limits: Limits | None = None,
    ) -> None:
        super().__init__(inner.text, inner.tz, (*inner.key, start_us, end_us, shift_us))
        self._inner = inner
        self._start = start_us
        self._end = end_us
        self._shift = shift_us
        self.limits = limits or Limits(start_us, end_us)

    def core(self) -> tuple[Schedule, int]:
        """Return the schedule without the bounds, and how far its slots are shifted (us)."""
        return self._inner, self._shift

    def next_us(self, after_us: int) -> int | None:
        """Return the first slot after a point in time, or None if there is none."""
        first_us, last_us = self.limits
        if first_us is not None and after_us < first_us:
            after_us = first_us - 1
        at = self._inner.next_us(after_us - self._shift)
        if at is None:
            return None
        at += self._shift
        return at if last_us is None or at <= last_us else None

    def previous_us(self, before_us: int) -> int | None:
        """Return the last slot before a point in time, or None if there was none."""
        first_us, last_us = self.limits
        if last_us is not None and before_us > last_us:
            before_us = last_us + 1
        at = self._inner.previous_us(before_us - self._shift)
        if at is None:
            return None
        at += self._shift
        return at if first_us is None or at >= first_us else None

    def describe(self) -> str:
        """Return the schedule in words."""
        words = self._inner.describe()
        if self._shift:
            words += f", {self._shift / US:g} seconds late (jitter)"
        # This is how `with_own_bounds` represents a schedule that was cancelled before its start.
        if self._end is not None and self._start == self._end and self.next_us(0) is None:
            end = bound_text(self._end, self._tz)
            return f"{words}, but it ends before its first run, at {end}"
        if self._start is not None:
            words += f", from {bound_text(self._start, self._tz)}"
        if self._end is not None:
            words += f", until {bound_text(self._end, self._tz)}"
        return words

    def lint(self, after_us: int = LINT_FROM_US) -> list[Text]:
        """Return the warnings of the inner schedule, and one if the bounds leave no slot."""
        warnings = self._inner.lint(after_us)
        if self.next_us(MIN_S * US) is None:
            warnings.append("there is no slot between the start and the end: this never runs")
        return warnings


def bound_text(at_us: int, tz: str) -> str:
    """Format a start or an end in the schedule's zone, because days count from its local date."""
    try:
        return aware(at_us, ZoneInfo(tz)).strftime("%Y-%m-%d %H:%M:%S %Z")
    except OverflowError:
        return f"{at_us} us"
