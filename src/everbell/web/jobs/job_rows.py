"""The rows of the list of jobs. A page of them takes the same few queries as one."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from markupsafe import Markup

from everbell.domain.health.long_run import usual_s
from everbell.domain.holds import Hold
from everbell.domain.job import Job
from everbell.domain.jobs.status import JobStatus
from everbell.domain.ledger.why import no_run_text
from everbell.domain.messages import Text
from everbell.domain.run import Run, RunKey
from everbell.usecases.jobs import job_status
from everbell.usecases.ledger import timeline
from everbell.usecases.ledger.run_state import causes_of_waits
from everbell.usecases.ledger.timeline import Slots, Stretch
from everbell.usecases.runs import expired
from everbell.web.shared import strips
from everbell.web.shared.rows import links, run_row, took_s
from everbell.web.shared.status_words import Last, Next, last_words, next_words
from everbell.web.shared.visit import Visit


class Row(NamedTuple):
    """A job with its status and its last slots."""

    job: Job
    summary: str
    strip: Markup
    last: Last
    newer: str
    """What happened to a run after the last one, which hasn't started; "" = there is none."""
    usual_s: float | None
    next: Next
    hold: Hold | None
    no_run: str
    """The text to show for a job without a known run."""


async def read(visit: Visit, jobs: Sequence[Job], holds: Sequence[Hold]) -> list[Row]:
    """Return the row of each job. ``holds`` are the active and the planned holds."""
    services = visit.services
    statuses = await job_status.read(services, visit.actor, jobs)
    slots = await timeline.by_slot_of_jobs(services, visit.actor, jobs, holds, strips.LINE_PLACES)
    newer = {job.id: _newer_run(slots[job.id].past, statuses[job.id]) for job in jobs}
    worded_runs = (*(status.last for status in statuses.values()), *newer.values())
    causes = await causes_of_waits(services, [run for run in worded_runs if run])
    # A job's runs may have expired from the history. Then say for how many days we know of no run,
    # instead of "never ran".
    without_run = [job for job in jobs if statuses[job.id].last is None]
    known_days = await expired.known_days(services, without_run)

    rows = []
    for job in jobs:
        status = statuses[job.id]
        past, coming = slots[job.id]
        row = Row(
            job=job,
            summary=strips.summary([*past, *coming]),
            strip=strips.line(visit.times, slots[job.id], links(visit, job)),
            last=last_words(job, status, causes.get(status.last.key, "") if status.last else ""),
            newer=_newer_text(newer[job.id], status, causes),
            usual_s=_usual_s(slots[job.id]),
            next=next_words(visit.times, job, status),
            hold=status.hold,
            no_run=no_run_text(known_days[job.id]) if job.id in known_days else "never ran",
        )
        rows.append(row)
    return rows


def _newer_run(past: Sequence[Stretch], status: JobStatus) -> Run | None:
    """Return the newest run of a strip, if it follows the last run and has not started."""
    newest = next((slot.run for slot in reversed(past) if slot.run), None)
    # The cause of a stall already says what became of that run.
    if newest is None or newest.started_us or status.state == "stalled":
        return None
    return newest if status.last is None or newest.key > status.last.key else None


def _newer_text(run: Run | None, status: JobStatus, causes: Mapping[RunKey, Text]) -> str:
    if run is None:
        return ""
    says = run_row(run, status.job, cause=causes.get(run.key, "")).says
    if status.last is None or run.count > 1:  # as in "3 planned runs missed"
        return says
    return f"Newer run {says[0].lower()}{says[1:]}"


def _usual_s(slots: Slots) -> float | None:
    took = [took_s(slot.run) for slot in slots.past if slot.run and slot.run.state == "succeeded"]
    return usual_s([seconds for seconds in took if seconds is not None])
