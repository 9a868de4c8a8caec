"""Receives the pings of jobs that run elsewhere."""

from __future__ import annotations

from everbell.domain.errors import ConflictError
from everbell.domain.job import Job
from everbell.domain.run import FINAL, RunKey, State, Trigger
from everbell.domain.runs.run_rules import may_plan
from everbell.domain.urls.pings import (
    Kind,
    Ping,
    ReportedRun,
    decode_pings,
    encode_ping,
    match,
    name_of,
    scope_of,
)
from everbell.ports.store import RunFilter
from everbell.usecases.context import Actor, Services
from everbell.usecases.ids import short_id
from everbell.usecases.runs import runs
from everbell.usecases.urls import job_urls

LATEST = 20
"""How many runs of the job are compared with a ping."""
PINGS = Actor(name="ping", scopes=("run",))


async def find_job(services: Services, token: str) -> Job:
    """Return the job whose ping URL has this token. Raises NotFoundError."""
    return await job_urls.find_job(services, token, "ping")


async def receive(
    services: Services,
    job: Job,
    kind: Kind,
    *,
    code: int | None = None,
    text: bytes = b"",
    rid: str = "",
) -> RunKey:
    """Store a ping and return the run that it belongs to, which may be a new one.

    Raises ConflictError for output without a run, and for a job that can't run.
    """
    store = services.store
    while True:
        now_us = services.clock.now_us()
        ping = Ping(kind=kind, at_us=now_us, code=code, text=text, rid=rid)
        latest, upcoming = await _latest(services, job)
        key, is_repeat = match(ping, latest, upcoming)
        if key is not None and is_repeat:
            return key
        if key is None:
            if kind == "log":
                hint = "send it between /start and the end of the job"
                raise ConflictError(f"no run of `{job.name}` waits for output", hint=hint)
            key = RunKey(now_us, job.id, short_id(services.entropy))
            await runs.trigger(services, job, key, reason="started elsewhere", actor=PINGS)
        # Another ping may have ended the run since it was read: then this one belongs to the next.
        if await store.remember(scope_of(key), name_of(ping), encode_ping(ping), now_us) is None:
            services.on_ping()
            return key


async def _latest(services: Services, job: Job) -> tuple[list[ReportedRun], ReportedRun | None]:
    """Return the latest runs of the job, newest first, and the next planned one."""
    where = RunFilter(job_id=job.id, future=False, now_us=services.clock.now_us())
    stored_runs = await services.store.list_runs(where, LATEST)
    next_us = job.next_slot_us if may_plan(job, held=False) else None
    upcoming = None if next_us is None else RunKey(next_us, job.id)
    keys = [run.key for run in stored_runs]
    if upcoming is not None:
        keys.append(upcoming)
    pings = decode_pings(await services.store.recall([scope_of(key) for key in keys]))

    def reported(key: RunKey, trigger: Trigger, state: State) -> ReportedRun:
        return ReportedRun(key, trigger, state not in FINAL, pings.get(scope_of(key), ()))

    runs = [reported(run.key, run.trigger, run.state) for run in stored_runs if run.key != upcoming]
    if upcoming is None:
        return runs, None
    return runs, reported(upcoming, "schedule", "queued")
