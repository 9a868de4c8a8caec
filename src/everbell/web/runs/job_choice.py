"""How lists of runs choose jobs: ``name`` is typed and matches only names, ``job`` is in links."""

from msgspec.structs import replace

from everbell.domain.errors import UserError
from everbell.domain.job import Job
from everbell.ports.store import JobFilter, Page
from everbell.usecases.jobs import jobs
from everbell.usecases.projects import projects
from everbell.web.shared.visit import Visit, invalid

MATCHES = 100
"""How many jobs a part of a name may select."""
SEARCHED_LENGTH = 200


async def named_jobs(visit: Visit, field: str, project: str | None = None) -> list[Job]:
    """Return the jobs with the name in a field, or else those whose name contains that text.

    A whole name wins, because `sync-1` could otherwise never be seen without `sync-10`.
    Raises ValidationError if no job or too many match, NotFoundError for an unknown project.
    """
    services = visit.services
    actor = visit.actor
    text = visit.text(field)[:SEARCHED_LENGTH]
    visible = JobFilter(project_ids=await projects.visible_project_ids(services, actor, project))
    page = Page(limit=MATCHES)
    matching, total = await jobs.list_all(services, actor, replace(visible, name=text), page)
    if not matching:
        containing = replace(visible, search=text, without_alerts=True)
        matching, total = await jobs.list_all(services, actor, containing, page)
    if not matching:
        raise invalid(field, "no job has that in its name")
    if total > MATCHES:
        raise invalid(field, f"{total:,} jobs have that in their name", "type more of it")
    return matching


async def chosen_jobs(visit: Visit) -> list[Job]:
    """Return the jobs that ``job`` or ``name`` chooses; none = all jobs. Raises UserError."""
    if key := visit.text("job"):
        return [await jobs.get(visit.services, visit.actor, key)]
    return await named_jobs(visit, "name") if visit.text("name") else []


async def linked_job_name(visit: Visit, project: str | None = None) -> str:
    """Return the name of the job that a link has chosen with ``job``; "" = it has chosen none."""
    key = visit.text("job")
    if not key:
        return ""
    try:
        return (await jobs.get(visit.services, visit.actor, key, project)).name
    except UserError:  # the list reports that
        return key[:SEARCHED_LENGTH]
