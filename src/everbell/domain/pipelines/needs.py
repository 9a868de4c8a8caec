"""Decides whether a run of a job with ``needs`` may start. Pure.

Suppose that ``report`` runs at 06:00 and needs ``export``, which runs at 02:00. The slot of
``export`` that *counts* is its latest at or before 06:00. If that slot has succeeded, ``report``
starts. If it was skipped on purpose, ``report`` is skipped too. Otherwise ``report`` stays queued
until its deadline, and then *gives up*: it fails without starting.

After an outage (with ``--misfire latest``) or a hold (released with ``once``), a job runs only its
latest slot in place of all that it missed. That slot then counts for the missed ones.

Needs only concern runs that do a slot's work: scheduled runs, backfills, runs that were moved with
``job run-instead``, and their retries. Other manual runs and chained runs neither wait for needs
nor satisfy them.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Literal

from everbell.domain.jobs.policies import Needs
from everbell.domain.messages import At, Message, Text
from everbell.domain.reasons import ReasonCode
from everbell.domain.record import Record
from everbell.domain.run import PLANNED, Outcome, Run
from everbell.domain.runs.keys import is_backfill, is_of_slot, is_replacement, is_retry
from everbell.domain.times import US
from everbell.domain.work.results import deciding_run

WAIT_SHARE = 0.9
"""A slot waits for at most this part of the time to the next one."""

NeedState = Literal[
    "succeeded",
    "skipped",
    "undecided",
    "queued",
    "running",
    "failed",
    "missed",
    "cancelled",
    "not_run",
    "no_run",
    "no_schedule",
    "disabled",
    "no_job",
]
"""``skipped``: on purpose, by the job's check, a person or ``needs``. ``not_run``: skipped for
another reason. A run waits for all states except the first two."""

MET: frozenset[NeedState] = frozenset({"succeeded", "skipped"})
IN_PROGRESS: frozenset[NeedState] = frozenset({"undecided", "queued", "running"})
"""The slot may still succeed without anyone's help."""
BROKEN: frozenset[NeedState] = frozenset({"failed", "missed", "cancelled", "not_run", "no_run"})
"""Only a retry or a backfill changes the slot's state."""

_STATE_TEXTS: dict[NeedState, str] = {
    "succeeded": "succeeded",
    "skipped": "was skipped",
    "undecided": "hasn't started yet",
    "queued": "is queued",
    "running": "is running",
    "failed": "failed",
    "missed": "was missed",
    "cancelled": "was cancelled",
    "not_run": "was skipped",
    "no_run": "has no run for that time",
    "no_schedule": "has no schedule",
    "disabled": "is disabled",
    "no_job": "doesn't exist",
}


class Need(Record, frozen=True):
    """The state of the slot that counts, for a needed job or for one machine's copy of it."""

    job: str
    state: NeedState
    job_id: int = 0
    """0 = there is no such job."""
    slot_us: int | None = None
    """None = no slot was found, for example because the job is disabled."""
    run: Run | None = None
    """The slot's *deciding run*. Of several, such as a failed run and its retry, that is the one
    that ``work.deciding_run`` chooses. None = the slot has no run."""
    detail: str = ""
    """The error or the reason of that run."""

    @property
    def has_own_run(self) -> bool:
        """Whether a retry of ``run`` is one of this slot. A row may stand for many missed slots."""
        run = self.run
        return run is not None and (run.count == 1 or run.key.slot_us == self.slot_us)

    def text(self, show_time: Callable[[int], Text] = At) -> Message:
        """Return the job, its slot and its state in words."""
        slot = "" if self.slot_us is None else Message(t" of {show_time(self.slot_us)}")
        detail = f": {self.detail}" if self.detail else ""
        return Message(t"`{self.job}`{slot}, which {_STATE_TEXTS[self.state]}{detail}")


