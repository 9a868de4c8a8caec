"""One request for many jobs. Each job succeeds or fails alone."""

from __future__ import annotations

from typing import Any

from starlette.responses import Response

from everbell.api.call import Call, Endpoint, answer
from everbell.domain.errors import FieldProblem, ValidationError
from everbell.domain.records import Hold
from everbell.domain.run import Run
from everbell.shapes.overview import BatchResultOut, ChangeManyIn, RunManyIn
from everbell.usecases import views
from everbell.usecases.jobs import batches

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
    extra: dict[str, Any] = {"notes": call.warnings} if call.warnings else {}
    return answer([_shown(it) for it in done], **extra)


def _shown(it: batches.Result) -> BatchResultOut:
    return BatchResultOut(
        key=str(it.key),
        job_id=None if it.job is None else it.job.id,
        run=views.run(it.made, it.job) if isinstance(it.made, Run) else None,
        hold=views.hold(it.made, it.job.name) if it.job and isinstance(it.made, Hold) else None,
        code=None if it.error is None else it.error.code,
        error=None if it.error is None else it.error.message,
    )
