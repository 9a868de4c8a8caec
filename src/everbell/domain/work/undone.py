"""The rules for which failed work is listed, and why a bulk retry leaves some of it out. Pure."""

from typing import Literal

from everbell.domain.fields import DAY_S
from everbell.domain.job import Job
from everbell.domain.jobs.definition import Definition
from everbell.domain.record import Record
from everbell.domain.run import PLANNED, Listing, Run, RunKey
from everbell.domain.runs.keys import (
    is_of_slot,
    is_replacement,
    origin_of,
)
from everbell.domain.runs.states import FAILED, State
from everbell.domain.stored_sentences import (
    is_machine_gone,
)
from everbell.domain.work.each_slot import as_planned
from everbell.domain.work.results import does_work, never_ran

KEPT_MAX = 10_000
"""How many items of a project's undone work outlast the history: the latest. The others expire."""

Risk = Literal["at_most_once", "stopped", "old_input", "never_ran"]
"""The reasons to leave work out of a bulk retry that the user can override with ``--include``."""
Included = Literal[Risk, "scheduled", "earlier"]
"""All values of ``--include``. ``scheduled`` adds the slots that recurring jobs still have to run,
and ``earlier`` also those that a later slot would normally make up for."""
Obstacle = Literal[Risk, "cannot_run", "unmet_need", "overlap_replace"]
"""All reasons to leave work out of a bulk retry. ``--include`` can't override the last three."""
OBSTACLES: dict[Obstacle, str] = {
    "at_most_once": "the job runs at most once, and the run had started",
    "stopped": "the job is disabled or parked",
    "old_input": "the input may be from a user who lacks the rights that the job needs now",
    "never_ran": "a hold, an outage or another run kept the job from running",
    "cannot_run": "the job is retired or quarantined, runs on each machine, or runs nothing",
    "unmet_need": "the slot needs a run that this can't repeat, such as a cancelled one",
    "overlap_replace": "the overlap policy `replace` would cancel the retries; set `queue` for now",
}


class FailedWork(Record, frozen=True):
    """An item of ``everbell failed list``: work that has failed and isn't done."""

    key: RunKey
    """The key of its first run."""
    failed_us: int
    """When it first failed."""
    run: Run
    """The run that failed last, which may be a retry."""
    is_retrying: bool
    """Whether one of its runs hasn't ended yet."""
    input_bytes: int
    """The size of the parameters that it was started with; 0 = it has none."""


class FailedCount(Record, frozen=True):
    """How much failed work isn't done."""

    failed: int = 0
    """Work that waits for a user to retry it."""
    retrying: int = 0
    """Work with an unfinished retry."""
    expired: int = 0
    """Work whose runs were deleted with the old history, so that it can only be dismissed."""

    @property
    def total(self) -> int:
        """All work that isn't done."""
        return self.failed + self.retrying + self.expired

    @property
    def text(self) -> str:
        """The count in words; "" = all work is done."""
        if not self.total:
            return ""
        parts = {"being retried": self.retrying, "expired": self.expired}
        details = ", ".join(f"{number:,} {what}" for what, number in parts.items() if number)
        runs = "1 failed run is" if self.total == 1 else f"{self.total:,} failed runs are"
        return f"{runs} still not done" + (f" ({details})" if details else "")


def may_start_late(definition: Definition) -> bool:
    """Return whether a job's misfire settings accept a run hours after its slot.

    A nightly restart with ``skip``, or with a window of ten minutes, must not happen at noon.
    """
    return definition.misfire.policy != "skip" and definition.misfire.window_s >= DAY_S


def was_dropped(run: Run, definition: Definition) -> bool:
    """Return whether a slot never ran, and its job may not want it any more.

    A job that catches up each slot still wants those that were missed beyond its limits, unless its
    short misfire window says that late runs are unwanted.
    """
    if run.state != "missed" or definition.is_one_time:
        return never_ran(run)
    return as_planned(definition).misfire.policy != "all" or not may_start_late(definition)


def obstacles(run: Run, job: Job, *, has_old_input: bool) -> list[Obstacle]:
    """Return the reasons to leave a failed run out of a bulk retry."""
    definition = job.definition
    runs_nothing = definition.on_each or not does_work(definition)
    applies: dict[Obstacle, bool] = {
        "cannot_run": bool(job.quarantined) or job.is_retired or runs_nothing,
        "old_input": has_old_input,
        "at_most_once": definition.delivery == "at_most_once" and run.started_us is not None,
        "never_ran": was_dropped(run, definition),
        "stopped": not job.enabled or bool(job.parked),
    }
    return [obstacle for obstacle, is_true in applies.items() if is_true]


def listing_of(run: Run, definition: Definition | None, state: State) -> Listing:
    """Return whether a run that ends in ``state`` belongs in the stored list of failed work.

    The list is for work that no other run of the job would make up for. The next slot of a
    recurring job does the same work again, and so does the next manual run without input.

    ``state`` is separate because the run's result may not be stored yet. ``definition`` is None if
    the job is unreadable. The answer ``with_input`` means "only if the run has an input", which the
    store looks up.
    """
    if never_ran(run):
        # A slot that never ran comes to us as a stored row, so here `run.state` is the final one.
        return "yes" if definition is not None and lists_its_slot(definition) else "no"

    # A run with a `parent` was started by another job's run. Those are never in this list.
    if state not in FAILED or run.parent:
        return "no"
    if definition is not None and not does_work(definition):
        return "no"

    # The job no longer runs on that machine, so no next run makes up for a requested one.
    if run.trigger not in PLANNED and is_machine_gone(run.error):
        return "yes"

    is_work_of_slot = is_of_slot(run.key) or is_replacement(run.key)
    if not is_work_of_slot:
        # A deferred run (`job run --at`), or its retry, is separate work even without input.
        return "yes" if origin_of(run.key).is_of_later else "with_input"
    if definition is not None and definition.is_one_time:
        return "yes"  # there is no next slot
    was_requested = not run.key.is_planned  # only a request can bring an input
    return "with_input" if was_requested else "no"


def lists_its_slot(definition: Definition) -> bool:
    """Return whether a slot of the job is failed work if it never ran."""
    return definition.is_one_time and does_work(definition)
