"""Deleting a job, and undoing that."""

from starlette.responses import Response

from everbell.api.call import PROJECT, Call, Endpoint, Param, if_match, no_content
from everbell.api.paging import PAGED, Paging
from everbell.api.routes_jobs import job_answer
from everbell.domain.errors import NotFoundError
from everbell.domain.jobs.deleted import KEPT_DAYS, KEPT_US, KeptJob
from everbell.shapes.job_forms import JobOut
from everbell.shapes.overview import KeptJobOut
from everbell.shapes.times import iso
from everbell.usecases.jobs import jobs, undelete
from everbell.usecases.projects.projects import by_ids

_KEEP = Param(
    "keep",
    f"`true` keeps the definition for {KEPT_DAYS} days, so that the job can be undeleted."
    " `false` also erases the kept definition of a job that is already deleted.",
    {"type": "boolean"},
)


@Endpoint(
    "DELETE /jobs/{id}", "jobs_delete", "write", query=(PROJECT, _KEEP), headers=("if-match",)
)
async def delete_job(call: Call) -> Response:
    """Delete a job and its runs.

    The header `x-everbell-note` names the jobs and alerts that still refer to it.
    """
    keep = call.flag("keep")
    project = call.typed("project")
    try:
        job = await jobs.find(call.services, call.actor, call.key, project)
    except NotFoundError:
        if keep is not False:
            raise
        await undelete.erase(call.services, call.actor, call.key, project)
        return no_content()
    await jobs.delete(call.services, call.actor, job.id, if_match(call.request), keep=bool(keep))
    return no_content(call.warnings)


@Endpoint(
    "POST /jobs/{id}/undelete",
    "jobs_undelete",
    "write",
    query=(PROJECT,),
    answer=JobOut,
    errors=(409, 413, 422),
)
async def undelete_job(call: Call) -> Response:
    """Bring back a deleted job as a new, disabled job.

    Use its name or its former id. A retired job keeps its id and its runs.
    """
    job = await undelete.undelete(call.services, call.actor, call.key, call.typed("project"))
    return await job_answer(call, job)


@Endpoint(
    "GET /deleted-jobs",
    "jobs_list_deleted",
    "read",
    query=(PROJECT, *PAGED),
    answer=KeptJobOut,
    many=True,
)
async def list_deleted_jobs(call: Call) -> Response:
    """List the retired jobs, and the deleted jobs whose definitions are kept, newest first."""
    paging = Paging(call, int, int)
    kept_jobs = await undelete.list_all(call.services, call.actor, call.typed("project"))
    projects = await by_ids(call.services, {kept.project_id for kept in kept_jobs})

    def show(kept: KeptJob) -> KeptJobOut:
        return KeptJobOut(
            id=kept.job_id,
            name=kept.name,
            project_id=kept.project_id,
            project=projects[kept.project_id].name if kept.project_id in projects else "",
            deleted_at=iso(kept.deleted_us),
            expires_at=iso(kept.deleted_us + KEPT_US),
            retired=kept.is_retired,
        )

    return await paging.answer_part(kept_jobs, lambda kept: (-kept.deleted_us, -kept.job_id), show)
