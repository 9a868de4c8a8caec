"""What a message says about one event, as data.

``reader`` and ``repairs`` fill in a ``Report``, and ``message`` and ``commands`` put it into words.

A job's *incident* is its runs that failed or were missed since it last worked. A ``Selection`` is
the options of one ``failed retry``. A job is *stalled* if its work is overdue.
"""

from typing import NamedTuple

from everbell.core.health.failures import Comparison
from everbell.core.pipelines.advice import Remedies
from everbell.domain.alerts.alerts import AlertEvent, kind_of_event
from everbell.domain.alerts.events import EventKind
from everbell.domain.jobs.definition import Definition
from everbell.domain.messages import Text
from everbell.domain.run import Run
from everbell.domain.work.advice import Selection, SlotRetry
from everbell.domain.work.counts import UndoneSlots
from everbell.domain.work.undone import FailedCount


class Remedy(NamedTuple):
    """What the user can type to get an incident's work done. By default, nothing."""

    repair: Remedies = Remedies()
    """The main advice: what repeats the undone work, and lets the job's pipeline continue."""
    slot_retry: SlotRetry | None = None
    """A slot that needs its own command: ``repair`` leaves it out, as its job runs at most once."""
    passed_over: Selection | None = None
    """Missed slots that a later run has made up for, unless each slot counts.

    Their command doesn't run them, but lists them and says how to.
    """
    rerun: Text = ""
    """The command for a run that ``repair`` can't repeat, such as a manual one."""
    is_parked: bool = False
    """Whether the job is switched off after its failures, so that the user must resolve it."""
    may_owe_slots: bool = False
    """Whether the job works again, but its success doesn't make up for earlier slots."""

    @property
    def retries_old_requests(self) -> bool:
        """Whether ``repair`` is for failed requests of any age, such as runs with an input.

        That is the only ``failed retry`` without a ``--since``. One for slots always has a start.
        """
        selection = self.repair.selection
        return selection is not None and selection.since_us is None


class Undone(NamedTuple):
    """The work that is still not done when a job works again."""

    listed: FailedCount = FailedCount()
    """The job's items in ``everbell failed list``, such as runs with an input."""
    slots: UndoneSlots = UndoneSlots()
    """The slots that still need a run, from the ``--since`` of the advised command on."""
    older_slots: int = 0
    """How many slots from shortly before that time aren't done either."""


class Report(NamedTuple):
    """Everything that a message says about one event."""

    event: AlertEvent
    run: Run | None = None
    """The event's run; None = it isn't stored."""
    definition: Definition | None = None
    """The job's definition; None = the job was deleted, or can't be read."""
    output: str = ""
    """The last lines of the run's output."""
    since_us: int | None = None
    """The planned time of the first failure in a row; None = don't show one."""
    machine: str = ""
    mailed: str = ""
    """A longer end of the output for mail, if the alert reports output."""
    is_whole: bool = False
    """Whether ``mailed`` is all of the stored output."""
    why: str = ""
    """Why the job is stalled or its run can't start; "" = not known, or neither is the case."""
    was_taken_over: bool = False
    """Whether an earlier attempt stayed on an agent without contact, and may still be running."""
    last_line: str = ""
    """The line of a failed run's output that shows the cause."""
    comparison: Comparison | None = None
    """For a first failure: what has changed since the last success."""
    usual_s: float | None = None
    """For a run that was suddenly short: how long the job usually takes."""
    remedy: Remedy = Remedy()
    undone: Undone = Undone()
    """Only counted for a recovery."""
    expired_run: Run | None = None
    """For a reminder: a copy of the failed run, if that has left the history."""
    is_resolvable_stall: bool = False
    """Whether ``job resolve`` ends this stall, as it does if no run waits or hangs."""

    @property
    def known_run(self) -> Run | None:
        """The event's run, even if only a copy is left, which has no page and no output."""
        return self.run or self.expired_run

    @property
    def kind(self) -> EventKind:
        """The event as people see it."""
        if self.was_taken_over and self.event.on == "late":
            return "repeated"
        return kind_of_event(self.event)
