"""Warns about ``needs`` that would fail, or would use an older run than the user means. Pure.

A slot uses the needed job's latest slot at or before its own time. If ``report`` runs at 01:55 and
needs ``export`` at 02:00, it therefore uses yesterday's export, although the user surely *meant*
the one five minutes later. Clock changes and excluded dates can have the same effect on some days.
"""

import math
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import lru_cache
from typing import NamedTuple

from msgspec.structs import replace

from everbell.domain.fields import DAY_S
from everbell.domain.hint_codes import restated
from everbell.domain.job import Job
from everbell.domain.jobs.edited_job import readable_schedule, with_fields
from everbell.domain.jobs.holidays import coming_exclusions, day_of
from everbell.domain.jobs.run_values import depends_on_schedule
from everbell.domain.messages import At, Do, Message, Text
from everbell.domain.pipelines.needs import wait_us
from everbell.domain.schedule import Schedule
from everbell.domain.schedule.zones import get_zone
from everbell.domain.times import US, duration_text, time_text
from everbell.domain.work.each_slot import as_planned
from everbell.domain.work.results import does_work

NEAR_SHARE = 4
"""A needed job runs shortly after a slot if it does so within a quarter of both jobs' intervals."""
SLOTS_CHECKED = 8
"""Slots that are checked from now on, and after each clock change: a week of a daily job."""
AHEAD_S = 366 * DAY_S
OLD_US = DAY_S * US // 2
"""If the needed job's runs are closer together than this, only the very next slot is checked."""


class _Early(NamedTuple):
    """A slot of the waiting job that uses an older run of the needed job than the user means."""

    slot_us: int
    used_us: int | None
    """The needed job's slot that counts; None = there is none, or it wasn't looked up."""
    meant_us: int
    """The needed job's slot that the user probably expects to count."""


class _Around(NamedTuple):
    """The slots before and after a time, and the interval of the schedule there."""

    before_us: int | None
    after_us: int | None
    gap_us: int


def warnings_of(job: Job, name: str, needed: Job | None, now_us: int) -> Iterator[Text]:
    """Yield the warnings about a job and one that it needs."""
    if needed is None:
        yield f"job `{name:.80}`, which `{job.name:.80}` needs, doesn't exist yet"
        return
    if job.enabled and not needed.enabled:
        yield f"`{job.name:.80}` needs `{name:.80}`, which is disabled, so it will wait and fail"
    if exclusion := _extra_exclusion(needed, job, now_us):
        yield (
            f"`{name:.80}` excludes {exclusion:.80}, but `{job.name:.80}` doesn't; if it runs then,"
            f" it uses an earlier run of `{name:.80}`"
        )
    if _catches_up_alone(job, needed):
        yield Message(
            f"`{job.name:.80}` runs for each date after an outage, but `{name:.80}` doesn't; if"
            f" each run of `{name:.80}` covers its own day, ",
            restated("give it `--misfire all`", "let it run all missed runs"),
        )
    yield from _about_times(job, needed, now_us)


def _catches_up_alone(job: Job, needed: Job) -> bool:
    """Return whether a step with dates catches up each slot, unlike the step that it needs."""
    if not depends_on_schedule(job.definition) or not does_work(needed.definition):
        return False
    catches_up = as_planned(job.definition).misfire.policy == "all"
    return catches_up and as_planned(needed.definition).misfire.policy != "all"


def _extra_exclusion(needed: Job, job: Job, now_us: int) -> str:
    """Return an exclusion that only ``needed`` has, and that isn't over; "" = there is none."""
    job_exclusions = set(job.definition.exclude)
    coming = coming_exclusions(needed.definition.exclude, day_of(now_us))
    return next((exclusion for exclusion in coming if exclusion not in job_exclusions), "")


