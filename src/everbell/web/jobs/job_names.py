"""Names several jobs in a question or a message."""

from collections.abc import Sequence

from everbell.domain.job import Job
from everbell.usecases.projects import projects
from everbell.web.shared.visit import Visit
from everbell.web.shared.words import count

IN_MESSAGE = 5
"""A message must fit into a cookie, so it only counts further jobs."""
_NAME_CHARS = 40


async def all_names(visit: Visit, jobs: Sequence[Job]) -> str:
    """Return the names as code. Jobs of several projects have their projects too."""
    project_ids = {job.project_id for job in jobs}
    owners = await projects.by_ids(visit.services, project_ids) if len(project_ids) > 1 else {}
    suffixes = {project_id: f" ({owner.name})" for project_id, owner in owners.items()}
    return ", ".join(f"`{job.name}`{suffixes.get(job.project_id, '')}" for job in jobs)


def some_names(names: Sequence[str]) -> str:
    """Return the first few names, shortened, and the number of the others."""
    shown = ", ".join(map(_shortened, names[:IN_MESSAGE]))
    more = len(names) - IN_MESSAGE
    return f"{shown} and {more} more" if more > 0 else shown


def _shortened(name: str) -> str:
    return name if len(name) <= _NAME_CHARS else f"{name[:_NAME_CHARS]}…"


def done_message(verb: str, jobs: Sequence[Job]) -> str:
    """Return a message such as "2 jobs disabled: backup, report."."""
    if len(jobs) == 1:
        return f"{jobs[0].name} {verb}."
    return f"{count(len(jobs), 'job')} {verb}: {some_names([job.name for job in jobs])}."
