"""Decides whether a job needs attention. Pure.

``problems`` reports a *failure* if the latest work has failed, and a *stall* if work is overdue.
For example, an hourly job last succeeded at 01:00. If its 02:00 run fails, that is a failure at
once. If that run is still queued at 02:10, the job is stalled since 02:00.

A *result* is a run that succeeded or failed. A run that was skipped, missed or cancelled is
*intended* if it had nothing to do, or a person chose that it doesn't run. Otherwise it is
*dropped*, and counts as undone work until the job has a later result or a person intervenes. So a
reason for skipping that we don't know needs attention.

A job is *parked* when it was switched off after repeated failures, and *quarantined* when no node
can read its definition.
"""

from msgspec.structs import replace

from everbell.domain.health.facts import Facts, Problem
from everbell.domain.health.failure import find_failure
from everbell.domain.health.stalls import find_stalls


def problems(facts: Facts, now_us: int) -> list[Problem]:
    """Return why a job needs attention: its stall, its failure, or both. Empty = it is healthy.

    A disabled job only needs attention for work that it still owes, or if no person disabled it.
    """
    if facts.job.is_retired:
        return []
    stall = min(find_stalls(facts, now_us), key=_stall_priority, default=None)
    failure = find_failure(facts) if facts.job.enabled else None
    if stall is not None and failure is not None:
        return [replace(stall, failures=failure.failures), failure]
    return [problem for problem in (stall, failure) if problem is not None]


def _stall_priority(stall: Problem) -> tuple[bool, int]:
    """Return what sorts a machine without contact first, and then the oldest stall."""
    return stall.code != "no_contact", stall.since_us