def _about_times(job: Job, needed: Job, now_us: int) -> Iterator[Text]:
    # With ``on_each``, a job has no slots itself, so read its schedule as for one machine.
    schedule = readable_schedule(with_fields(job, run_on=""))
    # A needed run counts at its written time.
    written = with_fields(needed, run_on="", jitter_s=0.0, pins=())
    needed_schedule = readable_schedule(written)
    if schedule is None or needed_schedule is None:
        return
    if schedule.next_us(now_us) is None:
        return
    name = f"`{needed.name:.80}`"
    waiting = f"`{job.name:.80}`"

    # With `dst.gap = skip`, the needed job drops a slot such as 02:30 when the clocks go forward.
    # To find such slots, we compare its schedule with one that keeps them.
    gapless = needed_schedule
    dst = needed.definition.dst
    if dst.gap == "skip":
        without_gaps = with_fields(written, dst=replace(dst, gap="run_after"))
        gapless = readable_schedule(without_gaps) or needed_schedule

    if overtaken := _overtaken(job, schedule, needed, now_us):
        pinned_time = time_text(overtaken.meant_us)
        pins = needed.definition.pins
        counts = any(pin.names_occurrence and pin.at_us == overtaken.meant_us for pin in pins)
        effect = "give up waiting for" if counts else "use an earlier run of"
        yield Message(
            (
                t"{waiting} at {At(overtaken.slot_us)} will {effect} {name}, whose run had to stay"
                t" on {pinned_time} when its calendar changed; to do that run first"
            ),
            restated(t": `{Do(f'job run-instead {needed.id} --slot {pinned_time}')}`", ", move it"),
        )
    elif early := _first_early(schedule, needed_schedule, gapless, now_us):
        used = Message(t"the run of {At(early.used_us)}") if early.used_us else "an earlier run"
        # A meant slot that isn't later would have counted, had the clock change not dropped it.
        if early.meant_us <= early.slot_us:
            why = f"skips a run when the clocks change; set `dst.gap` of {name} to `run_after`"
        else:
            later = duration_text(math.ceil((early.meant_us - early.slot_us) / US))
            why = f"runs again {later} later; schedule {waiting} at or after that time"
            if schedule.tz != needed_schedule.tz:
                why += f", in its time zone ({needed_schedule.tz})"
        yield Message(t"{waiting} at {At(early.slot_us)} will use {used} of {name}, which {why}")


def _overtaken(job: Job, schedule: Schedule, needed: Job, now_us: int) -> _Early | None:
    """Return a slot that comes before a run of the needed job only because that run is pinned.

    An edit of a job's calendar may have to leave one run at its old time, so that it is neither
    lost nor repeated. A *pin* records that the run stays at ``at_us``, although the new calendar
    says ``calendar_us``. A slot between these times waits for it, unless it would give up first.
    """
    for pin in needed.definition.pins:
        if pin.at_us is not None and pin.calendar_us is not None:
            slot_us = schedule.next_us(max(pin.calendar_us - 1, now_us))
            if slot_us is not None and _deadline_us(job, schedule, slot_us) <= pin.at_us:
                return _Early(slot_us, None, pin.at_us)
    return None


def _deadline_us(job: Job, schedule: Schedule, slot_us: int) -> int:
    needs = job.definition.needs
    assert needs is not None
    return slot_us + wait_us(needs, slot_us, schedule.next_us(slot_us))


@lru_cache(maxsize=256)  # the jobs of one file share a few schedules
def _first_early(
    schedule: Schedule, needed: Schedule, gapless: Schedule, now_us: int
) -> _Early | None:
    """Return the first slot of ``schedule`` that would use an older run of ``needed`` than meant.

    ``gapless`` is ``needed`` with the slots that clock changes drop, or ``needed`` itself.
    """
    starts_us = {now_us, *_clock_changes(schedule, now_us), *_clock_changes(needed, now_us)}
    checked_us: set[int] = set()
    for start_us in starts_us:
        checked_us.update(schedule.slots_us(start_us, SLOTS_CHECKED))
    slots_us = sorted(checked_us)
    for slot_us in slots_us:
        before_us, after_us, gap_us = _around(needed, slot_us)
        # All is well if the needed job has a slot at this very time, or no later one. If it runs
        # often, its previous run isn't old, so only the first slot is worth a warning.
        if after_us is None or (gap_us < OLD_US and slot_us != slots_us[0]):
            continue

        # Has a clock change dropped the slot that would have counted?
        if gapless is not needed:
            meant_us = gapless.previous_us(slot_us + 1) or 0
            if meant_us > (before_us or slot_us):
                return _Early(slot_us, before_us, meant_us)

        # Does the needed job run shortly afterwards, compared with the intervals of both jobs?
        interval_us = (schedule.next_us(slot_us) or math.inf) - slot_us
        if (after_us - slot_us) * NEAR_SHARE < min(gap_us, interval_us):
            return _Early(slot_us, before_us, after_us)
    return None


def _around(schedule: Schedule, at_us: int) -> _Around:
    """Return the slots around a time; none after it if the time is a slot."""
    before_us = schedule.previous_us(at_us + 1)
    after_us = schedule.next_us(at_us)
    if after_us is None or before_us == at_us:
        return _Around(before_us, None, 0)
    if before_us:
        return _Around(before_us, after_us, after_us - before_us)
    second_slot_us = schedule.next_us(after_us) or after_us
    return _Around(None, after_us, second_slot_us - after_us)


def _clock_changes(schedule: Schedule, now_us: int) -> list[int]:
    """Return the last moment (us) before each clock change of the next year."""
    now_s = now_us // US
    year = datetime.fromtimestamp(now_s, UTC).year
    changes = get_zone(schedule.tz, schedule.tz, 0).transitions(year, year + 1)
    return [change.start * US - 1 for change in changes if now_s < change.start <= now_s + AHEAD_S]
