"""Deletes the one-time jobs that have nothing left to do."""

from msgspec.structs import replace

from everbell.domain.errors import ForbiddenError, NotFoundError
from everbell.domain.runs.states import ACTIVE
from everbell.ports.store import PAGE_BYTES, JobFilter, Page, RunFilter
from everbell.shapes.overview import DeletedJobsOut
from everbell.usecases.context import Actor, Services, VersionMismatch
from everbell.usecases.jobs import histories, jobs, referrers

PAGE = Page(limit=100, max_bytes=PAGE_BYTES, most_counted=101)


async def delete(services: Services, actor: Actor, where: JobFilter) -> DeletedJobsOut:
    """Delete a page of the finished jobs after ``where.after``. Raises ForbiddenError.

    A job stays if the actor may not delete it, if it has an owner, or if another job starts or
    needs it.
    """
    actor.require("write")
    store = services.store
    ids = actor.project_ids or where.project_ids
    where = replace(where, project_ids=ids, finished=True, order="id")
    part, total = await store.list_jobs(where, PAGE)
    linked = await referrers.linked_from(store, part)
    deleted = 0
    notes = []
    async with histories.deleted_afterwards(services.store) as cleanups:
        for job in part:
            why = ""
            try:
                # It may have got a new run while the others were deleted.
                requested = RunFilter(job_id=job.id, states=("queued", *ACTIVE), future=None)
                if job.id in linked:
                    why = f"job {linked[job.id].id} starts or needs it"
                elif job.definition.owner:  # it would be created again, and run again
                    why = f"it belongs to {job.definition.owner!r:.80}; remove it there"
                elif not await store.list_runs(requested, 1):
                    await jobs.remove(services, actor, job.id, job.version, cleanups=cleanups)
                    deleted += 1
            except NotFoundError:
                continue
            except (ForbiddenError, VersionMismatch) as error:
                why = error.message
            if why:
                notes.append(f"job {job.id} stays: {why}")
    cursor = None
    if total > len(part):
        cursor = str(part[-1].id if part else where.after)
    return DeletedJobsOut(deleted=deleted, kept=tuple(notes), next=cursor)
