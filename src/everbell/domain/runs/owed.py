"""Which slots a job *owes*: the scheduled work that `failed retry --include scheduled` does. Pure.

A job whose runs each cover their own period owes each slot. Any other job owes only its latest
slot, because the next run does the same work. No row lists these slots: ``usecases.runs.owed``
reads them from the ledger.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from everbell.domain.job import Definition, Job, Record
from everbell.domain.jobs.run_values import names_a_time
from everbell.domain.pipelines.chain import FAILED
from everbell.domain.run import FINAL, Run, RunKey
from everbell.domain.runs.work import Obstacle, does_work, never_ran

SCHEDULED: Final = "scheduled"
"""The value of ``include`` that adds these slots to failed work."""
EARLIER: Final = "earlier"
"""The value of ``include`` with which the selected jobs of a retry owe each slot."""


class OwedSlot(Record, frozen=True):
    """The work of one slot of a job, or of a follower in that slot's chain."""

    job: Job
    key: RunKey
    """The key of the work's first run. A slot inside a range has no row with this key."""
    run: Run
    """The run that gives the work its state, or the range that the slot is in."""
    obstacle: Obstacle | None = None
    """Why a retry leaves the slot out."""

    @property
    def is_under_way(self) -> bool:
        """Whether a run of the slot hasn't ended yet."""
        return self.run.state not in FINAL


class SlotGroup(Record, frozen=True):
    """The owed slots of one job that have the same obstacle, or none."""

    job: Job
    obstacle: Obstacle | None
    count: int
    first_us: int
    last_us: int


class EarlierSlots(Record, frozen=True):
    """The undone slots that a retry passes over, because their job owes only its latest."""

    job: Job
    count: int
    is_whole: bool
    """False = the search stopped, so there may be more."""
    first_us: int
    never_ran: bool
    """Whether their retry has to include ``never_ran``."""


class Dismissal(Record, frozen=True):
    """The slots of a job, both ends included, whose results up to ``at_us`` need no retry."""

    job_id: int
    first_us: int
    last_us: int
    at_us: int

    def covers(self, slot: OwedSlot) -> bool:
        """Return whether a slot of the same job is dismissed. One that fails later isn't."""
        is_inside = self.first_us <= slot.key.slot_us <= self.last_us
        return is_inside and not slot.is_under_way and (slot.run.finished_us or 0) <= self.at_us


def includes_slots(include: Collection[str]) -> bool:
    """Return whether a request covers slots. ``earlier`` implies ``scheduled``."""
    return SCHEDULED in include or EARLIER in include


def earlier_text(amount: int, *, is_whole: bool) -> str:
    """Return a number of earlier slots in words."""
    runs = "1 earlier run" if amount == 1 else f"{amount:,} earlier runs"
    if is_whole:
        return runs
    return f"at least {runs}" if amount else "possibly earlier runs"


def can_owe(definition: Definition) -> bool:
    """Return whether a job can owe slots. That of a one-time job is listed as failed work."""
    return does_work(definition) and not definition.is_one_time and not definition.on_each


def owes_each_slot(definition: Definition) -> bool:
    """Return whether a later success doesn't make up for a slot. Followers inherit this."""
    return definition.misfire.policy == "all" or names_a_time(definition)


def is_undone(run: Run) -> bool:
    """Return whether a run has left its work undone, although no person called it off."""
    is_replaced = run.state == "cancelled" and run.reason == "replaced"
    return run.state in FAILED or never_ran(run) or is_replaced


def is_open(run: Run) -> bool:
    """Return whether the work of a deciding run is undone or under way."""
    return is_undone(run) or (run.state not in FINAL and not run.cancel_requested)


def slot_groups(slots: Iterable[OwedSlot]) -> list[SlotGroup]:
    """Count slots by job and obstacle."""
    singles = [
        SlotGroup(
            job=slot.job,
            obstacle=slot.obstacle,
            count=1,
            first_us=slot.key.slot_us,
            last_us=slot.key.slot_us,
        )
        for slot in slots
    ]
    return merged_groups(singles)


def merged_groups(groups: Iterable[SlotGroup]) -> list[SlotGroup]:
    """Return one group for each job and obstacle, for example from those of several pages."""
    alike: dict[tuple[int, Obstacle | None], list[SlotGroup]] = {}
    for group in groups:
        alike.setdefault((group.job.id, group.obstacle), []).append(group)
    return [
        SlotGroup(
            job=parts[0].job,
            obstacle=parts[0].obstacle,
            count=sum(part.count for part in parts),
            first_us=min(part.first_us for part in parts),
            last_us=max(part.last_us for part in parts),
        )
        for parts in alike.values()
    ]
