"""Warns about ``needs`` that would fail, or start a job on an earlier run than is meant. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import lru_cache
from shlex import quote
from typing import NamedTuple

from msgspec.structs import replace

from everbell.domain.errors import ScheduleError
from everbell.domain.fields import DAY_S
from everbell.domain.job import US, Definition, Job, compile_schedule
from everbell.domain.jobs.holidays import day_of, last_day
from everbell.domain.schedule import Schedule
from everbell.domain.schedule.zones import get_zone
from everbell.domain.times import duration_text, time_text

NEAR_SHARE = 4
"""A needed job runs shortly after a slot if it does so within a quarter of both jobs' intervals."""
SLOTS_CHECKED = 8
"""Slots that are checked from now on, and after each clock change: a week of a daily job."""
AHEAD_S = 366 * DAY_S
OLD_US = DAY_S * US // 2
"""Beyond the next slot, only runs that are this far apart are worth a warning."""


class _Early(NamedTuple):
    """A slot that uses the run of ``used_us`` instead of that of ``meant_us``."""

    slot_us: int
    used_us: int | None
    meant_us: int


def warnings_of(job: Job, name: str, needed: Job | None, now_us: int, days: float) -> Iterator[str]:
    """Yield the warnings about a job and one that it needs; runs are kept for ``days``."""
    if needed is None:
        yield f"job `{name:.80}`, which `{job.name:.80}` needs, doesn't exist yet"
        return
    if job.enabled and not needed.enabled:
        yield f"`{job.name:.80}` needs `{name:.80}`, which is disabled, so it will wait and fail"
    if more := _more_excluded(needed, job, now_us):
        yield (
            f"`{name:.80}` excludes {more:.80}, but `{job.name:.80}` doesn't; if it runs then, it"
            f" uses an earlier run of `{name:.80}`"
        )
    yield from _about_times(job, needed, now_us, days)


def _more_excluded(needed: Job, job: Job, now_us: int) -> str:
    """Return an exclusion that only ``needed`` has, and that isn't over; "" = there is none."""
    own = set(job.definition.exclude)
    today = day_of(now_us).isoformat()
    more = (it for it in needed.definition.exclude if it not in own)
    return next((it for it in more if (last_day(it) or today) >= today), "")


def _about_times(job: Job, needed: Job, now_us: int, days: float) -> Iterator[str]:
    own = _schedule(job, job.definition)
    other = _schedule(needed, needed.definition)
    if own is None or other is None or (next_us := own.next_us(now_us)) is None:
        return
    name = f"`{needed.name:.80}`"
    waiting = f"`{job.name:.80}`"
    usual = other
    if (dst := needed.definition.dst).gap == "skip":
        without_gaps = replace(needed.definition, dst=replace(dst, gap="run_after"))
        usual = _schedule(needed, without_gaps) or other
    if overtaken := _overtaken(own, needed, now_us):
        stays = time_text(overtaken.meant_us)
        yield (
            f"{waiting} at {time_text(overtaken.slot_us)} will use an earlier run of {name}, whose"
            f" run had to stay on {stays} when its calendar changed; to do that run first:"
            f" `everbell job run-instead {quote(needed.name)} --slot {stays}`"
        )
    elif early := _first_early(own, other, usual, now_us):
        used = f"the run of {time_text(early.used_us)}" if early.used_us else "an earlier run"
        if early.meant_us <= early.slot_us:
            why = f"skips a run when the clocks change; set `dst.gap` of {name} to `run_after`"
        else:
            later = duration_text(math.ceil((early.meant_us - early.slot_us) / US))
            why = f"runs again {later} later; schedule {waiting} at or after that time"
            why += f", in its time zone ({other.tz})" if own.tz != other.tz else ""
        yield f"{waiting} at {time_text(early.slot_us)} will use {used} of {name}, which {why}"
    if _around(other, next_us)[2] > days * DAY_S * US:
        yield (
            f"the runs of {name} are further apart than they are kept ({days:g} days, setting"
            f" engine.history_days), so {waiting} will fail when the last one is deleted"
        )


def _overtaken(own: Schedule, needed: Job, now_us: int) -> _Early | None:
    """Return a slot that comes before a run of the needed job only because that run is pinned."""
    for pin in needed.definition.pins:
        if pin.at_us is not None and pin.calendar_us is not None:
            slot_us = own.next_us(max(pin.calendar_us - 1, now_us))
            if slot_us is not None and slot_us < pin.at_us:
                return _Early(slot_us, None, pin.at_us)
    return None


@lru_cache(maxsize=256)  # the jobs of one file share a few schedules
def _first_early(own: Schedule, other: Schedule, usual: Schedule, now_us: int) -> _Early | None:
    """Return the first slot of ``own`` that misses a run of ``other``, or of ``usual``.

    ``usual`` is that schedule without the gaps of clock changes.
    """
    starts = {now_us, *_clock_changes(own, now_us), *_clock_changes(other, now_us)}
    slots = sorted({slot for at_us in starts for slot in own.slots_us(at_us, SLOTS_CHECKED)})
    for slot_us in slots:
        before_us, after_us, gap_us = _around(other, slot_us)
        if after_us is None or (gap_us < OLD_US and slot_us != slots[0]):
            continue
        if usual is not other and (meant_us := usual.previous_us(slot_us + 1) or 0) > (
            before_us or slot_us
        ):
            return _Early(slot_us, before_us, meant_us)
        own_gap_us = (own.next_us(slot_us) or math.inf) - slot_us
        if (after_us - slot_us) * NEAR_SHARE < min(gap_us, own_gap_us):
            return _Early(slot_us, before_us, after_us)
    return None


def _around(schedule: Schedule, at_us: int) -> tuple[int | None, int | None, int]:
    """Return the slots before and after a time, and their distance; none after if it is a slot."""
    before_us = schedule.previous_us(at_us + 1)
    after_us = schedule.next_us(at_us)
    if after_us is None or before_us == at_us:
        return before_us, None, 0
    if before_us:
        return before_us, after_us, after_us - before_us
    return None, after_us, (schedule.next_us(after_us) or after_us) - after_us


def _clock_changes(schedule: Schedule, now_us: int) -> list[int]:
    """Return the last moment (us) before each clock change of the next year."""
    now_s = now_us // US
    year = datetime.fromtimestamp(now_s, UTC).year
    changes = get_zone(schedule.tz, schedule.tz, 0).transitions(year, year + 1)
    return [it.start * US - 1 for it in changes if now_s < it.start <= now_s + AHEAD_S]


def _schedule(job: Job, definition: Definition) -> Schedule | None:
    try:
        return compile_schedule(definition, job.uuid, job.created_us)
    except ScheduleError:
        return None
