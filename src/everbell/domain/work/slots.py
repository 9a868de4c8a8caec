"""The rules for which slots of a recurring job are *undone*, and still need a run. Pure.

``everbell failed retry`` runs the undone slots. Suppose that two nightly jobs
failed on Monday and on Tuesday. Each run of ``export`` covers its own day, so both slots count.
``sync`` does the same work every time, so only Tuesday counts, and Monday is an *earlier* slot.

A *follower* is a job that another job starts through ``then``. Its run can be undone in the chain
that a slot has started, even if it has no schedule itself.

No table lists undone slots: ``usecases.work.search`` works them out from the run history.
"""

from collections.abc import Collection, Iterable
from typing import Final

from everbell.domain.job import Job
from everbell.domain.jobs.definition import Definition
from everbell.domain.reasons import ReasonCode
from everbell.domain.record import Record
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.states import FAILED, FINAL
from everbell.domain.work.results import does_work, never_ran
from everbell.domain.work.undone import Obstacle

SCHEDULED: Final = "scheduled"
"""The value of ``--include`` that adds undone slots to failed work."""
EARLIER: Final = "earlier"
"""The value of ``--include`` that makes a retry count each slot of the selected jobs."""


class UndoneSlot(Record, frozen=True):
    """A job's run for one slot, or a follower's run for that slot, that isn't done yet.

    Consecutive missed or skipped slots can share one row of the history, which is called a *range*.
    """

    job: Job
    key: RunKey
    """The key of the original run, not of a retry. For a slot in a range, it may have no row."""
    run: Run
    """The run that gives the slot its state, such as its last retry, or the range that it is in."""
    obstacle: Obstacle | None = None
    """Why a bulk retry leaves the slot out; None = nothing is in the way."""
    is_replaceable: bool = False
    """Whether its job does the same work each time. ``UndoneSlots`` doesn't count such a slot."""

    @property
    def is_under_way(self) -> bool:
        """Whether a run of the slot hasn't ended yet."""
        return self.run.state not in FINAL


class SlotGroup(Record, frozen=True):
    """The undone slots of one job that have the same obstacle, or none."""

    job: Job
    obstacle: Obstacle | None
    count: int
    first_us: int
    last_us: int


class EarlierSlots(Record, frozen=True):
    """One job's undone slots that a retry doesn't run, because only its latest counts."""

    job: Job
    count: int
    is_whole: bool
    """False = the search stopped, so there may be more."""
    first_us: int
    never_ran: bool
    """Whether one of them, or a slot that it needs, never ran. The command that retries them then
    needs ``--include never_ran``."""


class KeptSlot(Record, frozen=True):
    """An old slot of a job, all of whose runs outlast the history."""

    job_id: int
    slot_us: int
    is_undone: bool
    """False = they only stay for the sake of another slot, which is undone."""


class Dismissal(Record, frozen=True):
    """A user's decision that a job's slots from ``first_us`` to ``last_us`` need no retry."""

    job_id: int
    first_us: int
    last_us: int
    at_us: int
    """When the user decided. A run that ends later makes its slot undone again if it fails."""

    def covers(self, slot: UndoneSlot) -> bool:
        """Return whether this dismisses a slot of the same job. Both ends are included."""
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


def has_slot_work(definition: Definition) -> bool:
    """Return whether this kind of job can have undone slots.

    Alerts and external jobs have no work that a retry could do. A one-time job's failure is in the
    stored list of failed work instead. A job with ``run_on: each`` doesn't run itself; its copy for
    each machine does.
    """
    return does_work(definition) and not definition.is_one_time and not definition.on_each


def is_undone(run: Run) -> bool:
    """Return whether a run has left its work undone, although no person called it off."""
    # The overlap policy `replace` cancels a run when the next one is due. No person chose that.
    is_replaced = run.state == "cancelled" and run.reason_code == ReasonCode.REPLACED
    return run.state in FAILED or never_ran(run) or is_replaced


def is_open(run: Run) -> bool:
    """Return whether a slot is undone or still under way, given the run that decides its state."""
    return is_undone(run) or (run.state not in FINAL and not run.cancel_requested)


def slot_groups(slots: Iterable[UndoneSlot]) -> list[SlotGroup]:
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
