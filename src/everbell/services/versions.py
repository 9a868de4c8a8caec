"""What each version of a job changed, and bringing an earlier one back.

Versions have no action, check or data (``domain.stored.outline``), so these stay as they are.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from everbell.domain.changes import FieldChange, field_changes
from everbell.domain.errors import NotFoundError
from everbell.domain.job import Job, JobVersion
from everbell.services import jobs
from everbell.services.context import Actor, Services
from everbell.shapes.job import Draft


class Version(NamedTuple):
    """A version, and how it differs from the one before. ``is_switched``: in ``enabled``."""

    stored: JobVersion
    fields: tuple[FieldChange, ...]
    is_switched: bool


async def history(services: Services, actor: Actor, job: Job, limit: int) -> list[Version]:
    """Return a job's latest versions, newest first. Raises ForbiddenError."""
    actor.require("read")
    found = await services.store.job_versions(job.id)
    pairs = list(zip(found, [*found[:1], *found], strict=False))[-limit:]
    return [
        Version(new, field_changes(old.definition, new.definition), old.enabled != new.enabled)
        for new, old in reversed(pairs)
    ]


async def restore(
    services: Services, actor: Actor, job: Job, version: int, expected: int | None = None
) -> Job:
    """Store the name, schedule and policies of an earlier version. Raises as ``jobs.change``."""
    actor.require("write")
    found = [it for it in await services.store.job_versions(job.id) if it.version == version]
    if not found:
        hint = f"its versions are 1 to {job.version}"
        raise NotFoundError(f"job {job.name!r:.80} has no version {version}", hint=hint)

    def edit(current: Job) -> Draft:
        kept = ("action", "check", "data", "owner", "start_by_url")
        now = {name: getattr(current.definition, name) for name in kept}
        return Draft(definition=replace(found[0].definition, **now), enabled=current.enabled)

    return await jobs.change(services, actor, job.id, edit, expected)
