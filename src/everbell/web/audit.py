"""The audit log."""

from __future__ import annotations

from starlette.responses import Response

from everbell.domain.audit import AuditFilter
from everbell.domain.errors import UserError
from everbell.usecases import audit
from everbell.usecases.jobs import jobs
from everbell.web.changes import described
from everbell.web.lists import SHOWN, show_list
from everbell.web.visit import Route, Visit

KINDS = (
    "job",
    "run",
    "hold",
    "secret",
    "limit",
    "project",
    "credential",
    "session",
    "link",
    "node",
)


@Route("GET", "audit")
async def list_changes(visit: Visit) -> Response:
    """List changes, newest first. The ``target`` of jobs may be a name."""
    who, kind, target = (visit.text(name)[:200] or None for name in ("who", "kind", "target"))
    if target and kind == "job" and not target.isdigit():
        try:
            target = str((await jobs.get(visit.services, visit.actor, target)).id)
        except UserError as error:
            visit.errors["target"] = error.message.capitalize()
    where, before = AuditFilter(who=who, kind=kind, target=target), visit.number("cursor")
    found = await audit.list_all(visit.services, visit.actor, SHOWN + 1, before, where)
    return await show_list(
        visit,
        "audit.html",
        0,
        (it.project_id for it in found),
        changes=await described(visit, found[:SHOWN]),
        has_more=len(found) > SHOWN,
        kinds={"": "Everything"} | {it: f"{it.capitalize()}s" for it in KINDS},
    )
