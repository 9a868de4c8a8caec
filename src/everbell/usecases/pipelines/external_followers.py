"""Finds the external jobs whose grace counts from a start by another job, not from a schedule."""

from collections.abc import Sequence

from msgspec.structs import replace

from everbell.core.lookup import all_jobs
from everbell.ports.store import JobFilter
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import Actor, Services


async def with_allowed_graces(
    services: Services, actor: Actor, drafts: Sequence[Draft]
) -> tuple[Draft, ...]:
    """Return the drafts, so that those which a ``then`` names need no schedule for their grace."""
    if not any(draft.names_grace and not draft.definition.active_schedule for draft in drafts):
        return tuple(drafts)
    where = JobFilter(project_ids=actor.project_ids, with_followers=True)
    leaders = [job.definition async for job in all_jobs(services.store, where)]
    leaders += [draft.definition for draft in drafts]
    followers = {link.job for leader in leaders for link in leader.then}
    return tuple(
        replace(draft, names_grace=False) if draft.definition.name in followers else draft
        for draft in drafts
    )
