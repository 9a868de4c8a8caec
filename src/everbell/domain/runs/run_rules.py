"""Rules for changing jobs and their runs. Stores apply them between a read and a guarded write.

Where a single SQL statement decides instead, the contract suite compares it with these functions.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal, NamedTuple

from everbell.domain.job import Job
from everbell.domain.records import Hold
from everbell.domain.remembered import Topic, topic
from everbell.domain.run import ACTIVE, Run, RunKey
from everbell.domain.runs.keys import has_chosen_time

# A claim belongs to its node: no other process can know whether the run has started. Changing,
# disabling or holding a job leaves its claims alone, and cancelling only asks the node to end one.
# Changes still take effect within NOTICE_US:
# - slots are claimed at most that long before they are due;
# - retries are claimed earlier, so a node polls the store for changes just before it starts one.

NOTICE_US = 500_000
"""Claims that are due within this time after a change may start anyway (microseconds)."""
MARGIN_US = 300_000
"""The time for a change to be committed, plus the difference of two clocks (microseconds)."""
UNMARKED_US = 2_000_000
"""A claimed run may have started this long ago: a start is only stored after about a second."""
Failures = Literal["reset", "count", "keep"]
"""How the end of a run changes the number of its job's failures in a row."""


def may_plan(job: Job, *, held: bool) -> bool:
    """Return whether slots of the job may be decided."""
    return job.enabled and not (job.parked or job.quarantined or held)


def may_start(run: Run, job: Job, holds: Iterable[Hold]) -> bool:
    """Return whether a run may start, whether it waits in the queue or on a node."""
    is_open = job.enabled and not job.parked
    is_held = bool(holding(run, job, holds))
    return (is_open or ignores_stop(run)) and not job.quarantined and not is_held


def holding(run: Run, job: Job, holds: Iterable[Hold]) -> list[Hold]:
    """Return the holds that make a run wait. A retry only waits for those that pause retries."""
    return [hold for hold in holds if hold.covers(job) and (hold.pause_retries or not retries(run))]


def retries(run: Run) -> bool:
    """Return whether a run has had a result. One that was only taken over may never have begun."""
    return run.attempt > run.crashes + 1


def awaits_retry(run: Run, now_us: int) -> bool:
    """Return whether a run waits for the time of its next attempt, on a node or in the queue."""
    return is_between_attempts(run) and run.due_us > now_us


def is_between_attempts(run: Run) -> bool:
    """Return whether a run has had an attempt, and its row doesn't show the start of the next."""
    return run.state in {"queued", "claimed"} and run.attempt > 1


def is_delayed_follower(run: Run, now_us: int) -> bool:
    """Return whether a run follows another one, and its delay isn't over. It is in no run's way."""
    is_unstarted = run.state == "queued" and run.attempt == 1
    return run.trigger == "chain" and is_unstarted and run.due_us > now_us


def has_permit(run: Run) -> bool:
    """Return whether a run counts for the overlap of its job, and for shared limits."""
    return run.state in ACTIVE or is_between_attempts(run)


def waits(run: Run, now_us: int) -> bool:
    """Return whether a run waits, in the queue or on a node. Future runs are included."""
    if run.state != "claimed":
        return run.state == "queued"
    may_start_from_us = max(run.due_us, run.claimed_us or 0)
    return awaits_retry(run, now_us) or may_start_from_us < now_us - UNMARKED_US


def ignores_stop(run: Run) -> bool:
    """Return whether a run starts although its job is disabled or parked.

    Retries do, and manual runs unless they were requested for a time or replace a slot.
    """
    return run.attempt > 1 or (run.trigger == "manual" and not has_chosen_time(run.key))


def after_end(failures: int, parked: str, end: Failures, park_after: int) -> tuple[int, str]:
    """Return a job's failures in a row, and why it is parked, after the end of one of its runs.

    ``park_after``: the number of failures that park the job; 0 = never.
    """
    if end == "reset":
        return 0, parked
    if end == "count":
        failures += 1
        if not parked and 0 < park_after <= failures:
            parked = "1 failed run" if failures == 1 else f"{failures} failed runs in a row"
    return failures, parked


class Moment(NamedTuple):
    """A moment on both clocks of a node, in microseconds."""

    wall_us: int
    monotonic_us: int


def may_cancel(run: Run) -> bool:
    """Return whether cancelling ends the run at once; else its node has to end it."""
    return run.state == "queued"


def cancel_reason(run: Run) -> str:
    """Return the reason of a run that was cancelled before it started."""
    if run.attempt > 1:
        return f"cancelled before attempt {run.attempt}"
    return "cancelled before its start"


def kill_scope(key: RunKey) -> Topic:
    """Return the name under which the store remembers that a cancelled run is to be killed."""
    return topic("kill", key.id)


def is_claim_certain(run: Run, held_since_us: int, polled: Moment, now: Moment) -> bool:
    """Return whether a claim may start without a later poll for changes than ``polled``.

    ``held_since_us`` (monotonic): when the node learned of the claim. The wall clock may have been
    set since then, so the monotonic clock limits the claim's age too.
    """
    if run.claimed_us is not None and run.claimed_us >= run.due_us - NOTICE_US:
        return True
    sure_from_us = run.due_us - NOTICE_US + MARGIN_US
    age_us = now.monotonic_us - polled.monotonic_us
    recent = age_us <= NOTICE_US - MARGIN_US + max(now.wall_us - run.due_us, 0)
    return recent and polled.wall_us >= sure_from_us and polled.monotonic_us >= held_since_us
