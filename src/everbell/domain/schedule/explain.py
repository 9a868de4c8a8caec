"""Explains a schedule: in words, with its next slots, clock changes, and warnings.

This is what ``everbell schedule explain`` shows. Two terms recur:

- ``schedule.core()`` returns the schedule without start, end, exclusions and jitter, and the
  *shift*: the fixed delay that jitter adds to each slot. Clock changes apply before that delay.
- A *segment* of a time zone is a period with one ``offset`` to UTC. ``before`` and ``behind`` are
  the offsets just before and after it. Local times are UTC seconds plus an offset.
"""

from typing import Literal

import msgspec

from everbell.domain.budget import check_budget
from everbell.domain.messages import Sentence, Text
from everbell.domain.schedule.base import DAY_S, Schedule
from everbell.domain.schedule.days_off import moved_note, too_far_warning
from everbell.domain.schedule.excluding import ExcludingSchedule
from everbell.domain.schedule.intervals import EverySchedule
from everbell.domain.schedule.jittered import written_time_us
from everbell.domain.schedule.joined import wall_parts
from everbell.domain.schedule.wall import WallSchedule
from everbell.domain.schedule.words import clock_words, duration_words
from everbell.domain.schedule.zones import Segment, Zone, get_zone
from everbell.domain.times import US

Mark = Literal["", "after_gap", "first_pass", "second_pass"]
CHANGES = 2
# Zones with regular clock changes have them every year; others are searched for this long.
_SEARCH_S = 3 * 366 * DAY_S
_EXCLUDED_DAYS = 366


class Slot(msgspec.Struct, frozen=True, kw_only=True):
    """A slot. ``mark`` is for programs, ``note`` explains it in English.

    ``after_gap``: a clock change skips its local time. ``first_pass`` and ``second_pass``: its
    local time occurs twice. ``excluded``: a time that the exclusions remove, which isn't a slot.
    """

    at_us: int
    mark: Mark = ""
    note: Sentence = ""
    excluded: bool = False


class ClockChange(msgspec.Struct, frozen=True, kw_only=True):
    """A clock change of the time zone (offsets in seconds), and what the schedule does then."""

    at_us: int
    before_s: int
    after_s: int
    note: str


class Explanation(msgspec.Struct, frozen=True, kw_only=True):
    """The explanation of a schedule."""

    words: str
    warnings: tuple[Text, ...]
    slots: tuple[Slot, ...]
    excluded: tuple[Slot, ...]
    changes: tuple[ClockChange, ...]


