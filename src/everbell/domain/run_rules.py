"""Rules for changing jobs and their runs. Stores apply them between a read and a guarded write.

Where a single SQL statement decides instead, the contract suite compares it with these functions.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal, NamedTuple

from everbell.domain.job import Job
from everbell.domain.run import Run, RunKey

# Changing, disabling or holding a job withdraws claims that aren't due yet, so that their slots
# are decided again. The node that claimed them may be another process, or suspended. Two rules
# make sure that it never starts a withdrawn claim:
# - claims due within NOTICE_US of the change stay valid and start, at most that much later;
# - a node starts a claim only if it last polled the store for changes at most NOTICE_US (less the
#   margin) before the claim was due; else it polls first.
# A commit can take longer than any margin. So the notice covers the default look-ahead: with it, no
# claimed slot is withdrawn at all.

NOTICE_US = 500_000
"""Claims that are due within this time after a change start anyway (microseconds)."""
MARGIN_US = 300_000
"""The time for a change to be committed, plus the difference of two clocks (microseconds)."""
Failures = Literal["reset", "count", "keep"]
"""How the end of a run changes the number of its job's failures in a row."""


def may_plan(job: Job, *, held: bool) -> bool:
    """Return whether slots of the job may be decided."""
    return job.enabled and not (job.parked or job.quarantined or held)


def may_start(run: Run, job: Job, *, held: bool) -> bool:
    """Return whether a queued run may start. For disabled or parked jobs, only manual runs and
    retries may.
    """
    requested = run.trigger == "manual" or run.attempt > 1
    return (requested or (job.enabled and not job.parked)) and not job.quarantined and not held


def never_starts(run: Run, job: Job) -> bool:
    """Return whether a run would wait forever because its job is disabled: it ends as skipped."""
    planned = run.attempt == 1 and run.trigger != "manual"
    return planned and run.state == "queued" and not job.enabled


def after_end(failures: int, parked: str, end: Failures, park_after: int) -> tuple[int, str]:
    """Return a job's failures in a row, and why it is parked, after the end of one of its runs.

    ``park_after``: the number of failures that park the job; 0 = never.
    """
    if end == "reset":
        return 0, parked
    if end == "count":
        failures += 1
        if not parked and 0 < park_after <= failures:
            parked = f"{failures} failed runs in a row"
    return failures, parked


def cursor_after(cursor_us: int | None, withdrawn: Iterable[RunKey], job_id: int) -> int | None:
    """Return the cursor of a job, moved back to the first withdrawn slot."""
    slots = [key.slot_us for key in withdrawn if key.job_id == job_id and not key.trigger_id]
    if cursor_us is not None:
        slots.append(cursor_us)
    return min(slots, default=None)


class Moment(NamedTuple):
    """A moment on both clocks of a node, in microseconds."""

    wall_us: int
    monotonic_us: int


def _has_notice(run: Run, now_us: int) -> bool:
    """Return whether a node learns of a change at ``now_us`` before it starts this claim.

    The claim may be newer than ``now_us``: the change was slow, or a clock was set back.
    """
    return run.state == "claimed" and run.due_us > max(now_us, run.claimed_us or 0) + NOTICE_US


def may_withdraw(run: Run, now_us: int) -> bool:
    """Return whether a change at ``now_us`` may delete this claim of a slot."""
    return not run.key.trigger_id and run.attempt == 1 and _has_notice(run, now_us)


def may_cancel(run: Run, now_us: int) -> bool:
    """Return whether cancelling ends the run at once; else its node has to stop it."""
    return run.state == "queued" or _has_notice(run, now_us)


def cancel_reason(run: Run) -> str:
    """Return the reason of a run that was cancelled before it started."""
    if run.attempt > 1:
        return f"cancelled before attempt {run.attempt}"
    return "cancelled before its start"


def kill_scope(key: RunKey) -> str:
    """Return the name under which the store remembers that a cancelled run is to be killed."""
    return f"kill {key.id}"


def is_claim_certain(run: Run, held_since_us: int, polled: Moment, now: Moment) -> bool:
    """Return whether a claim can't have been withdrawn or cancelled since the poll ``polled``.

    ``held_since_us`` (monotonic): when the node learned of the claim. The wall clock may have been
    set since then, so the monotonic clock limits the claim's age too.
    """
    sure_from_us = run.due_us - NOTICE_US + MARGIN_US
    if run.claimed_us is not None and run.claimed_us >= sure_from_us:
        return True
    age_us = now.monotonic_us - polled.monotonic_us
    recent = age_us <= NOTICE_US - MARGIN_US + max(now.wall_us - run.due_us, 0)
    return recent and polled.wall_us >= sure_from_us and polled.monotonic_us >= held_since_us
