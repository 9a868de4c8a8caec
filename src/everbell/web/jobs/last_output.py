"""The section "Last output" of a job's page: the end of the output that its status names."""

from typing import NamedTuple

from msgspec.structs import replace

from everbell.domain.job import Job
from everbell.domain.jobs.status import JobStatus, start_us
from everbell.domain.run import Run
from everbell.usecases.runs import output_lines
from everbell.web.shared.rows import outcome_words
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


async def read(visit: Visit, job: Job, status: JobStatus) -> LastOutput | None:
    """Return the output that a job's status names; None = no run is known."""
    chosen = status.output
    if chosen is None:
        return None
    run = chosen.run
    if run is not status.last:
        status = status._replace(last=run, last_us=start_us(run))
    last = last_words(job, status)
    assert last.row is not None
    outcome = outcome_words(run, last.row.mark, job)
    text = await _end_of_output(visit, run, chosen.attempt)
    return LastOutput(run, last.at_us, outcome, text)


async def _end_of_output(visit: Visit, run: Run, attempt: int) -> str:
    if run.has_expired:
        return ""
    of_attempt = replace(run, attempt=attempt)
    return await output_lines.end_of_output(visit.services, visit.actor, of_attempt, OUTPUT_LINES)
