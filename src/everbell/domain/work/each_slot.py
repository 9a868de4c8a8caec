"""Decides whether each slot of a job counts, and which policies apply to it then. Pure."""

from msgspec.structs import replace

from everbell.domain.fields import DAY_S
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import WEEK_S
from everbell.domain.jobs.run_values import depends_on_schedule, has_periods, names_a_time
from everbell.domain.schedule import Schedule
from everbell.domain.times import US


def each_slot_counts(definition: Definition) -> bool:
    """Return whether each slot has to run, so that a later success doesn't make up for it.

    We assume so if the job catches up all missed slots, or if a template in its action uses a time
    of the run, such as its slot. ``core.work.slots.SlotRules`` extends this to the job's followers.
    """
    return definition.misfire.policy == "all" or names_a_time(definition)


def needs_order(definition: Definition) -> bool:
    """Return whether a run may begin where that of the previous slot has ended.

    If a job owes each slot but names no time, only its own code knows which times it reads.
    """
    return has_periods(definition) or (
        each_slot_counts(definition) and not names_a_time(definition)
    )


def as_planned(
    definition: Definition, schedule: Schedule | None = None, at_us: int = 0
) -> Definition:
    """Return a job with the misfire and overlap policies that really decide its slots.

    ``latest`` and ``skip`` drop a slot because another run does the same work. That isn't true if
    each run covers its own period, so such a job catches up all slots and queues them instead.

    The default misfire window lasts at least half the time between the slots around ``at_us``.
    A caller that doesn't use the window can leave out ``schedule`` and ``at_us``.
    """
    misfire = definition.misfire
    overlap = definition.overlap
    if misfire.policy == "latest" and depends_on_schedule(definition):
        misfire = replace(misfire, policy="all")
    # A short window says that late runs are unwanted.
    if misfire.policy == "all" and overlap == "skip" and misfire.window_s >= DAY_S:
        overlap = "queue"
    if schedule is not None and misfire.window_s == WEEK_S:
        half_gap_s = _gap_us(schedule, at_us) // US // 2
        misfire = replace(misfire, window_s=max(misfire.window_s, half_gap_s))
    if misfire is definition.misfire and overlap == definition.overlap:
        return definition
    return replace(definition, misfire=misfire, overlap=overlap)


def _gap_us(schedule: Schedule, at_us: int) -> int:
    """Return the time between the slots around a time, or between the last two; 0 = unknown."""
    last_us = schedule.previous_us(at_us + 1)
    if last_us is None:
        return 0
    neighbour_us = schedule.next_us(at_us) or schedule.previous_us(last_us) or last_us
    return abs(neighbour_us - last_us)
