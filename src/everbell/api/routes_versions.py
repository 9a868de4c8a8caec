"""The versions of a job: what each one changed, and bringing one back."""

from __future__ import annotations

from starlette.responses import Response

from everbell.api.call import LIMIT, PROJECT, Call, Endpoint, answer, if_match
from everbell.api.routes_apply import field_out
from everbell.api.routes_jobs import job_answer
from everbell.services import jobs, versions
from everbell.shapes.job import JobOut
from everbell.shapes.overview import RestoreIn, VersionOut
from everbell.shapes.times import iso


@Endpoint(
    "GET /jobs/{id}/versions",
    "jobs_versions",
    "read",
    query=(PROJECT, LIMIT),
    answer=list[VersionOut],
)
async def list_versions(call: Call) -> Response:
    """List the latest versions of a job, newest first."""
    job = await jobs.get(call.services, call.actor, call.key, call.typed("project"))
    shown = [
        VersionOut(
            version=it.stored.version,
            since=iso(it.stored.since_us),
            enabled=it.stored.enabled,
            fields=tuple(map(field_out, it.fields)),
        )
        for it in await versions.history(call.services, call.actor, job, call.limit())
    ]
    return answer(shown)


@Endpoint(
    "POST /jobs/{id}/restore",
    "jobs_restore",
    "write",
    query=(PROJECT,),
    body=RestoreIn,
    answer=JobOut,
    errors=(409,),
    headers=("if-match",),
)
async def restore_version(call: Call) -> Response:
    """Give a job the name, schedule and policies of an earlier version."""
    services, actor = call.services, call.actor
    job = await jobs.find(services, actor, call.key, call.typed("project"))
    version = (await call.body(RestoreIn)).version
    restored = await versions.restore(services, actor, job, version, if_match(call.request))
    return await job_answer(call, restored)
