"""Words a job's status: its last run, and its next start.

``domain.jobs.status`` decides both. Nothing here chooses among runs, slots or holds.
"""

from typing import NamedTuple

from everbell.domain.job import Job
from everbell.domain.jobs.deleted import KEPT_US
from everbell.domain.jobs.status import JobStatus
from everbell.domain.jobs.status_words import state_words
from everbell.domain.jobs.tags import tag_facts
from everbell.domain.ledger.why import reason_text
from everbell.domain.messages import Text
from everbell.domain.run import Run
from everbell.domain.runs.run_rules import is_between_attempts, retries
from everbell.web.shared.hints import worded
from everbell.web.shared.rows import TEXT_LENGTH, RunRow, run_row
from everbell.web.shared.words import Times, count, sentence, unscheduled_words


class Next(NamedTuple):
    """When a job starts next, or why it doesn't."""

    at_us: int | None = None
    """None = no start is promised, and ``text`` says why."""
    text: str = ""
    """Beside a time, this is the kind of the start; "" = a slot of the schedule."""
    is_wrong: bool = False
    overdue_us: int | None = None
    """When a stalled job should have started."""
    note: str = ""
    """Says that the job is on hold or disabled, if that doesn't stop this start."""


class Last(NamedTuple):
    """What happened last to a job."""

    row: RunRow | None
    """None = no run is known."""
    at_us: int | None
    copy: Job | None
    """For a job that runs on each machine, the copy that the other fields describe."""
    problem: str
    """Why the job needs attention, if ``row`` doesn't show it."""


def next_words(times: Times, job: Job, status: JobStatus) -> Next:
    """Return a job's next start in words."""
    start = status.next
    if start.obstacle == "quarantined":
        return Next(text=quarantined_text(status.job), is_wrong=True)
    if start.obstacle == "parked":
        return Next(text=parked_text(status.job), is_wrong=True)
    if start.obstacle == "disabled":
        return Next(text="Disabled")
    if start.obstacle == "retired":
        deletion = times.clock(job.updated_us + KEPT_US)
        return Next(text=f"Retired: it has left its file, and will be deleted {deletion}")
    if start.obstacle == "stalled":
        return Next(text="Stalled", is_wrong=True, overdue_us=start.at_us)
    if start.obstacle == "no_machine":
        return Next(text="No machine can run it", is_wrong=True)
    if start.hold is not None:
        is_planned = start.hold.created_us > times.now_us
        return Next(text=f"{'Hold planned' if is_planned else 'On hold'} by {start.hold.who}")

    note = ""
    if status.state == "disabled":  # its retry still starts
        note = "Disabled"
    elif status.hold is not None:
        until_us = status.hold.until_us
        note = f"on hold until {times.clock(until_us)}" if until_us else "on hold"
    if start.at_us is None:
        return Next(text=_no_start_text(job), note=note)
    return Next(start.at_us, "" if start.kind == "slot" else start.kind, note=note)


def quarantined_text(job: Job) -> str:
    """Return why a quarantined job doesn't start."""
    return f"No node can read it: {job.quarantined[:TEXT_LENGTH]}"


def parked_text(job: Job) -> str:
    """Return why a parked job doesn't start."""
    return f"Stopped after {count(job.failures, 'failure') if job.failures else 'failures'}"


def _no_start_text(job: Job) -> str:
    if job.definition.on_each:
        return "On each machine"
    if job.definition.active_schedule:
        return "No further run"
    return unscheduled_words(job) if tag_facts(job.definition.tags).at_boot else "No run planned"


def last_words(job: Job, status: JobStatus, cause: Text = "") -> Last:
    """Return a job's last run in words. ``cause`` is what that run waits for now, if it does."""
    row = None if status.last is None else _last_row(status.last, status.job, cause)
    copy = None if status.job.id == job.id else status.job
    return Last(row, status.last_us, copy, _problem_text(status, row))


def _last_row(run: Run, job: Job, cause: Text) -> RunRow:
    row = run_row(run, job, cause=cause)
    if not is_between_attempts(run) or run.cancel_requested:
        return row
    # The run itself only waits, but what happened last is its attempt.
    why = worded(cause or reason_text(run))[:TEXT_LENGTH]
    if retries(run):
        return row._replace(mark="failed", says=f"Failed, retrying: {why}")
    return row._replace(says=f"Interrupted, retrying: {why}")


def _problem_text(status: JobStatus, row: RunRow | None) -> str:
    cause = worded(status.cause)[:TEXT_LENGTH]
    if status.state == "stalled":
        return f"Stalled: {cause}"
    is_shown = status.next.obstacle in {"quarantined", "parked"} or (row and row.is_wrong)
    if is_shown or not status.needs_attention:
        return ""
    # For example, the job is running again after two failures.
    return sentence(cause or state_words("", status.failures) or "needs attention")
