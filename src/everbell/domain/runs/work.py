"""Work: what a slot or a request asks for. Pure.

The first run names the work. Retries, backfills and the run of ``run-instead`` attempt the same
work, and ``deciding_run`` says what they have achieved together.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Literal

from everbell.domain.job import Definition, Job, Record
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.pipelines.chain import FAILED
from everbell.domain.reasons import RETRY_OF, RUNS_INSTEAD
from everbell.domain.run import FINAL, Listing, Run, RunKey, State
from everbell.domain.runs.keys import (
    comes_from_later,
    is_of_slot,
    is_replacement,
    replacement_id,
    slot_in_key,
)

_RUN_ID = "([0-9]{1,18}-[0-9]{1,18}(?:-[0-9a-z-]{1,64})?)"
_RETRY_NOTE = re.compile(f"{RETRY_OF} {_RUN_ID}$")
_MOVED_NOTE = re.compile(f"{_RUN_ID} {RUNS_INSTEAD}")
_NO_RESPONSE = (None, 502, 504)
"""A proxy sends these statuses if the application behind it hasn't responded."""

PASSED_OVER = ("held", "overlap", "backlog", "queue_full")
"""Reasons of skipped slots whose work no person has called off."""

Risk = Literal["at_most_once", "stopped", "old_input", "never_ran"]
"""Why failed work is only retried on request."""
Included = Literal[Risk, "scheduled", "earlier"]
"""What a retry adds on request; for ``scheduled`` and ``earlier``, see ``domain.runs.owed``."""
Obstacle = Literal[Risk, "cannot_run", "unmet_need", "overlap_replace"]
OBSTACLES: dict[Obstacle, str] = {
    "at_most_once": "the job runs at most once, and the run had started",
    "stopped": "the job is disabled or parked",
    "old_input": "the input may be from a user who lacks the rights that the job needs now",
    "never_ran": "a hold, an outage or another run kept the job from running",
    "cannot_run": "the job is quarantined, runs on each machine, or runs nothing any more",
    "unmet_need": "the slot needs a run that this can't repeat, such as a cancelled one",
    "overlap_replace": "the overlap policy `replace` would cancel the retries; set `queue` for now",
}


class FailedWork(Record, frozen=True):
    """Work that has failed and isn't done. ``key`` is its first run, and ``run`` failed last.

    ``failed_us``: the time of the first failure. ``is_retrying``: a run of it hasn't ended yet.
    """

    key: RunKey
    failed_us: int
    run: Run
    is_retrying: bool
    input_bytes: int


class FailedCount(Record, frozen=True):
    """How much work is undone. ``failed`` waits for a retry, and ``retrying`` has got one.

    The runs of ``expired`` work have left the history, so it can only be dismissed.
    """

    failed: int = 0
    retrying: int = 0
    expired: int = 0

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


def is_done(run: Run) -> bool:
    """Return whether a run did its work, or started and found that there was nothing to do."""
    return run.state == "succeeded" or (run.state == "skipped" and run.started_us is not None)


def has_surely_failed(run: Run, definition: Definition) -> bool:
    """Return whether a run has reported a failure.

    After a timeout, a lost node or a call without a response, the work may be done.
    """
    lacks_response = kind_of(definition.action).has_status and run.code in _NO_RESPONSE
    return run.state == "failed" and not lacks_response


def never_ran(run: Run) -> bool:
    """Return whether a policy gave up a slot, because of a hold, an outage or another run."""
    return run.state == "missed" or (run.state == "skipped" and run.reason in PASSED_OVER)


def deciding_run(runs: Sequence[Run]) -> Run:
    """Return the run that stands for some work: a successful, an unfinished, or the last one."""
    return max(
        runs,
        key=lambda run: (
            run.state == "succeeded",
            run.state not in FINAL,
            run.skip_note is None,
            run.finished_us or 0,
            run.key,
        ),
    )


def gave_way(slot: Run, other: Run) -> bool:
    """Return whether a slot was skipped because another run was active at its time."""
    if (slot.state, slot.reason) != ("skipped", "overlap") or other.started_us is None:
        return False
    return other.started_us <= slot.key.slot_us <= (other.finished_us or slot.key.slot_us)


def is_skipped_for_others(slot: Run) -> bool:
    """Return whether a slot was skipped because other runs of its job hadn't finished."""
    return slot.state == "skipped" and slot.reason in {"overlap", "backlog"}


def may_be_other_work(run: Run) -> bool:
    """Return whether a run is a request that does other work than a slot, if it has an input."""
    return bool(run.key.trigger_id) and not run.parent and slot_in_key(run.key) is None


def obstacles(run: Run, job: Job, *, has_old_input: bool) -> list[Obstacle]:
    """Return why a failed run shouldn't be retried without a look at it."""
    definition = job.definition
    runs_nothing = definition.on_each or not does_work(definition)
    applies: dict[Obstacle, bool] = {
        "cannot_run": bool(job.quarantined) or runs_nothing,
        "old_input": has_old_input,
        "at_most_once": definition.delivery == "at_most_once" and run.started_us is not None,
        "never_ran": never_ran(run),
        "stopped": not job.enabled or bool(job.parked),
    }
    return [obstacle for obstacle, is_true in applies.items() if is_true]


def listing_of(run: Run, definition: Definition | None, state: State) -> Listing:
    """Return whether a run that ends in this state is failed work. None = the job is unreadable.

    That is work which no other run of the job supersedes. The next slot of a recurring job does
    the same work again, and so does the next manual run without input.

    The answer ``with_input`` means "only if the run has an input", which the store looks up.
    """
    if never_ran(run):
        return "yes" if definition is not None and lists_its_slot(definition) else "no"
    if state not in FAILED or run.parent:
        return "no"
    if definition is not None and not does_work(definition):
        return "no"
    is_work_of_slot = is_of_slot(run.key) or is_replacement(run.key)
    if not is_work_of_slot:
        # A request for a certain time is a piece of work of its own, even without input.
        return "yes" if comes_from_later(run.key) else "with_input"
    if definition is not None and definition.is_one_time:
        return "yes"  # there is no next slot
    was_requested = bool(run.key.trigger_id)  # only a request can bring an input
    return "with_input" if was_requested else "no"


def lists_its_slot(definition: Definition) -> bool:
    """Return whether a slot of the job is failed work if it never ran."""
    return definition.is_one_time and does_work(definition)


def does_work(definition: Definition) -> bool:
    """Return whether a retry can do a job's work, unlike that of external jobs and alerts."""
    kind = kind_of(definition.action)
    return not (kind.runs_elsewhere or kind.sends_messages)


# Releases up to 1.2 store no links between runs. Only the notes of their runs name each other.


def retried_in_note(retry: Run) -> RunKey | None:
    """Return the run that a retry repeats; None = another reason has replaced its note."""
    match = _RETRY_NOTE.match(retry.reason_parts.note)
    return RunKey.parse(match[1]) if match else None


def replacement_in_note(skipped: Run) -> RunKey | None:
    """Return the run that replaces a skipped slot; None = there is none."""
    if not (match := _MOVED_NOTE.match(skipped.skip_note or "")):
        return None
    slot = skipped.key
    named = RunKey.parse(match[1])
    is_own = (named.job_id, named.trigger_id) == (slot.job_id, replacement_id(slot.slot_us))
    return named if is_own else None
