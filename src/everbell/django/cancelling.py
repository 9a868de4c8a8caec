"""Takes a request out of the outbox, so that it can be cancelled like any run.

Deleting its row isn't enough: a runner may have read the row already, or may have died after it
queued the run. So the run is stored here, with the key that a runner uses. Whoever is first,
there is only one run, and Everbell's database decides whether it starts or is cancelled.

Only a request that is far from due can't be in a runner's hands. It becomes a future run, because
lists would show any other run with that time in front of the runs that have really started.
"""

from __future__ import annotations

import asyncio
from datetime import timedelta

from msgspec.structs import replace

from everbell.django import conf, waiting
from everbell.django.client import services
from everbell.django.models import RequestedRun
from everbell.django.outbox import new_run, store_task_job
from everbell.django.registry import project_jobs
from everbell.domain.errors import NotFoundError, UserError
from everbell.domain.job import US, Job
from everbell.domain.run import NewRun
from everbell.domain.runs.keys import LATER
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs

GRACE_US = 60 * US
"""No node starts the run in this time. If the caller dies before it cancels, the run is late."""
FAR = timedelta(minutes=10)
"""No runner reads a request this long before its time, even if its clock is ahead."""


def withdraw(given_id: str) -> str | None:
    """Return the id of the run that the caller must cancel; the id of a run stays as it is.

    None = the request is deleted and has no run, because its job doesn't exist and can't be
    stored. Raises NotFoundError, StoreError.
    """
    request = waiting.get_request(given_id)
    if request is None:
        return run_id_of(given_id)
    job = asyncio.run(_job_of(request))
    if job is None:
        # If the row is gone, a runner with other settings has passed it on.
        return None if _delete(request) else run_id_of(given_id)
    run = new_run(request.id, request.input, job)
    if request.slot < conf.local_now() + FAR:
        asyncio.run(_store(run))
        _delete(request)
        return run.key.id
    # The row goes first: with two keys, a crash between the writes would leave two runs.
    if not _delete(request):
        return run_id_of(given_id)
    key = replace(run.key, trigger_id=LATER + run.key.trigger_id)
    asyncio.run(_store(replace(run, key=key)))
    return key.id


def run_id_of(given_id: str) -> str:
    """Return the id of the run that a request has become; the id of a run stays as it is.

    Raises NotFoundError.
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
    """Return the job of a request; store it for a task's first run. None = that is impossible."""
    async with services(project_jobs().program()) as opened:
        try:
            return await jobs.find(opened, LOCAL, request.job, conf.named().project)
        except NotFoundError:
            if not request.input:
                return None
        try:
            return await store_task_job(opened, request.job, request.input)
        except UserError:  # a runner is refused in the same way, so it can't start the task
            return None
