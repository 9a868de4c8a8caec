"""Finds slots that a change moves across the present, so that they run twice or not at all. Pure.

A new calendar can move this month's slot of a job that follows working days.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from shlex import quote
from zoneinfo import ZoneInfo

from everbell.domain.errors import ScheduleError
from everbell.domain.job import US, Job, compile_schedule
from everbell.domain.run import Run
from everbell.domain.schedule import Schedule
from everbell.domain.schedule.base import DAY_S
from everbell.domain.schedule.days_off import follows_working_days
from everbell.domain.schedule.working_days import MOVE_MAX
from everbell.domain.times import local_text, time_text

_DAY_US = DAY_S * US
REACH_US = 2 * (MOVE_MAX + 1) * _DAY_US
"""How far both versions are compared on each side: one may move a slot back, the other forward."""
SLOTS_MAX = 400
_DAYS_MAX = 64
"""With slots on more days, about half of them, a slot doesn't stand for a period of its own."""
_NAMED_MAX = 3


def comparable(old: Job, new: Job) -> tuple[Schedule, Schedule] | None:
    """Return the schedules of both versions if they differ, and one follows working days."""
    try:
        before, after = (
            compile_schedule(it.definition, it.uuid, it.created_us) for it in (old, new)
        )
    except ScheduleError:
        return None
    if before is None or after is None or before == after or not new.enabled:
        return None
    return (before, after) if follows_working_days(before) or follows_working_days(after) else None


def crossing_notes(
    job: Job, schedules: tuple[Schedule, Schedule], rows: Sequence[Run], now_us: int, kept_us: int
) -> list[str]:
    """Return a warning, with the command that corrects it, for each slot that crosses the present.

    ``rows`` are the job's planned and backfilled runs within ``REACH_US``; they count instead of
    the old schedule, because it may have been changed before. Those before ``kept_us`` may have
    been deleted.
    """
    olds, news = (
        set(it.slots_us(now_us - REACH_US, SLOTS_MAX, now_us + REACH_US)) for it in schedules
    )
    if any(
        len(it) >= SLOTS_MAX or len({at // _DAY_US for at in it}) > _DAYS_MAX for it in (olds, news)
    ):
        return []
    decided = {run.key.slot_us for run in rows}
    ran = {run.key.slot_us for run in rows if run.state not in {"skipped", "missed"}}
    ran |= {at for at in olds - decided if job.created_us < at < kept_us}
    ahead = {at for at in olds - decided if at >= (job.next_slot_us or now_us)}
    come = {at for at in news - decided - ran - ahead if at > now_us or at not in olds}
    name, zone, notes = quote(job.name), ZoneInfo(schedules[1].tz), []
    for old_us, new_us in sorted(_pairs((ran | ahead) - news, come)):
        was, moved = local_text(old_us, zone), local_text(new_us, zone)
        if old_us in ran and new_us > now_us:
            notes.append(
                f"job `{job.name:.80}` will run twice: it ran on {was}, and that run has now moved"
                f" to {moved}; to prevent it: `everbell job skip-next {name} --slot"
                f" {time_text(new_us)}`"
            )
        elif old_us in ahead and new_us <= now_us:
            # A backfill is the run of that slot: it counts for `needs`, and can't happen twice.
            fill = f"backfill {name} --from {time_text(new_us)} --to {time_text(new_us)}"
            command = fill if new_us > kept_us else f"job run {name}"
            notes.append(
                f"job `{job.name:.80}` loses a run: that of {was} has now moved to {moved}, which"
                f" has passed; to run it now: `everbell {command}`"
            )
    more = len(notes) - _NAMED_MAX
    if more > 1:
        notes[_NAMED_MAX:] = [f"{more} more runs of `{job.name:.80}` have moved across today"]
    return notes


def _pairs(gone: set[int], come: set[int]) -> Iterator[tuple[int, int]]:
    """Pair each slot that is gone with the nearest new one, at the same time of day if possible."""

    def distance(pair: tuple[int, int]) -> tuple[int, int]:
        apart_us = abs(pair[0] - pair[1])
        days = round(apart_us / _DAY_US)
        return days, abs(apart_us - days * _DAY_US)

    used: set[int] = set()
    for pair in sorted(((old, new) for old in sorted(gone) for new in sorted(come)), key=distance):
        if used.isdisjoint(pair) and abs(pair[0] - pair[1]) <= REACH_US:
            used.update(pair)
            yield pair
