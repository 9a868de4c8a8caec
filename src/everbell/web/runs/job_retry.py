"""The button beside a failed or missed run of a job that needs attention."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from starlette.responses import Response

from everbell.domain.health.health import Problem
from everbell.domain.job import Job
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.owed import SCHEDULED
from everbell.domain.runs.work import has_surely_failed
from everbell.usecases.health import job_health
from everbell.usecases.runs import failed_work, runs
from everbell.usecases.runs.work_requests import Cursor, WorkSelection
from everbell.web.jobs.job_actions import request_run
from everbell.web.runs.failed_work import some_pages
from everbell.web.visit import Needs, Route, Visit


@Route("POST", "jobs/{id}/retry", Needs("retry runs", "run"))
async def retry_job(visit: Visit) -> Response:
    """Do all that a job owes. If that is more than the run beside the button, ask first."""
    job = await visit.job()
    for problem in await job_health.problems_of(visit.services, visit.actor, job):
        if problem.run is not None and problem.code == visit.text("problem"):
            return await _repair(visit, problem, problem.run)
    # The page was old: another person may have pressed the same button.
    return visit.done("Nothing was started: the job no longer has this problem", "jobs", job.id)


async def _has_surely_failed(visit: Visit, job: Job, run: Run) -> bool:
    """Return whether the last try of a run's work has reported a failure."""
    works = await runs.works_of(visit.services, visit.actor, [run])
    return has_surely_failed(works[run.key].deciding, job.definition)


async def _repair(visit: Visit, problem: Problem, run: Run) -> Response:
    services = visit.services
    actor = visit.actor
    job_id = problem.job.id
    is_missed = problem.code == "missed"
    include = [SCHEDULED, "never_ran"] if is_missed else [SCHEDULED]
    if not is_missed and await _has_surely_failed(visit, problem.job, run):
        # This only applies to the run beside the button: any other leads to the question.
        include.append("at_most_once")
    key = RunKey(run.until_us, job_id) if run.until_us else run.key  # the latest slot of a range
    shown_work = WorkSelection(job=job_id, run_ids=[key.id])
    cursor = Cursor(services.clock.now_us())

    without_warnings = replace(services, warn=lambda _: None)
    dry_run = partial(failed_work.retry, without_warnings, actor, include=include, dry_run=True)
    owed = await some_pages(partial(dry_run, WorkSelection(job=job_id)), cursor)
    shown = await some_pages(partial(dry_run, shown_work), cursor)
    has_other_work = owed.next is not None or owed.amount > min(shown.amount, 1)
    # With the overlap policy `replace`, the question would offer none of several slots.
    leaves_out_other_work = shown.amount and owed.amount and owed.left_out
    if has_other_work or shown.left_out or leaves_out_other_work:
        risk = "never_ran" if is_missed else None
        return visit.go(visit.url("failed", "retry", job=job_id, include=risk))

    if shown.retrying and not shown.amount:
        return visit.done("The run is already being retried", "jobs", job_id)
    if shown.amount:
        retry = partial(failed_work.retry, services, actor, shown_work, include=include)
        await some_pages(retry, cursor)
        if owed.left_out:
            visit.warnings.append("other scheduled runs are not done; they are under Failed work")
        if is_missed:
            return visit.done("Queued the missed run", "jobs", job_id)
        work = (await runs.works_of(services, actor, [run]))[run.key]
        return visit.done("Retrying the run", "runs", work.deciding.id)

    # The job owes nothing, for example because a manual run has failed.
    if is_missed:
        return await request_run(visit, is_later=False)
    new_run = await runs.retry(services, actor, run.id)
    return visit.done("Retrying the run", "runs", new_run.id)
