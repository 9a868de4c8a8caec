"""Decides whether *each slot counts* for a job, and which policies apply to it then. Pure.

Suppose that two nightly jobs fail on Monday, and succeed on Tuesday. ``sync`` does the same work
every time, so Tuesday has made up for Monday. ``export`` writes the file of ``$EVERBELL_DATE``, so
Monday's is still missing: each of its slots counts. Such a slot stays in ``failed list`` until it
is done or dismissed. It is also caught up after an outage, and waits for a run that is too slow.
"""

from enum import StrEnum

from msgspec.structs import replace

from everbell.domain.fields import DAY_S
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import DEFAULT_WAIT_S, WEEK_S
from everbell.domain.jobs.run_values import DAY_BEFORE, PREVIOUS_NAMES, filled_names
from everbell.domain.schedule import Schedule
from everbell.domain.times import US


class SlotReason(StrEnum):
    """Why each slot of a job counts."""

    PREVIOUS_SLOT = "previous_slot"
    DAY_BEFORE = "day_before"
    DATE = "date"
    SLOT = "slot"
    """A callback sends ``${run.slot}``. That is often just a timestamp, so its slots are listed,
    but neither caught up nor queued: an outage would cause a hundred calls instead of one."""
    MISFIRE_ALL = "misfire_all"
    LEADER = "leader"
    """A job whose slots each count starts it with ``then``; see ``core.work.slots.SlotRules``."""


_CAUGHT_UP = frozenset({SlotReason.PREVIOUS_SLOT, SlotReason.DAY_BEFORE, SlotReason.DATE})
"""The reasons that turn the misfire policy ``latest`` into ``all``."""


def why_each_slot_counts(definition: Definition) -> SlotReason | None:
    """Return why a later success doesn't make up for a slot; None = it does.

    This judges the job alone, so it never returns ``LEADER``.
    """
    named = _named_time(definition)
    if definition.misfire.policy == "all" and named not in _CAUGHT_UP:
        return SlotReason.MISFIRE_ALL
    # A backup may have the date only in its file's name, so a person can overrule that. A job that
    # names an earlier time reads data from then on, and would leave gaps.
    if named is SlotReason.DATE and definition.misfire.is_chosen_latest:
        return None
    return named


def each_slot_counts(definition: Definition) -> bool:
    """Return whether ``why_each_slot_counts`` has a reason."""
    return why_each_slot_counts(definition) is not None


def _named_time(definition: Definition) -> SlotReason | None:
    """Return the strongest reason among the values of its run that a job names."""
    names = filled_names(definition)
    if not names:
        return None
    if not names.isdisjoint(PREVIOUS_NAMES):
        return SlotReason.PREVIOUS_SLOT
    if DAY_BEFORE in names:
        return SlotReason.DAY_BEFORE
    if "slot:date" in names:
        return SlotReason.DATE
    return SlotReason.SLOT if names - {"work_id"} else None


def can_choose_latest(definition: Definition) -> bool:
    """Return whether choosing the misfire policy ``latest`` stops a job's slots from counting."""
    return _named_time(definition) is SlotReason.DATE


def has_chosen_latest(definition: Definition) -> bool:
    """Return whether each slot of a job would count, if a person hadn't chosen ``latest``."""
    return definition.misfire.is_chosen_latest and can_choose_latest(definition)


def needs_order(definition: Definition) -> bool:
    """Return whether a run may begin where that of the previous slot has ended.

    If each slot counts but the job names no time, only its own code knows which times it reads.
    """
    named = _named_time(definition)
    return named is SlotReason.PREVIOUS_SLOT or (named is None and each_slot_counts(definition))


def may_outwait(definition: Definition) -> bool:
    """Return whether a step keeps waiting after ``wait``, while what it needs is under way.

    Its runs pile up meanwhile. So it must be a job that wants each of them, even hours late.
    """
    has_default_wait = definition.needs is not None and definition.needs.wait_s == DEFAULT_WAIT_S
    misfire = as_planned(definition).misfire
    return has_default_wait and misfire.policy == "all" and misfire.window_s >= DAY_S


def as_planned(
    definition: Definition, schedule: Schedule | None = None, at_us: int = 0
) -> Definition:
    """Return a job with the misfire and overlap policies that really decide its slots.

    ``latest`` and ``skip`` drop a slot because another run does the same work. That isn't true if
    each slot counts, so such a job catches up all slots and queues them instead.

    The default misfire window lasts at least half the time between the slots around ``at_us``.
    A caller that doesn't use the window can leave out ``schedule`` and ``at_us``.
    """
    misfire = definition.misfire
    overlap = definition.overlap
    if misfire.policy == "latest" and why_each_slot_counts(definition) in _CAUGHT_UP:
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
