"""The count behind "3 scheduled runs are not done" in ``status``, ``doctor`` and elsewhere. Pure.

It covers the jobs that have to run every slot, such as a daily export with ``--misfire all``, where
Tuesday's success doesn't make up for Monday's failure. ``usecases.work.search.counts`` does the
counting.
"""

from collections.abc import Awaitable, Callable, Sequence

from everbell.domain.job import Job
from everbell.domain.messages import Do
from everbell.domain.record import Record
from everbell.domain.work.slots import UndoneSlot

LIST_COMMAND = Do("failed list")
NOT_COUNTED = "scheduled runs that are not done weren't counted in time"


class UndoneSlots(Record, frozen=True):
    """A count of slots that still need a run, and have no retry under way.

    Slots that a user has given up with ``everbell failed dismiss`` aren't counted.
    """

    failed: int = 0
    """Slots that failed or were missed."""
    skipped: int = 0
    """Slots that a hold or another run kept from running, which may be intended."""
    is_cut: bool = False
    """Whether the count stopped at its bound, so that there may be more."""

    @classmethod
    def of(cls, slots: Sequence[UndoneSlot]) -> UndoneSlots:
        """Count slots that aren't done, except those that have an unfinished run."""
        undone = [slot for slot in slots if not slot.is_under_way]
        skipped = sum(slot.run.state == "skipped" for slot in undone)
        return cls(failed=len(undone) - skipped, skipped=skipped)

    def __add__(self, other: UndoneSlots) -> UndoneSlots:
        """Return the count of both."""
        return UndoneSlots(
            failed=self.failed + other.failed,
            skipped=self.skipped + other.skipped,
            is_cut=self.is_cut or other.is_cut,
        )

    @property
    def problem(self) -> str:
        """The failed and missed slots in words; "" = none was found."""
        return self._counted(
            self.failed, "scheduled run is not done", "scheduled runs are not done"
        )

    @property
    def remark(self) -> str:
        """A note about skipped slots or an incomplete count, which aren't problems; "" = none."""
        # LIST_COMMAND shows failed and skipped slots together. "2 scheduled runs are not done, and
        # 3 more runs were skipped" lets the user see why it shows 5.
        kind = "more" if self.failed else "scheduled"
        parts = [
            self._counted(self.skipped, f"{kind} run was skipped", f"{kind} runs were skipped")
        ]
        if self.is_cut and not self.failed:
            parts.append("there are too many scheduled runs to check them all")
        return ", and ".join(filter(None, parts))

    @property
    def text(self) -> str:
        """The whole count in words; "" = all slots are done."""
        return ", and ".join(filter(None, (self.problem, self.remark)))

    def _counted(self, number: int, singular: str, plural: str) -> str:
        if not number:
            return ""
        prefix = "at least " if self.is_cut else ""
        return f"{prefix}{number:,} {singular if number == 1 else plural}"


def replaceable_text(amount: int) -> str:
    """Return how many slots a list has beyond an ``UndoneSlots``, in words."""
    if amount == 1:
        return "1 run of a job that does the same work each time is not done"
    return f"{amount:,} runs of jobs that do the same work each time are not done"


CountUndone = Callable[[Job, int], Awaitable[UndoneSlots]]
"""Counts the undone slots of one job from a time (us) on. Raises StoreError."""
KeepUndone = Callable[[int], Awaitable[None]]
"""Keeps the runs of the undone slots before a time (us) from being deleted. Raises StoreError."""
