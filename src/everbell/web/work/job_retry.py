"""The button beside a failed or missed run of a job that needs attention.

The user sees one run, say Tuesday's failed export, and expects one click to repeat it. But the job
may have more undone work, such as Monday's export. If this run is all there is, we retry it at
once. Otherwise we redirect to the confirmation of a bulk retry, which shows what would run.
"""

from dataclasses import replace
from functools import partial

from starlette.responses import Response

from everbell.domain.health.facts import Problem
from everbell.domain.run import Run, RunKey
from everbell.domain.work.results import has_surely_failed
from everbell.domain.work.slots import SCHEDULED
from everbell.usecases.context import missing
from everbell.usecases.health import job_health
from everbell.usecases.runs import runs
from everbell.usecases.work import undone_work
from everbell.usecases.work.selection import Cursor, Handled, WorkSelection
from everbell.web.jobs.job_actions import request_run
from everbell.web.shared.visit import Needs, Route, Visit
from everbell.web.work.undone_work import some_pages


@Route("POST", "jobs/{id}/retry", Needs("retry runs", "run"))
async def retry_job(visit: Visit) -> Response:
    """Retry the run beside the button, or ask first if the job has more undone work."""
    job = await visit.job()
    # The button sends the code of the job's problem, such as "failed" or "missed", and its run.
    # The job may have failed again since, but the person has chosen that run.
    for problem in await job_health.problems_of(visit.services, visit.actor, job):
        if problem.run is not None and problem.code == visit.text("problem"):
            return await _retry_or_ask(visit, problem, await _shown_run(visit, problem.run))
    # The page was old: another person may have pressed the same button.
    return visit.done("Nothing was started: the job no longer has this problem", "jobs", job.id)


async def _shown_run(visit: Visit, latest: Run) -> Run:
    """Return the run beside the button, given the problem's latest. Raises UserError."""
    if visit.text("run") == latest.id:
        return latest
    run = await runs.get(visit.services, visit.actor, visit.text("run"))
    if run.key.job_id != latest.key.job_id:
        raise missing("run", run.id)
    return run


async def _retry_or_ask(visit: Visit, problem: Problem, run: Run) -> Response:
    """Retry the problem's run, or redirect to the confirmation if one click isn't enough."""
    services = visit.services
    actor = visit.actor
    job_id = problem.job.id
    include = await _include_values(visit, problem, run)

    # One row can stand for several missed slots. The button then means the latest.
    key = RunKey(run.until_us, job_id) if run.until_us else run.key
    shown_work = WorkSelection(job=job_id, run_ids=[key.id])
    cursor = Cursor(services.clock.now_us())

    # Make two dry runs: `whole` for the whole job, and `shown` for the run beside the button.
    without_warnings = replace(services, warn=lambda _: None)
    dry_run = partial(undone_work.retry, without_warnings, actor, include=include, dry_run=True)
    whole = await some_pages(partial(dry_run, WorkSelection(job=job_id)), cursor)
    shown = await some_pages(partial(dry_run, shown_work), cursor)
    # Beside "Failed 10 times", the person may mean all ten. For missed slots, the job's misfire
    # policy has already said that the latest is enough.
    has_earlier_failures = problem.code != "missed" and bool(whole.earlier)
    if has_earlier_failures or _needs_confirmation(whole, shown):
        risk = "never_ran" if problem.code == "missed" else None
        return visit.go(visit.url("failed", "retry", job=job_id, include=risk))

    if shown.amount:
        retry = partial(undone_work.retry, services, actor, shown_work, include=include)
        await some_pages(retry, cursor)
        if whole.left_out:
            visit.warnings.append("other scheduled runs are not done; they are under Failed work")
        return await _report_retry(visit, problem, run)
    if shown.retrying:
        return visit.done("The run is already being retried", "jobs", job_id)
    # A bulk retry finds nothing, as for a failed manual run without input.
    return await _start_directly(visit, problem, run)


async def _include_values(visit: Visit, problem: Problem, run: Run) -> list[str]:
    """Return the ``--include`` values with which a bulk retry repeats the problem's run."""
    # It normally leaves out slots that never ran, but that is just what the user has clicked on.
    if problem.code == "missed":
        return [SCHEDULED, "never_ran"]

    # Even a job that runs at most once may repeat a run that has reported a failure. After a
    # timeout or a lost node, in contrast, the work may have been done. We only accept the risk for
    # this run: any other work leads to the confirmation, which doesn't inherit it.
    last_try = await _deciding_run(visit, run)
    if has_surely_failed(last_try, problem.job.definition):
        return [SCHEDULED, "at_most_once"]
    return [SCHEDULED]


def _needs_confirmation(whole: Handled, shown: Handled) -> bool:
    """Return whether to ask first, given the dry runs for the whole job and for the shown run.

    ``amount`` is how many runs a retry would queue, and ``left_out`` counts those that it wouldn't.
    """
    if whole.next is not None:
        return True  # the search is incomplete, so there may be more work
    if shown.left_out:
        return True  # the confirmation says why
    if not whole.amount:
        # The confirmation would offer nothing. With the overlap policy `replace`, for example,
        # several slots are all left out, although the shown one alone can be retried.
        return False
    is_only_work = shown.amount > 0 and whole.amount == 1 and not whole.left_out
    return not is_only_work


async def _report_retry(visit: Visit, problem: Problem, run: Run) -> Response:
    """Redirect to the retry that was just queued for a run, or for a missed slot to its job."""
    if problem.code == "missed":
        return visit.done("Queued the missed run", "jobs", problem.job.id)
    new_run = await _deciding_run(visit, run)
    return visit.done("Retrying the run", "runs", new_run.id)


async def _start_directly(visit: Visit, problem: Problem, run: Run) -> Response:
    """Do what ``job run`` does for a missed slot, and what ``run retry`` does for any other run."""
    if problem.code == "missed":
        return await request_run(visit, is_later=False)
    new_run = await runs.retry(visit.services, visit.actor, run.id)
    if problem.failures > 1:
        visit.warnings.append(
            f"only this one of {problem.failures:,} failed runs is retried; runs without"
            " parameters aren't under Failed work, so retry each of the others on its own page"
        )
    return visit.done("Retrying the run", "runs", new_run.id)


async def _deciding_run(visit: Visit, run: Run) -> Run:
    """Of a run and its retries, return a successful one, else an unfinished one, else the last."""
    works = await runs.works_of(visit.services, visit.actor, [run])
    return works[run.key].deciding
