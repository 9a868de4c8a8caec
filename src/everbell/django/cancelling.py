"""Turns a waiting request into a stored run, so that it can be cancelled like any run.

``task.enqueue()`` adds a *request* to the *outbox*, a table in the Django project's database. When
the request is due, a runner (``manage.py scheduled_jobs_runner``) queues its run in Everbell's
database, and deletes the row. A user who cancels the request may race with that runner:

- The request is due, or soon will be. Deleting its row isn't enough: a runner may have read it
  already, or may have died after it queued the run. So we store the run with the key that a runner
  uses. There is then only one run, and Everbell's database decides whether it starts.
- The request is for much later, say next week, so no runner has read it. We store it as a *future
  run*, whose key marks it as requested for a later time. Without that mark, lists would show the
  cancelled run above those that have really started, because it has next week's time.
"""

import asyncio
from datetime import timedelta

from msgspec.structs import replace

from everbell.django import conf, waiting
from everbell.django.client import services
from everbell.django.models import RequestedRun
from everbell.django.outbox import new_run, store_task_job
from everbell.django.registry import project_jobs
from everbell.domain.errors import NotFoundError, UserError
from everbell.domain.job import Job
from everbell.domain.run import NewRun
from everbell.domain.runs.keys import as_later
from everbell.domain.times import US
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs

GRACE_US = 60 * US
"""How long the stored run waits, so that the caller can cancel it before a node starts it.

If the caller dies before it cancels, the run just starts late.
"""
FAR = timedelta(minutes=10)
"""No runner reads a request this long before its time, even if its clock is ahead."""


def withdraw(given_id: str) -> str | None:
    """Take a request out of the outbox, and return the id of the run that the caller must cancel.

    ``given_id`` is the id of a request, or that of a run, which is returned unchanged.
    None = the request is deleted and has no run, because its job doesn't exist and can't be
    stored. Raises NotFoundError, StoreError.
    """
    request = waiting.get_request(given_id)
    if request is None:
        return run_id_of(given_id)
    job = asyncio.run(_job_of(request))
    if job is None:
        # This process can't store the job, but a runner with other settings may be able to. If the
        # row is gone by now, look for the run that such a runner has queued.
        return None if _delete(request) else run_id_of(given_id)

    run = new_run(request.id, request.input, job)
    if request.slot < conf.local_now() + FAR:
        # A runner may be queueing this run too. Both use the same key, so it is stored only once.
        asyncio.run(_store(run))
        _delete(request)
        return run.key.id

    # A future run has another key than the one that a runner uses, so delete the row first.
    # Otherwise, a crash between the writes would leave the row, and it would become a second run.
    if not _delete(request):
        return run_id_of(given_id)
    key = as_later(run.key)
    asyncio.run(_store(replace(run, key=key)))
    return key.id


def run_id_of(given_id: str) -> str:
    """Return the id of the run that a request has become. Raises NotFoundError.

    If ``given_id`` is already the id of a run, it is returned unchanged.
    """
    if not waiting.REQUEST_ID.fullmatch(given_id):
        return given_id
    return asyncio.run(_find_run_id(given_id))


async def _find_run_id(request_id: str) -> str:
    async with services(changes=False) as opened:
        run = await waiting.find_run(opened, request_id)
    if run is None:
        hint = "its transaction may not be committed, or its run is no longer stored"
        raise NotFoundError(f"no run or request {request_id!r}", hint=hint)
    return run.id


def _delete(request: waiting.Request) -> bool:
    """Delete the row of a request, and return whether it was still there."""
    deleted, _ = RequestedRun.objects.filter(id=request.id).delete()
    return bool(deleted)


async def _store(run: NewRun) -> None:
    """Queue a run unless it exists, so that it doesn't start before the caller can cancel it."""
    async with services() as opened:
        now_us = opened.clock.now_us()
        delayed = replace(run, due_us=max(run.due_us, now_us + GRACE_US))
        await opened.store.enqueue(delayed, now_us)


async def _job_of(request: waiting.Request) -> Job | None:
    """Return the job of a request; None = it doesn't exist, and can't be stored.

    The job of a Django task is stored with the task's first run, so it may be stored here.
    """
    async with services(project_jobs().program()) as opened:
        try:
            return await jobs.find(opened, LOCAL, request.job, conf.named().project)
        except NotFoundError:
            # Only the request of a task has input. Other jobs can't be created from a request.
            if not request.input:
                return None
        try:
            return await store_task_job(opened, request.job, request.input)
        except UserError:  # a runner is refused in the same way, so it can't start the task
            return None
