"""The audit log."""

from starlette.responses import Response

from everbell.domain.audit import AuditFilter
from everbell.domain.errors import UserError
from everbell.usecases import audit
from everbell.usecases.jobs import jobs
from everbell.web.shared.changes import described
from everbell.web.shared.error_text import sentences
from everbell.web.shared.lists import SHOWN, show_list
from everbell.web.shared.visit import Route, Visit

KINDS = (
    "job",
    "run",
    "hold",
    "secret",
    "limit",
    "project",
    "host",
    "person",
    "credential",
    "session",
    "link",
    "node",
    "agent",
)
NAMESAKES = 10
"""How many deleted jobs of one name are searched."""
_PLURALS = {
    "host": "Private hosts",
    "person": "People",
    "credential": "API keys",
    "link": "Sign-in links",
}


@Route("GET", "audit")
async def list_changes(visit: Visit) -> Response:
    """List changes, newest first. The ``target`` is an id or a name, even of something deleted."""
    services = visit.services
    actor = visit.actor
    before = visit.number("cursor")
    who, kind, target = (visit.text(name)[:200] or None for name in ("who", "kind", "target"))
    filters = [AuditFilter(who=who, kind=kind, target=target)]
    # Entries name a job by its id. So look up the ids of the deleted jobs with this name, and of
    # the current one.
    if target and kind in {"job", None} and not target.isdigit():
        ids = (await audit.deleted_jobs(services, actor, target))[-NAMESAKES:]
        try:
            ids.append((await jobs.get(services, actor, target)).id)
        except UserError as error:
            # The name is only wrong if it must be a job's, and no deleted job had it either.
            if kind and not ids:
                visit.errors["target"] = sentences(error.statement)
        filters += [AuditFilter(who=who, kind="job", target=str(job_id)) for job_id in ids]
    matching = set()
    for where in filters:
        found = await audit.search(services, actor, SHOWN + 1, before, where, completes_names=True)
        matching.update(found)
    entries = sorted(matching, key=lambda entry: -entry.id)
    return await show_list(
        visit,
        "audit.html",
        0,  # the total isn't counted; this list pages with `cursor` and `has_more`
        (entry.project_id for entry in entries),
        changes=await described(visit, entries[:SHOWN]),
        has_more=len(entries) > SHOWN,
        kinds={"": "Everything"}
        | {name: _PLURALS.get(name, f"{name.capitalize()}s") for name in KINDS},
    )
