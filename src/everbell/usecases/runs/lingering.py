"""Work that still runs, although its run has ended or its job was deleted."""

from msgspec.structs import replace

from everbell.domain.hint_codes import with_hint
from everbell.domain.job import Job
from everbell.domain.messages import Do, Message
from everbell.domain.run import Run
from everbell.domain.runs.waiting import Lingering
from everbell.ports.observer import Change
from everbell.usecases.audit import audited_store
from everbell.usecases.context import Actor, Services


async def list_all(services: Services, actor: Actor) -> list[Lingering]:
    """Return the lingering work in the actor's projects, for a use case that checks its scope."""
    return [work for work in await services.store.list_lingering() if actor.sees(work.project_id)]


async def of_job(services: Services, job: Job) -> list[Lingering]:
    """Return the lingering work of a job, which may have been deleted."""
    return [work for work in await services.store.list_lingering() if work.key.job_id == job.id]


async def cancel(services: Services, actor: Actor, run_id: str) -> Run | None:
    """Stop the run of a deleted job; return None if it isn't running. Raises ForbiddenError."""
    actor.require("run")
    for work in await list_all(services, actor):
        if work.key.id == run_id and work.cause == "job_deleted":
            store = audited_store(
                services, actor, "run.cancel", target=run_id, project_id=work.project_id
            )
            await store.cancel_lingering(work.key)
            services.signals.changed(Change(cancelled=(work.key,)))
            return replace(work.as_run(), cancel_requested=True)
    return None


async def warn_after_deletion(services: Services, job: Job) -> None:
    """Warn about the runs of a deleted job that continue."""
    now_us = services.clock.now_us()
    started = [work for work in await of_job(services, job) if work.started_us <= now_us]
    if run_ids := [work.key.id for work in started if work.cause == "job_deleted"]:
        # The runs of a deleted job have no page.
        hint = Message(
            t"`{Do('status')}` lists the runs that continue, and"
            t" `{Do(f'run cancel {run_ids[0]}')}` stops one"
        )
        services.warn(with_hint(f"`{job.name}` was deleted while it was running", hint))
