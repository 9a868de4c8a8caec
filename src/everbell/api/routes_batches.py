"""One request for many jobs. Each job succeeds or fails alone."""

from __future__ import annotations

from msgspec.structs import replace
from starlette.responses import Response

from everbell.api.call import NAMED, PROJECT, Call, Endpoint, Param, answer
from everbell.api.routes_jobs import FILTERS, FINISHED_BEFORE, job_filter
from everbell.domain.errors import FieldProblem, ValidationError
from everbell.domain.records import Hold
from everbell.domain.run import Run
from everbell.shapes.overview import BatchResultOut, ChangeManyIn, DeletedJobsOut, RunManyIn
from everbell.usecases import views
from everbell.usecases.jobs import batches, finished

_RESULTS = list[BatchResultOut]


@Endpoint("POST /batch/runs", "jobs_run_many", "run", body=RunManyIn, answer=_RESULTS)
async def run_many(call: Call) -> Response:
    """Run many jobs now."""
    given = await call.body(RunManyIn)
    done = await batches.perform(call.services, call.actor, "run", given.jobs, reason=given.reason)
    return answer([_shown(it) for it in done])


@Endpoint("POST /batch/changes", "jobs_change_many", "write", body=ChangeManyIn, answer=_RESULTS)
async def change_many(call: Call) -> Response:
    """Hold, enable or disable many jobs."""
    given = await call.body(ChangeManyIn)
    end = call.hold_end(given.until, given.then)
    if end is not None and given.action != "hold":
        raise ValidationError.of(FieldProblem("/until", "is only for holds", hint="leave it out"))
    done = await batches.perform(
        call.services,
        call.actor,
        given.action,
        given.jobs,
        reason=given.reason,
        end=end,
        pause_retries=given.pause_retries,
    )
    return answer([_shown(it) for it in done], **call.notes)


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


def _shown(it: batches.Result) -> BatchResultOut:
    return BatchResultOut(
        key=str(it.key),
        job_id=None if it.job is None else it.job.id,
        run=views.run(it.made, it.job) if isinstance(it.made, Run) else None,
        hold=views.hold(it.made, it.job.name) if it.job and isinstance(it.made, Hold) else None,
        code=None if it.error is None else it.error.code,
        error=None if it.error is None else it.error.message,
    )
