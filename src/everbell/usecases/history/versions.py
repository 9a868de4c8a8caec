"""What each version of a job changed, and bringing an earlier one back."""

from __future__ import annotations

from typing import NamedTuple

from everbell.domain.job import Job, JobVersion
from everbell.domain.jobs.changes import FieldChange
from everbell.shapes.job import Draft
from everbell.usecases.context import Actor, Services
from everbell.usecases.history import version_entries
from everbell.usecases.jobs import jobs


class Version(NamedTuple):
    """A version, and how it differs from the one before. ``is_switched``: in ``enabled``."""

    stored: JobVersion
    fields: tuple[FieldChange, ...]
    is_switched: bool


async def history(services: Services, actor: Actor, job: Job, limit: int) -> list[Version]:
    """Return a job's latest versions without actions, newest first. Raises ForbiddenError."""
    found = await version_entries.entries(services, actor, job, limit, actions=False)
    return [Version(it.stored, it.fields, it.is_switched) for it in found]


async def restore(
    services: Services,
    actor: Actor,
    job: Job,
    version: int,
    expected: int | None = None,
    *,
    with_action: bool = False,
) -> Job:
    """Store the name, schedule and policies of an earlier version. Raises as ``jobs.change``.

    ``with_action``: its action, check and data too; ConflictError if they aren't kept.
    """
    actor.require("write")
    earlier = await version_entries.restorable(
        services, actor, job, version, with_action=with_action
    )

    def edit(current: Job) -> Draft:
        definition = version_entries.restored(current.definition, earlier, with_action=with_action)
        return Draft(definition=definition, enabled=current.enabled)

    return await jobs.change(services, actor, job.id, edit, expected)
