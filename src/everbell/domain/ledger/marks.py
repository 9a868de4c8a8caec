"""What happened to a slot, in the one word that sums, filters and charts use. Pure."""

from typing import Literal

from everbell.domain.record import Record
from everbell.domain.run import Run, Trigger
from everbell.domain.runs.run_rules import is_between_attempts
from everbell.domain.runs.states import ACTIVE, CALLED_OFF, FAILED, State
from everbell.domain.runs.waiting import Wait
from everbell.domain.times import US

Mark = Literal[
    "ran",
    "late",
    "caught_up",
    "failed",
    "missed",
    "skipped",
    "running",
    "waiting",
    "planned",
    "held",
    "unaccounted",
]
"""Three marks are for slots without a row: ``planned`` is in the future, ``held`` is kept back by
a hold or a parked job, and ``unaccounted`` lacks its row for no reason that ``verify`` knows."""

WRONG: frozenset[Mark] = frozenset({"failed", "missed", "unaccounted"})
"""The marks that need attention."""

LATE_US = US
"""A run that starts more than this after its time is late."""

STATES: dict[Mark, tuple[State, ...]] = {
    "ran": ("succeeded",),
    "failed": FAILED,
    "missed": ("missed",),
    "skipped": CALLED_OFF,
    "running": ACTIVE,
    "waiting": ("queued",),
}
_OF_STATE: dict[str, Mark] = {state: mark for mark, states in STATES.items() for state in states}


class RunCount(Record, frozen=True, gc=False):
    """A count of a project's planned slots with the same outcome, in one interval of a chart.

    ``step`` is the number of that interval since 1970. The slots are between ``first_us`` and
    ``last_us``; a row for a range of slots counts in the step of its first one. ``error``,
    ``reason`` and ``waited_for`` can differ between the slots, so each has the value of just one of
    them.
    """

    step: int
    project_id: int
    state: State
    trigger: Trigger
    is_late: bool
    is_between_attempts: bool
    slots: int
    first_us: int
    last_us: int
    error: str = ""
    reason: str = ""
    waited_for: str | None = None

    @property
    def mark(self) -> Mark:
        """The mark of these slots."""
        if self.is_between_attempts:
            return "waiting"
        return _mark(self.state, self.trigger, is_late=self.is_late)


def planned_us(run: Run) -> int:
    """Return the time of a run: its slot, unless it was due later.

    That applies to later attempts, and to slots that wait for other jobs or for their turn.
    """
    may_be_postponed = run.key.is_planned or run.waited_for == Wait.START_ORDER.code
    is_later = run.attempt > 1 or (may_be_postponed and run.due_us > run.key.slot_us)
    return run.due_us if is_later and run.due_us else run.key.slot_us


def lateness_us(run: Run) -> int | None:
    """Return how long after its time a run started; None = it didn't start."""
    return None if run.started_us is None else run.started_us - planned_us(run)


def is_late(run: Run) -> bool:
    """Return whether a run started late, although its slot was planned in time."""
    return run.trigger == "schedule" and (lateness_us(run) or 0) > LATE_US


def mark_of(run: Run) -> Mark:
    """Return the mark of a run."""
    if is_between_attempts(run):
        return "waiting"
    return _mark(run.state, run.trigger, is_late=is_late(run))


def mark_of_state(state: str) -> Mark:
    """Return the mark of a run that was due some seconds ago, whenever it started."""
    # STATES counts a claimed run as running, because a start is only stored after about a second.
    # But a run that is still claimed some seconds after it was due is waiting on its node.
    return "waiting" if state == "claimed" else _OF_STATE[state]


def _mark(state: State, trigger: Trigger, *, is_late: bool) -> Mark:
    if state == "succeeded" and trigger == "catch_up":
        return "caught_up"
    return "late" if state == "succeeded" and is_late else _OF_STATE[state]
