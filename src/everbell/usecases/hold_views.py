"""The public forms of holds, for every interface."""

from collections.abc import Sequence

import msgspec

from everbell.domain.holds import Hold
from everbell.shapes.forms import show
from everbell.shapes.records import (
    HoldOut,
)
from everbell.shapes.times import iso
from everbell.usecases.context import Services
from everbell.usecases.ledger.held_jobs import target_jobs
from everbell.usecases.projects.projects import by_ids


def hold(it: Hold, target: str | None = None, project: str | None = None) -> HoldOut:
    """Show a hold; ``target`` is the name of its job or project, ``project`` of its project."""
    then = it.then if it.until_us is not None else None
    return show(HoldOut, it, target=target, project=project, then=then)


async def holds(services: Services, found: Sequence[Hold]) -> list[HoldOut]:
    """Show holds with the names of their jobs and projects."""
    jobs_by_id = await target_jobs(services.store, found)
    project_ids = {record.target_id for record in found if record.scope == "project"}
    owners = await by_ids(services, project_ids | {job.project_id for job in jobs_by_id.values()})
    project_names = {project.id: project.name for project in owners.values()}

    def named(record: Hold) -> HoldOut:
        if record.scope == "job" and (job := jobs_by_id.get(record.target_id)):
            return hold(record, job.name, project_names.get(job.project_id))
        name = project_names.get(record.target_id) if record.scope == "project" else None
        return hold(record, name, name)

    return [named(record) for record in found]


async def planned_holds(services: Services, plans: Sequence[Hold]) -> list[HoldOut]:
    """Show planned holds with their starts, and the names of their jobs and projects."""
    pairs = zip(plans, await holds(services, plans), strict=True)
    return [msgspec.structs.replace(shown, starts_at=iso(plan.created_us)) for plan, shown in pairs]
