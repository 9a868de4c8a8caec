"""Several schedules in local time, joined by semicolons."""

from typing import Any, NamedTuple

from everbell.domain.messages import Text
from everbell.domain.schedule.base import LINT_FROM_US, MAX_US, Schedule
from everbell.domain.schedule.wall import WallSchedule

PARTS_MAX = 10


class _Ahead(NamedTuple):
    """The first slot of each part after a point in time; None = the part has no more."""

    after_us: int
    slots_us: tuple[int | None, ...]


class JoinedSchedule(Schedule):
    """The slots of all parts. An instant that several parts have is one slot."""

    __slots__ = ("_ahead", "parts")

    def __init__(self, parts: tuple[WallSchedule, ...]) -> None:
        super().__init__(parts[0].text, parts[0].tz, parts[0].key)
        self.parts = parts
        # Without this cache, each step of a frequent part would search all rare parts again.
        # It is replaced as a whole, so threads never see a mixture.
        self._ahead = _Ahead(MAX_US, (None,) * len(parts))

    def rule(self) -> tuple[Any, ...]:
        """Return what determines the slots."""
        return ("joined", frozenset(part.rule() for part in self.parts))

    def next_us(self, after_us: int) -> int | None:
        """Return the first slot after a point in time, or None if there is none."""
        ahead = self._ahead
        slots_us = []
        for part, known_us in zip(self.parts, ahead.slots_us, strict=True):
            is_still_next = ahead.after_us <= after_us and (known_us is None or after_us < known_us)
            slots_us.append(known_us if is_still_next else part.next_us(after_us))
        self._ahead = _Ahead(after_us, tuple(slots_us))
        return min((slot_us for slot_us in slots_us if slot_us is not None), default=None)

    def previous_us(self, before_us: int) -> int | None:
        """Return the last slot before a point in time, or None if there was none."""
        slots_us = (part.previous_us(before_us) for part in self.parts)
        return max((slot_us for slot_us in slots_us if slot_us is not None), default=None)

    def describe(self) -> str:
        """Return the schedule in words."""
        zone = f" ({self.tz})"
        return "; ".join(part.describe().removesuffix(zone) for part in self.parts) + zone

    def lint(self, after_us: int = LINT_FROM_US) -> list[Text]:
        """Return the warnings of all parts."""
        return list(dict.fromkeys(text for part in self.parts for text in part.lint(after_us)))


def wall_parts(core: Schedule) -> tuple[WallSchedule, ...]:
    """Return the schedules in local time that a schedule's ``core`` consists of, if any."""
    if isinstance(core, JoinedSchedule):
        return core.parts
    return (core,) if isinstance(core, WallSchedule) else ()
