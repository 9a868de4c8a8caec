"""Stops a job's active runs, within a second and on all nodes."""

import contextlib
from collections.abc import Sequence

from everbell.core.lookup import all_runs
from everbell.domain.errors import ConflictError, NotFoundError
from everbell.domain.job import Job
from everbell.domain.run import RunKey
from everbell.domain.runs.run_rules import kill_scope
from everbell.domain.runs.states import FINAL
from everbell.ports.observer import Change
from everbell.ports.store import RunFilter
from everbell.usecases.context import Actor, Services
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import runs

TERM_S = 0.5
"""Seconds that a stopped run gets to exit before it is killed."""
KILLED_S = 5.0
"""Seconds to wait for the end of a killed run: its node may be dead."""
POLL_S = 0.05
PAGE = 1000


async def stop_runs(
    services: Services, actor: Actor, job: Job, until_us: int | None = None
) -> list[RunKey]:
    """End the active runs and waiting retries of a job, on each machine, and return them.

    ``until_us``: only runs that were planned until then. Raises ForbiddenError.
    """
    actor.require("run")
    copies = await jobs.copies(services, job) if job.definition.on_each else ()
    keys: list[RunKey] = []
    for job_or_copy in (job, *copies):
        # Runs "with a permit" are those that are active or between two attempts. `future=None`
        # doesn't filter by whether a run was deferred.
        where = RunFilter(job_id=job_or_copy.id, to_us=until_us, future=None).only_with_permit()
        keys += [run.key async for run in all_runs(services.store, where, PAGE)]
    for key in keys:
        with contextlib.suppress(ConflictError, NotFoundError):  # it has ended meanwhile
            await runs.cancel(services, actor, key.id)
    if unfinished := await _wait(services, keys, TERM_S):
        await kill(services, unfinished)
        await _wait(services, unfinished, KILLED_S)
    return keys


async def kill(services: Services, keys: Sequence[RunKey]) -> None:
    """End cancelled runs without the usual time to clean up."""
    store = services.store
    now_us = services.clock.now_us()
    for key in keys:
        # The entry is only a flag, so it has no value. Requesting the cancellation again makes the
        # run's node look for the flag.
        await store.remember(kill_scope(key), "", b"", now_us)
        with contextlib.suppress(NotFoundError):
            await store.request_cancel(key, now_us)
    # `work=False`: nothing new is due, so there is no need to search the queue.
    services.signals.changed(Change(cancelled=tuple(keys), work=False))


async def _wait(services: Services, keys: Sequence[RunKey], timeout_s: float) -> list[RunKey]:
    """Wait until runs have ended; return those that haven't."""
    clock = services.clock
    store = services.store
    end_s = clock.monotonic() + timeout_s
    unfinished = list(keys)
    while unfinished:
        with contextlib.suppress(NotFoundError):  # its job was deleted
            run = await store.get_run(unfinished[-1])
            if run.state not in FINAL:
                if clock.monotonic() > end_s:
                    break
                await clock.sleep(POLL_S)
                continue
        unfinished.pop()
    return unfinished
