"""The forms that skip or move one planned run, and that undo this."""

from starlette.responses import Response

from everbell.domain.errors import NotFoundError
from everbell.shapes.times import typed_time
from everbell.usecases.runs import skipped_slots, skipping
from everbell.usecases.runs.skipped_slots import PlannedRun
from everbell.web.jobs.job_actions import REASON, reason
from everbell.web.shared import shown
from everbell.web.shared.sheets import Field, Sheet, ask
from everbell.web.shared.visit import MAX_TIME_US, Needs, Route, Visit

_SKIP_RUNS = Needs("skip runs", "write")


@Route("GET POST", "jobs/{id}/skip", _SKIP_RUNS)
async def skip_slot(visit: Visit) -> Response:
    """Skip or move the run of ``slot``. Without it, the form names the next run."""
    job = await visit.job()
    chosen_us = visit.number("slot", MAX_TIME_US)
    planned = await skipped_slots.find(visit.services, visit.actor, job, chosen_us)
    times = visit.times

    async def skip() -> Response:
        if visit.text("at"):
            await visit.use_run_time(job.definition.run_on)
        at_us = visit.instant("at")
        request = skipping.SkipRequest(planned.slot_us, reason(visit), at_us is not None, at_us)
        done = await skipping.skip(visit.services, visit.actor, job, request)
        message = f"Skipped {job.name} at {times.clock(planned.start_us)}"
        if done.run is not None:
            message += f"; it runs at {times.clock(done.run.key.slot_us)} instead"
        return visit.done(message, "jobs", job.id)

    text = "Other runs start as planned."
    moved_to = ""
    if planned.moved is not None:
        text = f"It was moved from {times.when(planned.slot_us)}. {text}"
        moved_to = typed_time(planned.start_us, times.zone)
    hint = "Optional: now, 18:00, or tomorrow 09:00. Leave it empty to skip the run."
    sheet = Sheet(
        title=f"Skip or move the run of {job.name} on {times.when(planned.start_us)}",
        text=text,
        button="Skip or move it",
        cancel=visit.url("jobs", job.id),
        fields=(
            Field("slot", "", "hidden", str(planned.slot_us)),
            Field("at", "Run instead at", value=moved_to, hint=hint),
            REASON,
        ),
        shows=_move_of(planned),
    )
    return await ask(visit, sheet, skip)


@Route("GET POST", "jobs/{id}/unskip", _SKIP_RUNS)
async def undo_skip(visit: Visit) -> Response:
    """Let the skipped or moved run of ``slot`` start as planned."""
    job = await visit.job()
    slot_us = visit.number("slot", MAX_TIME_US)
    skipped = await skipped_slots.skipped(visit.services, visit.actor, job)
    planned = next((run for run in skipped if run.slot_us == slot_us), None)
    if planned is None:
        raise NotFoundError("this run isn't skipped any more, or its time has passed")
    when = visit.times.when(planned.slot_us)

    async def undo() -> Response:
        await skipping.undo(visit.services, visit.actor, job, planned.slot_us)
        return visit.done(f"{job.name} runs on {when} as planned", "jobs", job.id)

    text = "It is no longer skipped."
    if planned.moved is not None:
        text = f"It no longer runs on {visit.times.when(planned.start_us)} instead."
    sheet = Sheet(
        title=f"Run {job.name} on {when} as planned?",
        text=text,
        button="Run it as planned",
        cancel=visit.url("jobs", job.id),
        shows=_move_of(planned),
    )
    return await ask(visit, sheet, undo)


def _move_of(planned: PlannedRun) -> shown.Facts:
    return () if planned.moved is None else (planned.moved.id,)
