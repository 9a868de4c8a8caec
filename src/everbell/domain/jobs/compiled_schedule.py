"""Builds a job's schedule from the fields of its definition."""

lazy from zoneinfo import ZoneInfo

from msgspec.structs import replace

from everbell.domain.errors import ScheduleError
from everbell.domain.jobs.definition import Definition
lazy from everbell.domain.schedule import Schedule, parse_schedule
lazy from everbell.domain.schedule.base import EPOCH, aware
lazy from everbell.domain.schedule.intervals import EverySchedule
lazy from everbell.domain.schedule.ordinals import as_stored
lazy from everbell.domain.schedule.own_bounds import split_bounds
lazy from everbell.domain.schedule.pinned import PinnedSchedule


def compile_schedule(
    definition: Definition, uuid: str, created_us: int, *, by_final_time: bool = False
) -> Schedule | None:
    """Return the job's schedule, or None if it has none. ``by_final_time``: see ``parse_schedule``.

    Raises ScheduleError for an invalid schedule, time zone or range.
    """
    if not definition.active_schedule:
        return None
    definition = with_own_bounds(definition)

    # The anchor is the time from which an interval such as "every 10m" counts.
    anchor = definition.anchor_us
    if anchor is None:
        anchor = definition.start_us if definition.start_us is not None else created_us
    schedule = _parse(definition, uuid, anchor, definition.end_us, by_final_time=by_final_time)
    # A job that doesn't repeat ends with its first slot.
    if not definition.repeat and (first := schedule.next_us(created_us)) is not None:
        schedule = _parse(definition, uuid, anchor, first)

    if not definition.pins:
        return schedule

    return PinnedSchedule(schedule, definition.pins)


def with_own_bounds(definition: Definition) -> Definition:
    """Return a definition whose start, end and anchor include the bounds in its schedule's text.

    A Python program can add a schedule to one of its jobs at run time, with ``JOB.schedules.set``.
    That is stored as a copy of the *parent* job, with a text such as ``daily at 08:00 until
    2027-03-31``. The parser doesn't know these bounds, so we move them into fields.

    Never store the result. A change of the parent overwrites those fields with the parent's, so
    only the text keeps the bounds. Raises ScheduleError.
    """
    # Other jobs may have only some of these texts (`jobs.own_start`), but we can't check that
    # here: a job's earlier versions are stored without their action.
    text = definition.schedule or ""
    if "starting" not in text.lower() and "until" not in text:
        return definition

    bounds = split_bounds(text)
    if not bounds.has_bounds:
        return definition
    job = replace(definition, schedule=bounds.times)

    # Parse the rest to learn its time zone, which the text may set itself. Some schedules don't
    # parse without a start, and a job with `run_on: each` has no active schedule.
    unbounded = replace(job, start_us=0, run_on="")
    zone = ZoneInfo(_parse(replace(unbounded, override=None), "", 0, None).tz)

    # `job.start_us` comes from the parent, and the later start wins. But "every 4 days" and
    # intervals count from the start in the text.
    if bounds.starting:
        start_us = bounds.start_us(zone)
        first_day = (aware(start_us, zone).date() - EPOCH.date()).days
        job = replace(job, start_us=max(start_us, job.start_us or 0), first_day=first_day)
        # `core` removes the start, end, exclusions and jitter that wrap a schedule.
        active, _ = _parse(unbounded, "", 0, None).core()
        if isinstance(active, EverySchedule):  # its first slot is one interval after the anchor
            job = replace(job, anchor_us=start_us - active.interval_us)

    if bounds.until:
        end_us = bounds.end_us(zone)
        # After an edit, a pin may keep a run at its old time, which can be after the end.
        pins = [replace(pin, at_us=None) if (pin.at_us or 0) > end_us else pin for pin in job.pins]
        job = replace(job, end_us=min(end_us, job.end_us or end_us), pins=tuple(pins))

    # The end can be before the start, if the schedule was cancelled before it began. The parser
    # refuses such bounds, so give it one microsecond without a slot instead. That is the one before
    # the end, because the end itself may be a slot, such as 08:00.
    if job.start_us is not None and job.end_us is not None and job.end_us < job.start_us:
        job = replace(job, start_us=job.end_us - 1, end_us=job.end_us - 1)
    return job


def _parse(
    definition: Definition,
    uuid: str,
    anchor_us: int,
    end_us: int | None,
    *,
    by_final_time: bool = False,
) -> Schedule:
    return parse_schedule(
        as_stored(definition.active_schedule or ""),
        definition.timezone,
        anchor_us=anchor_us,
        start_us=definition.start_us,
        end_us=end_us,
        dst_gap=definition.dst.gap,
        dst_overlap=definition.dst.overlap,
        hash_key=uuid,
        week_start=definition.week_start.lower(),
        jitter_s=definition.jitter_s,
        exclude=definition.exclude,
        on_day_off=definition.on_day_off,
        first_day=definition.first_day,
        by_final_time=by_final_time or not definition.repeat,
    )


_SAMPLE_HASH_KEYS = tuple(map(str, range(16)))
"""Made-up job uuids for comparing two schedules. In ``H 3 * * *``, ``H`` is a minute that is
derived from the job's uuid. With just one uuid, that schedule would seem equal to some fixed one,
such as ``17 3 * * *``. With this many, even an ``H`` with two possible values takes both."""


def normalize_override(definition: Definition) -> Definition:
    """Return the definition without an override that equals the default.

    Otherwise, that override would hide a later change of the default. Invalid texts are kept, so
    that the checks can report them.
    """
    if definition.override is None or definition.schedule is None:
        return definition
    alone = replace(definition, exclude=(), jitter_s=0.0, on_day_off=None)
    default = replace(alone, override=None)
    for hash_key in _SAMPLE_HASH_KEYS:
        try:
            override_core, _ = _parse(with_own_bounds(alone), hash_key, 0, None).core()
            default_core, _ = _parse(with_own_bounds(default), hash_key, 0, None).core()
        except ScheduleError:
            return definition
        if override_core.rule() != default_core.rule():
            return definition
    return replace(definition, override=None)
