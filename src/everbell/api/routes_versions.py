"""The versions of a job: what each one changed, and bringing one back."""

from starlette.responses import Response

from everbell.api.call import LIMIT, PROJECT, Call, Endpoint, Param, answer, if_match, no_content
from everbell.api.routes_jobs import job_answer
from everbell.shapes.changes import field_out
from everbell.shapes.job_forms import JobOut
from everbell.shapes.overview import RestoreIn, VersionOut
from everbell.shapes.records import PageOut
from everbell.shapes.times import iso
from everbell.usecases.history import earlier_actions, versions

_ACTIONS = Param("actions", "Add changes of the action, and authors.", {"type": "boolean"})
_CURSOR = Param(
    "cursor",
    "Only versions before this one, such as page.next.",
    {"type": "integer", "minimum": 1, "maximum": 1 << 53},
)


@Endpoint(
    "GET /jobs/{id}/versions",
    "jobs_versions",
    "read",
    query=(PROJECT, LIMIT, _CURSOR, _ACTIONS),
    answer=VersionOut,
    many=True,
)
async def list_versions(call: Call) -> Response:
    """List the latest versions of a job, newest first."""
    job = await call.read_job()
    actions = bool(call.flag("actions"))
    limit = call.limit()
    before = call.integer("cursor", 0, 1, 1 << 53)
    entries = await versions.entries(
        call.services, call.actor, job, limit + 1, actions=actions, before=before
    )
    shown = [
        VersionOut(
            version=entry.stored.version,
            since=iso(entry.stored.since_us),
            enabled=entry.stored.enabled,
            fields=tuple(map(field_out, entry.fields)),
            who=entry.who,
            reason=entry.reason,
            by_key=entry.by_key,
            has_action=entry.has_action,
        )
        for entry in entries[:limit]
    ]
    next_cursor = str(shown[-1].version) if len(entries) > limit else None
    return answer(shown, page=PageOut(limit=limit, next=next_cursor))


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
    """Give a job the name, schedule and policies of an earlier version, or its action too."""
    services = call.services
    actor = call.actor
    job = await call.find_job()
    body = await call.body(RestoreIn)
    expected = if_match(call.request)
    restored = await versions.restore(
        services, actor, job, body.version, expected, with_action=body.with_action
    )
    return await job_answer(call, restored)


@Endpoint("DELETE /jobs/{id}/earlier-actions", "jobs_erase_actions", "write", query=(PROJECT,))
async def erase_actions(call: Call) -> Response:
    """Erase the earlier actions, checks and data of a job."""
    job = await call.find_job()
    await earlier_actions.erase(call.services, call.actor, job)
    return no_content()
