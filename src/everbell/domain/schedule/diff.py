"""Compares the slots and the load of a job before and after a change of its schedule."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Literal

import msgspec

from everbell.domain.schedule import Schedule

SLOTS_MAX = 10_000
"""Maximum slots of one schedule that are compared; a busier one is compared over a shorter time."""
PLAN_MAX = 250_000
"""Maximum slots that all comparisons of one plan compute together; this takes a few seconds."""
TOTAL_MAX = 200_000
"""Maximum slots that are counted for the load of one plan, before and after each."""
SHOWN_MAX = 20
"""How many slots of one kind are listed; the others are only counted."""
LONG = 1.5
SHORT = 0.5
"""A gap at the edit is reported if it is this much longer, or shorter, than in both schedules."""
MINUTE_US = 60_000_000
HOUR_US = 3_600_000_000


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


class Moves(msgspec.Struct, frozen=True, kw_only=True):
    """The slots of a job before and after a change, from ``from_us`` up to ``until_us``.

    ``gone`` slots are only in the old schedule, ``new`` ones only in the new schedule, ``kept`` in
    both. If there are too many slots, ``until_us`` is before the end of the requested window, and
    ``whole`` is False. ``before_us`` and ``after_us`` are the next few slots of each.
    """

    from_us: int
    until_us: int
    whole: bool
    before_us: tuple[int, ...]
    after_us: tuple[int, ...]
    gone_us: tuple[int, ...]
    new_us: tuple[int, ...]
    gone: int
    new: int
    kept: int
    edit_gap: EditGap | None = None


def moves(
    before: Schedule | None,
    after: Schedule | None,
    now_us: int,
    until_us: int,
    since_us: int | None = None,
    *,
    most: int = SLOTS_MAX,
) -> Moves:
    """Compare the slots after ``now_us`` up to ``until_us``; a schedule of None has no slots.

    ``since_us`` is when the old schedule took effect; it didn't run earlier slots. None = no run is
    known, and the gap at the edit isn't reported. ``most`` limits the slots of each schedule.
    """
    old = [] if before is None else before.slots_us(now_us, most + 1, until_us)
    new = [] if after is None else after.slots_us(now_us, most + 1, until_us)
    ends = [slots[most - 1] for slots in (old, new) if len(slots) > most]
    end_us = min(ends, default=until_us)
    old_slots = {at for at in old if at <= end_us}
    new_slots = {at for at in new if at <= end_us}
    gone = sorted(old_slots - new_slots)
    added = sorted(new_slots - old_slots)
    return Moves(
        from_us=now_us,
        until_us=end_us,
        whole=not ends,
        before_us=tuple(old[:SHOWN_MAX]),
        after_us=tuple(new[:SHOWN_MAX]),
        gone_us=tuple(gone[:SHOWN_MAX]),
        new_us=tuple(added[:SHOWN_MAX]),
        gone=len(gone),
        new=len(added),
        kept=len(old_slots & new_slots),
        edit_gap=None if since_us is None else _edit_gap(before, after, now_us, since_us),
    )


def _edit_gap(
    before: Schedule | None, after: Schedule | None, now_us: int, since_us: int
) -> EditGap | None:
    """Compare the gap at the edit with the gaps of each schedule alone."""
    if before is None or after is None:
        return None
    last_us = before.previous_us(now_us + 1)
    next_us = after.next_us(now_us)
    if last_us is None or last_us < since_us:
        return None
    dropped_us = before.next_us(now_us)
    passed_us = after.previous_us(now_us + 1)
    if next_us is None:
        if dropped_us is None or passed_us is None or passed_us <= last_us:
            return None
        return _missed(after, last_us, now_us, None)
    gap_us = next_us - last_us
    gaps = []
    if dropped_us is not None:
        gaps.append(dropped_us - last_us)
    if passed_us is not None:
        gaps.append(next_us - passed_us)
    if not gaps:
        return None
    if gap_us >= LONG * max(gaps) and passed_us is not None and passed_us > last_us:
        return _missed(after, last_us, now_us, next_us)
    if gap_us <= SHORT * min(gaps):
        return EditGap(kind="doubled", last_us=last_us, next_us=next_us, slots_us=(next_us,))
    return None


def _missed(after: Schedule, last_us: int, now_us: int, next_us: int | None) -> EditGap:
    lost = tuple(after.slots_us(last_us, SHOWN_MAX, now_us))
    return EditGap(kind="missed", last_us=last_us, next_us=next_us, slots_us=lost)


class Load(msgspec.Struct, frozen=True, kw_only=True):
    """How many runs a set of jobs starts, from ``from_us`` up to ``until_us``.

    ``per_hour`` is the mean. ``peak`` is the number of slots in the busiest minute, which begins
    at ``peak_us`` (the first one if there are several); None = no slots.
    """

    from_us: int
    until_us: int
    per_hour: float
    peak: int
    peak_us: int | None


def loads(
    before: Sequence[Schedule], after: Sequence[Schedule], now_us: int, until_us: int
) -> tuple[Load, Load]:
    """Return the load of two sets of schedules over the same time.

    Each schedule may contribute its share of ``TOTAL_MAX`` slots. If one has more, both loads end
    at the last slot of that share.
    """
    share = max(TOTAL_MAX // max(len(before), len(after), 1), 10)
    slots_by_schedule: dict[Schedule, list[int]] = {}
    for schedule in (*before, *after):
        if schedule not in slots_by_schedule:
            slots_by_schedule[schedule] = schedule.slots_us(now_us, share + 1, until_us)
    ends = [slots[share - 1] for slots in slots_by_schedule.values() if len(slots) > share]
    end_us = min(ends, default=until_us)
    load_before = _load([slots_by_schedule[schedule] for schedule in before], now_us, end_us)
    load_after = _load([slots_by_schedule[schedule] for schedule in after], now_us, end_us)
    return load_before, load_after


def _load(slot_lists: Sequence[Sequence[int]], now_us: int, end_us: int) -> Load:
    minutes: Counter[int] = Counter()
    for slots in slot_lists:
        minutes.update(at // MINUTE_US for at in slots if at <= end_us)
    peak = max(minutes.values(), default=0)
    peak_minute = min((minute for minute, count in minutes.items() if count == peak), default=None)
    hours = (end_us - now_us) / HOUR_US
    return Load(
        from_us=now_us,
        until_us=end_us,
        per_hour=minutes.total() / hours if hours > 0 else 0.0,
        peak=peak,
        peak_us=None if peak_minute is None else peak_minute * MINUTE_US,
    )
