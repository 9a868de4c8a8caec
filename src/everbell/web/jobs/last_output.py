"""The section "Last output" of a job's page: which run it shows, and the end of that output."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from everbell.domain.job import Job
from everbell.domain.jobs.status import JobStatus, start_us
from everbell.domain.run import Run
from everbell.domain.runs.run_rules import is_between_attempts
from everbell.usecases.ledger.timeline import Stretch
from everbell.usecases.runs import output_lines
from everbell.web.shared.rows import is_cancelled_before_start, outcome_words
from everbell.web.shared.status_words import last_words
from everbell.web.shared.visit import Visit

OUTPUT_LINES = 8
"""How many lines are shown from the end of the output."""


class LastOutput(NamedTuple):
    """The end of a run's output, and the words that introduce it."""

    run: Run
    at_us: int | None
    outcome: str
    text: str
    """Empty if the run printed nothing, or its details have expired."""


async def read(
    visit: Visit, job: Job, status: JobStatus, past: Sequence[Stretch]
) -> LastOutput | None:
    """Return the last output of a job with the ``past`` slots; None = no run is known."""
    last = last_words(job, _with_run_that_started(status, past))
    if last.row is None:
        return None
    run = last.row.run
    outcome = outcome_words(run, last.row.mark, job)
    return LastOutput(run, last.at_us, outcome, await _end_of_output(visit, run))


def _with_run_that_started(status: JobStatus, past: Sequence[Stretch]) -> JobStatus:
    """Replace a last run that was cancelled before its start, because it can't have any output."""
    last = status.last
    if last is None or last.attempt > 1 or not is_cancelled_before_start(last):
        return status
    started = [slot.run for slot in past if slot.run and slot.run.started_us]
    run = max(started, key=start_us, default=last)
    return status._replace(last=run, last_us=start_us(run))


async def _end_of_output(visit: Visit, run: Run) -> str:
    """Return the end of the output of a run's latest attempt that has started."""
    if run.has_expired:
        return ""
    if is_between_attempts(run) or (run.attempt > 1 and is_cancelled_before_start(run)):
        run = replace(run, attempt=run.attempt - 1)
    return await output_lines.end_of_output(visit.services, visit.actor, run, OUTPUT_LINES)
