"""Decides whose output to show if a person asks for that of a job. Pure.

It is the output of the last run that did work. For example, tonight's run was skipped by its check,
or gave up waiting for another job. Yesterday's run then has the output, and is marked as *older*.
"""

from collections.abc import Iterable
from typing import NamedTuple

from everbell.domain.run import Run
from everbell.domain.runs.started_attempt import attempt_to_show, latest_started_attempt
from everbell.domain.runs.states import FINAL


class LastOutput(NamedTuple):
    """The run and the attempt whose output to show."""

    run: Run
    attempt: int
    is_older: bool
    """Whether a later run was due, but hasn't done any work."""


def has_worked(run: Run) -> bool:
    """Return whether any attempt of a run has started."""
    return latest_started_attempt(run.attempt, has_start=run.started_us is not None) > 0


def last_output(last: Run | None, earlier: Iterable[Run], idle: Iterable[Run]) -> LastOutput | None:
    """Return whose output to show; None = no run has begun.

    ``last`` is the last run of the job's status. If it never started, one of the ``earlier`` runs
    takes its place. ``idle`` are runs that were due, but were skipped or still wait.
    """
    if last is None:
        return None
    run = last
    if not has_worked(last):
        started = (other for other in earlier if other.started_us is not None)
        run = max(started, key=lambda other: other.started_us or 0, default=last)

    # While a run is active, it is expected that others are skipped or wait behind it.
    has_idle_successor = run.state in FINAL and any(other.key > run.key for other in idle)
    attempt = attempt_to_show(run.attempt, has_start=run.started_us is not None)
    return LastOutput(run, attempt, is_older=run is not last or has_idle_successor)