def explain(schedule: Schedule, after_us: int, count: int) -> Explanation:
    """Explain a schedule from a time on: its next slots, and the next two clock changes."""
    zone = get_zone(schedule.tz, schedule.text, 0)
    slots = schedule.slots_us(after_us, count)
    return Explanation(
        words=schedule.describe(),
        warnings=tuple(
            filter(None, (*schedule.lint(after_us), too_far_warning(schedule, after_us)))
        ),
        slots=mark_slots(schedule, slots),
        excluded=_excluded(schedule, after_us, slots, count),
        changes=tuple(
            ClockChange(
                at_us=segment.start * US,
                before_s=segment.before,
                after_s=segment.offset,
                note=_at_change(schedule, segment),
            )
            for segment in _changes(zone, after_us // US)
        ),
    )


def mark_slots(schedule: Schedule, slots: list[int]) -> tuple[Slot, ...]:
    """Return consecutive slots with notes about days off and clock changes."""
    zone = get_zone(schedule.tz, schedule.text, 0)
    core, _ = schedule.core()
    before = schedule.previous_us(slots[0]) if slots else None
    marked = []
    for at in slots:
        check_budget()
        written_us = written_time_us(schedule, at)
        mark, note = _mark(core, zone, written_us // US)
        notes = [text for text in (moved_note(schedule, at), note) if text]
        if before is not None:
            notes += _elapsed(core, zone, written_time_us(schedule, before), written_us)
        marked.append(Slot(at_us=at, mark=mark, note="; ".join(notes)))
        before = at
    return tuple(marked)


def _mark(core: Schedule, zone: Zone, at_s: int) -> tuple[Mark, str]:
    """Return the mark and the note of a slot whose local time is skipped or occurs twice."""
    segment = zone.segment(at_s)
    if segment is None:
        return "", ""

    # A slot at the very moment of a clock change may stand in for a time that the change skips.
    for part in wall_parts(core) if at_s == segment.start else ():
        missed = part.match_in(at_s + segment.before, at_s + segment.offset)
        if part.after_gap and missed is not None:
            return "after_gap", f"{_clock(missed)} doesn't exist that day: runs right after the gap"

    # If clocks go back an hour, the last hour of one segment repeats as the first hour of the next.
    local = _clock(at_s + segment.offset)
    if at_s >= segment.end - (segment.offset - segment.behind):
        return "first_pass", f"the first {local} of two: clocks go back"
    if at_s < segment.start + (segment.before - segment.offset):
        return "second_pass", f"the second {local} of two: clocks went back"
    return "", ""


def _elapsed(core: Schedule, zone: Zone, before_us: int, at_us: int) -> list[str]:
    """Return a note if the clocks changed between two slots; otherwise an empty list."""
    first = zone.segment(before_us // US)
    second = zone.segment(at_us // US)
    if first is None or second is None or first.offset == second.offset:
        return []
    moved = second.offset - first.offset
    change = f"clocks went {_direction(moved)} {_duration(abs(moved))}"
    if isinstance(core, EverySchedule):
        return [f"local time moves: {change}"]
    return [f"{_duration((at_us - before_us) // US)} after the one before: {change}"]


def _excluded(schedule: Schedule, after_us: int, slots: list[int], count: int) -> tuple[Slot, ...]:
    """Return the excluded times among the slots, at most ``count``."""
    if not isinstance(schedule, ExcludingSchedule) or count < 1:
        return ()
    until = slots[-1] if slots else after_us + _EXCLUDED_DAYS * DAY_S * US
    excluded = schedule.excluded_us(after_us, until, count)
    return tuple(Slot(at_us=at, note="excluded", excluded=True) for at in excluded)


def _changes(zone: Zone, after_s: int) -> list[Segment]:
    """Return the segments that start with the next clock changes."""
    changes: list[Segment] = []
    segment = zone.segment(after_s)
    while segment is not None and len(changes) < CHANGES and segment.end < after_s + _SEARCH_S:
        ends_with_change = segment.behind != segment.offset
        segment = zone.segment(segment.end)
        if ends_with_change and segment is not None:
            changes.append(segment)
    return changes


def _at_change(schedule: Schedule, change: Segment) -> str:
    """Return what a schedule does when the clocks of its time zone change."""
    core, _ = schedule.core()
    moved = change.offset - change.before
    if isinstance(core, EverySchedule):
        return f"the interval stays; local times move {_direction(moved)} {_duration(abs(moved))}"
    parts = wall_parts(core)
    low, high = sorted((change.start + change.before, change.start + change.offset))
    affected = [part for part in parts if part.match_in(low, high) is not None]
    texts = [_part_at_change(schedule, part, change) for part in affected or parts]
    return "; in another part, ".join(dict.fromkeys(texts)) or "nothing"


def _part_at_change(schedule: Schedule, core: WallSchedule, change: Segment) -> str:
    """Return what one part of a schedule does at the clock change that starts ``change``.

    A schedule has several parts if its text has semicolons. ``core`` is one of them.
    """
    _, shift = schedule.core()
    moved = change.offset - change.before
    old = change.start + change.before
    new = change.start + change.offset
    local = core.match_in(min(old, new), max(old, new))
    span = f"{_clock(min(old, new))} to {_clock(max(old, new))}"
    if local is None:
        return f"nothing: no times of this schedule from {span}"
    if moved > 0 and not core.after_gap:
        return f"{span} doesn't exist, so nothing runs"

    # The part has a time there, but the whole schedule may still drop it. Look for a real slot at
    # the end of the gap, or in either pass of the repeated time.
    repeated_s = abs(moved) if moved < 0 else 0
    first_us = (change.start - repeated_s) * US + shift
    last_us = (change.start + repeated_s) * US + shift
    if not schedule.slots_us(first_us - 1, 1, until_us=last_us):
        return "nothing: excluded, or outside start and end"

    if moved > 0:
        return f"{_clock(local)} doesn't exist: runs once, at {_clock(new)}"
    pass_words = {"both": "in both passes", "first": "once, the first time"}
    return f"{span} occurs twice: runs {pass_words.get(core.passes, 'once, the second time')}"


def _direction(moved_s: int) -> str:
    return "forward" if moved_s > 0 else "back"


def _duration(seconds: int) -> str:
    """Return a duration such as ``23 hours``, which keeps the number even if it is 1."""
    words = duration_words(seconds * US)
    return words if words[:1].isdigit() else f"1 {words}"


def _clock(local_s: int) -> str:
    return clock_words(local_s % DAY_S)