def wait_us(needs: Needs, slot_us: int, next_slot_us: int | None) -> int:
    """Return how long the planned run of a slot waits."""
    wanted_us = int(needs.wait_s * US)
    if next_slot_us is None:
        return wanted_us
    return min(wanted_us, int((next_slot_us - slot_us) * WAIT_SHARE))


def has_waited(run: Run) -> bool:
    """Return whether a run was queued to wait for its needs, and still has that reason.

    The wait may be over. A run that goes on to execute gets another reason when it ends.
    """
    if not run.reason or run.reason_code != ReasonCode.NEEDS:
        return False
    # Only these kinds of runs ever wait. On any other, "needs" must be a user's note.
    return is_of_slot(run.key) or is_replacement(run.key) or is_retry(run.key)


def is_waiting(run: Run, now_us: int) -> bool:
    """Return whether a run still waits for other jobs."""
    # A waiting run's `due_us` is its deadline. Once its needs are met, that is moved to the
    # present.
    return run.state == "queued" and run.attempt == 1 and run.due_us > now_us and has_waited(run)


def has_given_up(run: Run) -> bool:
    """Return whether a run failed because the jobs that it needs hadn't succeeded in time."""
    return run.state == "failed" and run.reason_code == ReasonCode.NEEDS and run.started_us is None


def reason_after_wait(run: Run) -> str:
    """Return the reason to store for a run that got past its wait; "" = keep the stored one."""
    if not has_waited(run):
        return ""
    return run.note or ReasonCode.NEEDS_MET


def state_of(run: Run) -> NeedState:
    """Return what the deciding run of a slot means for runs that need it."""
    match run.state:
        # An external job's run can start, wait for its ping, and then be skipped as held. The next
        # case would take that start as a sign that the job itself chose to skip.
        case "skipped" if run.reason_code == ReasonCode.HELD:
            return "not_run"
        case "skipped":
            # A skip is on purpose if the job's own check or code chose it, if a job that it needs
            # was skipped, or if a user skipped the slot (`skip_note`).
            has_own_reason = run.reason_code in {ReasonCode.NEEDS, ReasonCode.NOTHING_TO_DO}
            is_by_job = run.started_us is not None or has_own_reason
            return "skipped" if is_by_job or run.skip_note is not None else "not_run"
        case "claimed":
            return "running"
        case "timed_out" | "lost":
            return "failed"
        case _:
            return run.state


def latest_slot(runs: Iterable[Run]) -> int | None:
    """Return the latest slot that was planned or backfilled among these runs."""
    slots_us = (run.key.slot_us for run in runs if run.trigger in PLANNED or is_backfill(run.key))
    return max(slots_us, default=None)


def is_left_undone(runs: Sequence[Run]) -> bool:
    """Return whether the work of a slot has begun or failed, and still isn't done."""
    has_begun = any(run.started_us is not None or state_of(run) == "failed" for run in runs)
    return has_begun and state_of(deciding_run(runs)) not in MET


def obstacle(needs: Sequence[Need]) -> Need | None:
    """Return why a run can't start: a skipped need, else the first unmet one; None = it can."""
    unmet = [need for need in needs if need.state != "succeeded"]
    for need in unmet:
        if need.state == "skipped":
            return need
    return unmet[0] if unmet else None


def must_wait(needs: Sequence[Need]) -> bool:
    """Return whether a run can neither start nor be skipped yet."""
    need = obstacle(needs)
    return need is not None and need.state != "skipped"


def refusal(needs: Sequence[Need]) -> Outcome | None:
    """Return how a run ends whose wait is over; None = it may start."""
    need = obstacle(needs)
    if need is None:
        return None
    if need.state == "skipped":
        return Outcome(state="skipped", reason=ReasonCode.NEEDS, error=f"it needs {need.text()}")
    error = f"gave up waiting for {need.text()}"
    return Outcome(state="failed", reason=ReasonCode.NEEDS, error=error, retryable=False)
