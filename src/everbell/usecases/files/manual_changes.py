"""Finds the jobs of a file that are disabled or overridden, although the file doesn't say so.

Applying a file keeps these changes. Without a word about them, a plan would call a job unchanged
that doesn't run as the file says.
"""

from collections.abc import Iterator, Sequence
from typing import Literal, NamedTuple

from everbell.domain.job import Job, JobVersion
from everbell.domain.jobs.tags import tag_facts
from everbell.usecases.context import Actor, Services
from everbell.usecases.files.request import FileJob
from everbell.usecases.files.stored_jobs import StoredJobs
from everbell.usecases.history.versions import authors_of

TRACED_MAX = 100
"""For how many changes of a request we look up who made them, and when."""
What = Literal["disabled", "overridden"]


class ManualChange(NamedTuple):
    """A change that a file leaves in place. ``who`` is "" and ``since_us`` None if not known."""

    what: What
    project: str
    name: str
    job: Job
    who: str = ""
    since_us: int | None = None


def keeps_manual_changes(job: Job, owner: str) -> bool:
    """Return whether a job stays disabled or overridden when this owner's file is applied."""
    if not job.is_retired:
        return True
    # For another file, it is a new job. And if its crontab line was gone, no person disabled it.
    return job.definition.owner == owner and not tag_facts(job.definition.tags).is_line_removed


async def manual_changes(
    services: Services, actor: Actor, owner: str, file_jobs: Sequence[FileJob], stored: StoredJobs
) -> tuple[ManualChange, ...]:
    """Return the changes in the order of the file. Raises StoreError."""
    changes = list(_changes(owner, file_jobs, stored))
    if actor.has("read"):
        traced = [await _traced(services, actor, change) for change in changes[:TRACED_MAX]]
        changes[:TRACED_MAX] = traced
    return tuple(changes)


def _changes(
    owner: str, file_jobs: Sequence[FileJob], stored: StoredJobs
) -> Iterator[ManualChange]:
    for file_job in file_jobs:
        project = file_job.project
        name = file_job.draft.definition.name
        earlier_key = (project.id, file_job.draft.renamed_from)
        job = stored.named.get(file_job.key) or stored.named.get(earlier_key)
        if job is None or not keeps_manual_changes(job, owner):
            continue
        returns_enabled = job.is_retired and job.was_enabled
        if not (job.enabled or returns_enabled) and "enabled" not in file_job.set_fields:
            yield ManualChange("disabled", project.name, name, job)
        if job.definition.override is not None and "override" not in file_job.set_fields:
            yield ManualChange("overridden", project.name, name, job)


async def _traced(services: Services, actor: Actor, change: ManualChange) -> ManualChange:
    """Add the time and the author of the version since which the job has been like this."""
    versions = await services.store.job_versions(change.job.id)
    first = None
    for version in reversed(versions):
        if not _has(version, change):
            break
        first = version
    if first is None:  # it was taken back a moment ago
        return change
    author = (await authors_of(services, actor, change.job, versions)).get(first.version)
    return change._replace(who=author.who if author else "", since_us=first.since_us)


def _has(version: JobVersion, change: ManualChange) -> bool:
    if change.what == "disabled":
        return not version.enabled
    return version.definition.override == change.job.definition.override
