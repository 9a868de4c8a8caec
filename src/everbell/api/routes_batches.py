"""One request for many jobs. Each job succeeds or fails alone."""

from msgspec.structs import replace
from starlette.responses import Response

from everbell.api.call import NAMED, PROJECT, Call, Endpoint, Param, answer
from everbell.api.routes_jobs import FILTERS, FINISHED_BEFORE, job_filter
from everbell.domain.errors import FieldProblem, ValidationError
from everbell.domain.holds import Hold
from everbell.domain.run import Run
from everbell.shapes.overview import BatchResultOut, ChangeManyIn, DeletedJobsOut, RunManyIn
from everbell.shapes.records import HoldOut
from everbell.usecases import hold_views
from everbell.usecases.jobs import batches, finished
from everbell.usecases.ledger import hold_warnings
from everbell.usecases.runs import run_views

_RESULTS = list[BatchResultOut]


@Endpoint("POST /batch/runs", "jobs_run_many", "run", body=RunManyIn, answer=_RESULTS)
async def run_many(call: Call) -> Response:
    """Run many jobs now."""
    body = await call.body(RunManyIn)
    outcomes = await batches.perform(
        call.services, call.actor, "run", body.jobs, reason=body.reason
    )
    return answer([_shown(outcome, {}) for outcome in outcomes], notes=call.warnings)


@Endpoint("POST /batch/changes", "jobs_change_many", "write", body=ChangeManyIn, answer=_RESULTS)
async def change_many(call: Call) -> Response:
    """Hold, enable or disable many jobs."""
    body = await call.body(ChangeManyIn)
    if body.until is not None:
        await call.use_run_time()
    end = call.hold_end(body.until, body.then)
    if end is not None and body.action != "hold":
        raise ValidationError.of(FieldProblem("/until", "is only for holds", hint="leave it out"))
    outcomes = await batches.perform(
        call.services,
        call.actor,
        body.action,
        body.jobs,
        reason=body.reason,
        end=end,
        pause_retries=body.pause_retries,
    )
    added = batches.new_holds(outcomes)
    call.warnings.extend(await hold_warnings.of_new_holds(call.services, call.actor, added))
    shown_holds = dict(zip(added, await hold_views.holds(call.services, added), strict=True))
    return answer([_shown(outcome, shown_holds) for outcome in outcomes], notes=call.warnings)


@Endpoint(
    "DELETE /finished-jobs",
    "jobs_delete_finished",
    "write",
    query=(
        PROJECT,
        Param("search", "A part of the name.", NAMED),
        *(param for param in FILTERS if param.name == "tag"),
        FINISHED_BEFORE,
        Param(
            "cursor",
            "`next` from the previous response.",
            {"type": "integer", "minimum": 0, "maximum": 1 << 53},
        ),
    ),
    answer=DeletedJobsOut,
)
async def delete_finished(call: Call) -> Response:
    """Delete up to 100 finished one-time jobs, with their runs.

    `GET /jobs?finished=true` lists them. Repeat the request while the response has `next`.
    """
    search = call.typed("search") or ""
    after = call.integer("cursor", 0, 0, 1 << 53)
    where = replace(await job_filter(call), search=search, after=after)
    return answer(await finished.delete(call.services, call.actor, where))


def _shown(outcome: batches.Result, shown_holds: dict[Hold, HoldOut]) -> BatchResultOut:
    job = outcome.job
    created = outcome.made
    error = outcome.error
    return BatchResultOut(
        key=str(outcome.key),
        job_id=None if job is None else job.id,
        run=run_views.run(created, job) if isinstance(created, Run) else None,
        hold=shown_holds[created] if isinstance(created, Hold) else None,
        code=None if error is None else error.code,
        error=None if error is None else error.message,
    )
