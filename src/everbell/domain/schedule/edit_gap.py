"""Finds the run that a change of schedule doubles or drops, because of when it is made. Pure.

For example, it is 07:00 on the day of a monthly job. Moving the job from 06:00 to 09:00 runs it
twice. Moving it from 09:00 to 06:00 drops this month's run.
"""

from __future__ import annotations

from typing import Literal, NamedTuple

import msgspec

from everbell.domain.schedule import Schedule

LONG = 1.5
SHORT = 0.5
"""A gap at the edit is reported if it is this much longer, or shorter, than in both schedules."""
FREQUENT_US = 3_600_000_000
"""If slots are closer than this, one more or less is harmless, and it is too late to act."""
MISSED_MAX = 20
"""How many missed slots are listed."""


class EditGap(msgspec.Struct, frozen=True, kw_only=True):
    """Slots that are missed or run twice because of the time of the edit.

    ``missed``: the time from the last slot to the next is at least 1.5 times as long as in either
    schedule. ``slots_us`` don't run: they are in the past for the new schedule, and the old
    schedule no longer counts. ``doubled``: that time is at most half as long; the slot in
    ``slots_us`` repeats what has just run.
    """

    kind: Literal["missed", "doubled"]
    last_us: int
    next_us: int | None
    slots_us: tuple[int, ...]


class Edit(NamedTuple):
    """A change of schedule at ``now_us``."""

    before: Schedule
    after: Schedule
    now_us: int

    def may_matter(self) -> bool:
        """Return whether it moves the next slot of a job that runs rarely."""
        if self.before.next_us(self.now_us) == self.after.next_us(self.now_us):
            return False
        return min(self._periods_us(), default=0) >= FREQUENT_US

    def doubled(self, ran_us: int | None) -> EditGap | None:
        """Return the slot that repeats the last one that really ran, which is ``ran_us``."""
        next_us = self.after.next_us(self.now_us)
        if ran_us is None or next_us is None:
            return None
        if next_us - ran_us > SHORT * min(self._periods_us(), default=0):
            return None
        return EditGap(kind="doubled", last_us=ran_us, next_us=next_us, slots_us=(next_us,))

    def missed(self, ran_us: int | None, created_us: int) -> EditGap | None:
        """Return the slots that the change moves into the past, where they don't run."""
        # The ledger may no longer have the last slot: a month can be longer than the history.
        last_us = max(ran_us or 0, self.before.previous_us(self.now_us + 1) or 0)
        passed_us = self.after.slots_us(max(last_us, created_us), MISSED_MAX, self.now_us)
        if not last_us or not passed_us or self.before.next_us(self.now_us) is None:
            return None
        next_us = self.after.next_us(self.now_us)
        if next_us is not None and next_us - last_us < LONG * max(self._periods_us()):
            return None
        return EditGap(kind="missed", last_us=last_us, next_us=next_us, slots_us=tuple(passed_us))

    def _periods_us(self) -> list[int]:
        """Return the time from the last slot to the next, for each schedule that has both."""
        periods_us = []
        for schedule in (self.before, self.after):
            last_us = schedule.previous_us(self.now_us + 1)
            next_us = schedule.next_us(self.now_us)
            if last_us is not None and next_us is not None:
                periods_us.append(next_us - last_us)
        return periods_us
