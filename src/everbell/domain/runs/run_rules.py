"""Rules for changing jobs and their runs. Stores apply them between a read and a guarded write.

Where a single SQL statement decides instead, the contract suite compares it with these functions.
"""

from collections.abc import Iterable
from typing import Literal, NamedTuple

from everbell.domain.holds import Hold
from everbell.domain.job import Job
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.remembered import Topic, topic
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.keys import has_chosen_time
from everbell.domain.runs.states import ACTIVE, WAITING
from everbell.domain.runs.waiting import Wait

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
"""How long a started run may still look ``claimed``. A start is only stored after about a second,
which saves a write for short runs."""
Failures = Literal["reset", "count", "keep"]
"""How the end of a run changes the number of its job's failures in a row."""


def may_plan(job: Job, *, held: bool) -> bool:
    """Return whether slots of the job may be decided."""
    return job.enabled and not (job.parked or job.quarantined or held)


def may_start(run: Run, job: Job, holds: Iterable[Hold]) -> bool:
    """Return whether a run may start, whether it waits in the queue or on a node."""
    is_open = job.enabled and not job.parked
    is_held = bool(holding(run, job, holds))
    return (is_open or passes_stop(run, job)) and not job.quarantined and not is_held


def passes_stop(run: Run, job: Job) -> bool:
    """Return whether a run starts even if its job plans no slots."""
    return ignores_stop(run) and not job.quarantined and not job.is_retired


def holding(run: Run, job: Job, holds: Iterable[Hold]) -> list[Hold]:
    """Return the holds that make a run wait. A retry only waits for those that pause retries."""
    return [hold for hold in holds if hold.covers(job) and (hold.pause_retries or not retries(run))]


def retries(run: Run) -> bool:
    """Return whether a run's current attempt is a retry.

    When a node dies, the takeover raises ``attempt`` too, although the run may never have begun. So
    those attempts (``crashes``) don't count.
    """
    return run.attempt > run.crashes + 1


def awaits_retry(run: Run, now_us: int) -> bool:
    """Return whether a run waits for the time of its next attempt, on a node or in the queue."""
    return is_between_attempts(run) and run.due_us > now_us


def is_refused(run: Run) -> bool:
    """Return whether a run's attempt follows a refusal with the status 429, and uses no retry.

    While such a run is queued, it leaves its shared limits to other jobs.
    """
    return run.waited_for == Wait.REFUSED.code


def is_between_attempts(run: Run) -> bool:
    """Return whether a run has had an attempt, and its row doesn't show the start of the next."""
    return run.state in WAITING and run.attempt > 1


def is_delayed_follower(run: Run, now_us: int) -> bool:
    """Return whether a chained run waits out its delay, during which it is in no run's way."""
    is_unstarted = run.state == "queued" and run.attempt == 1
    return run.trigger == "chain" and is_unstarted and run.due_us > now_us


def has_permit(run: Run) -> bool:
    """Return whether a run counts for the overlap of its job, and for shared limits."""
    return run.state in ACTIVE or is_between_attempts(run)


def waits(run: Run, now_us: int) -> bool:
    """Return whether a run waits, in the queue or on a node. Future runs are included."""
    if run.state != "claimed":
        return run.state == "queued"

    # A claimed run may be running without its row showing it yet. If it could have started more
    # than UNMARKED_US ago and still isn't marked as running, something is holding it back.
    may_start_from_us = max(run.due_us, run.claimed_us or 0)
    return awaits_retry(run, now_us) or may_start_from_us < now_us - UNMARKED_US


def ignores_stop(run: Run) -> bool:
    """Return whether a run starts although its job is disabled or parked.

    Automatic retries do, and so do manual runs. The exceptions are manual runs for a chosen time,
    from ``job run --at`` or ``job run-instead``, which wait.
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
    """Return whether a due run may start without polling the store for changes once more.

    A node may claim a retry long before it is due, and a user may cancel it in between. We promise
    that such a change stops the run if it comes more than NOTICE_US before the due time. So the
    node's last poll, at ``polled``, must have been late enough to see it.

    ``held_since_us`` is when the node learned of the claim, on the monotonic clock.
    """
    # The claim itself was late enough, as is usual for a slot.
    if run.claimed_us is not None and run.claimed_us >= run.due_us - NOTICE_US:
        return True

    # A change made at the last moment, NOTICE_US before the due time, is visible MARGIN_US later.
    sure_from_us = run.due_us - NOTICE_US + MARGIN_US
    # The wall clock may have been set since the poll, so check the same limit on the monotonic
    # clock: the poll may be as old as the time that has passed since `sure_from_us`.
    age_us = now.monotonic_us - polled.monotonic_us
    recent = age_us <= NOTICE_US - MARGIN_US + max(now.wall_us - run.due_us, 0)
    # A poll from before the node knew of the claim says nothing about this run.
    return recent and polled.wall_us >= sure_from_us and polled.monotonic_us >= held_since_us


def awaits_ping(run: Run, definition: Definition) -> bool:
    """Return whether a run is "running" only because we wait for a job that runs elsewhere."""
    is_open = run.state == "running" and not run.cancel_requested
    return is_open and kind_of(definition.action).runs_elsewhere
