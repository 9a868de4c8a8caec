"""The forms that run a job or its pipeline for past times, and that cancel those runs."""

from typing import cast

from msgspec.structs import replace
from starlette.responses import Response

from everbell.domain.fields import BackfillPart
from everbell.domain.job import Job
from everbell.domain.times import parse_past_end
from everbell.usecases.work import backfill_passes, backfill_pipeline
from everbell.usecases.work.backfill import BackfillRequest, Filled
from everbell.web.jobs.job_actions import REASON, RUN_JOBS, reason
from everbell.web.shared import shown
from everbell.web.shared.render import page
from everbell.web.shared.sheets import Field, Offer, Sheet, ask
from everbell.web.shared.visit import Route, Visit, invalid
from everbell.web.shared.words import count

_PARTS: dict[BackfillPart, str] = {
    "upstream": "The jobs that it needs",
    "downstream": "The jobs that need it",
    "succeeded": "Runs that have succeeded",
}


@Route("GET POST", "jobs/{id}/backfill", RUN_JOBS)
async def start_backfill(visit: Visit) -> Response:
    """Show which runs a backfill would start, and start them once the person has seen those."""
    job = await visit.job()
    sheet = Sheet(
        title=f"Catch up on past runs of {job.name}",
        text="Each planned run in this time that hasn't succeeded starts, oldest first.",
        button="Show the runs",
        cancel=visit.url("jobs", job.id),
        fields=(
            Field("from", "From", "datetime-local"),
            Field("to", "To", "datetime-local", visit.times.field(visit.times.now_us)),
            Field("include", "Also run", "checks", options=cast("dict[str, str]", _PARTS)),
            REASON,
            Field(shown.FIELD, "", "hidden"),
        ),
        offers=await _offer_to_cancel(visit, job),
    )

    async def start() -> Response:
        request = _request(visit)
        preview = replace(request, dry_run=True)
        plan = await backfill_pipeline.run(visit.services, visit.actor, job, preview)
        notes = list(visit.warnings)
        visit.warnings.clear()
        run_count = sum(len(result.slots) for result in plan)
        slots = [(result.job.id, slot.slot_us) for result in plan for slot in result.slots]
        if not shown.has_seen(visit, slots) or not run_count:
            visit.is_preview = True
            button = f"Start {count(run_count, 'run')}" if run_count else sheet.button
            details = [*(_plan_line(visit, result) for result in plan), *notes]
            return await page(
                visit, "sheet.html", sheet=sheet._replace(button=button, details=details)
            )

        results = await backfill_pipeline.run(visit.services, visit.actor, job, request)
        queued = count(sum(len(result.slots) for result in results), "run")
        more_count = sum(result.more for result in results)
        more = f"; repeat it for {more_count:,} more" if more_count else ""
        return visit.done(f"Queued {queued}{more}", "jobs", job.id)

    return await ask(visit, sheet, start)


def _request(visit: Visit) -> BackfillRequest:
    from_us = visit.instant("from", past=True)
    if from_us is None or visit.instant("to", past=True) is None:
        raise invalid("from" if from_us is None else "to", "is missing")
    to_us = parse_past_end(visit.text("to"), visit.times.now_us, visit.times.zone)
    include = [part for part in _PARTS if part in visit.form.getlist("include")]
    return BackfillRequest(from_us=from_us, to_us=to_us, reason=reason(visit), include=include)


def _plan_line(visit: Visit, result: Filled) -> str:
    name = f"`{result.job.name}`"
    if not result.slots:
        return f"{name}: nothing to start ({result.done:,} done, {result.waiting:,} under way)"
    ends_us = dict.fromkeys((result.slots[0].slot_us, result.slots[-1].slot_us))
    times = " to ".join(visit.times.when(slot_us) for slot_us in ends_us)
    line = f"{name}: {count(len(result.slots), 'run')}, {times}"
    if repeated := sum(slot.before == "succeeded" for slot in result.slots):
        line += f"; repeats {count(repeated, 'success', 'successes')}"
    if skipped := sum(slot.is_skipped_by_hand for slot in result.slots):
        line += f"; includes {count(skipped, 'run')} that a person has skipped"
    if result.more:
        line += f"; that is the maximum, so repeat it for {result.more:,} more"
    return line


async def _offer_to_cancel(visit: Visit, job: Job) -> list[Offer]:
    unfinished = await backfill_passes.cancel(visit.services, visit.actor, job, dry_run=True)
    if not unfinished.jobs:
        return []
    url = visit.url("jobs", job.id, "cancel-backfill")
    return [Offer("A backfill of this job is under way.", "Cancel it…", url)]


@Route("GET POST", "jobs/{id}/cancel-backfill", RUN_JOBS)
async def cancel_backfill(visit: Visit) -> Response:
    """Cancel the unfinished backfills that include a job."""
    job = await visit.job()
    plan = await backfill_passes.cancel(visit.services, visit.actor, job, dry_run=True)

    async def cancel() -> Response:
        cancelled = await backfill_passes.cancel(visit.services, visit.actor, job)
        runs = count(sum(len(step.runs) for step in cancelled.jobs), "run")
        more = f"; repeat it for {cancelled.more:,} more" if cancelled.more else ""
        return visit.done(f"Cancelled {runs}{more}", "jobs", job.id)

    sheet = Sheet(
        title=f"Cancel the backfill of {job.name}",
        text="Its unfinished runs are cancelled. A time that hasn't started keeps its old result.",
        button="Cancel the runs",
        cancel=visit.url("jobs", job.id),
        details=[f"`{step.job.name}`: {count(len(step.runs), 'run')}" for step in plan.jobs],
    )
    return await ask(visit, sheet, cancel)
