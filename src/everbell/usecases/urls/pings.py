"""Receives the pings of jobs that run elsewhere."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from everbell.domain.errors import ConflictError, ScheduleError
from everbell.domain.job import US, ExternalAction, Job, compile_schedule
from everbell.domain.run import FINAL, Run, RunKey
from everbell.domain.runs.keys import retry_key
from everbell.domain.runs.run_rules import may_plan
from everbell.domain.urls.pings import (
    EARLY_US,
    Kind,
    Ping,
    ReportedRun,
    decode_pings,
    encode_ping,
    match,
    name_of,
    scope_of,
    undecided_slots,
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
        where = RunFilter(job_id=job.id, future=False, now_us=now_us)
        stored_runs = await store.list_runs(where, LATEST)
        latest, upcoming = await _candidates(services, job, stored_runs, now_us)
        key, is_repeat = match(ping, latest, upcoming)
        if key is not None and is_repeat:
            return key
        if key is None:
            if kind == "log":
                hint = "send it between /start and the end of the job"
                raise ConflictError(f"no run of `{job.name}` waits for output", hint=hint)
            key = _new_key(services, job, stored_runs, now_us)
            await runs.trigger(services, job, key, reason="started elsewhere", actor=PINGS)
        # Another ping may have ended the run since it was read: then this one belongs to the next.
        if await store.remember(scope_of(key), name_of(ping), encode_ping(ping), now_us) is None:
            services.on_ping()
            return key


def _new_key(services: Services, job: Job, stored_runs: list[Run], now_us: int) -> RunKey:
    """Return the key of a run for a ping that no run waits for."""
    unique = short_id(services.entropy)
    if stored_runs:
        last = stored_runs[0]
        was_held = last.state == "skipped" and last.reason == "held" and last.until_us is None
        # The hold ended while the job was still working. As a retry, the result counts for `needs`.
        if was_held and _is_awaited(job, last.key.slot_us, (), now_us):
            return retry_key(last.key, now_us, unique)
    return RunKey(now_us, job.id, unique)


async def _candidates(
    services: Services, job: Job, stored_runs: list[Run], now_us: int
) -> tuple[list[ReportedRun], ReportedRun | None]:
    """Return the latest runs and undecided slots of the job, newest first, and the next slot."""
    passed, upcoming = _slots_from_cursor(job, now_us)
    keys = [*passed, *(run.key for run in stored_runs)]
    if upcoming is not None:
        keys.append(upcoming)
    by_scope = decode_pings(await services.store.recall([scope_of(key) for key in keys]))
    pings = {key: by_scope.get(scope_of(key), []) for key in keys}

    latest: dict[RunKey, ReportedRun] = {}
    for key in passed:
        # Until the next slot, a late end can only belong to the start before it.
        is_last_start = key == passed[0] and bool(pings[key]) and not _is_near(upcoming, now_us)
        is_open = is_last_start or _is_awaited(job, key.slot_us, pings[key], now_us)
        latest[key] = ReportedRun(key, "schedule", is_open, pings[key])
    for run in stored_runs:
        latest[run.key] = ReportedRun(run.key, run.trigger, run.state not in FINAL, pings[run.key])
    newest_first = [latest[key] for key in sorted(latest, reverse=True) if key != upcoming]
    if upcoming is None:
        return newest_first, None
    return newest_first, ReportedRun(upcoming, "schedule", is_open=True, pings=pings[upcoming])


def _slots_from_cursor(job: Job, now_us: int) -> tuple[list[RunKey], RunKey | None]:
    """Return the latest slots that have passed undecided, as in a hold, and the slot after them."""
    # A hold doesn't stop the other machine, so held slots receive their pings.
    next_us = job.next_slot_us if may_plan(job, held=False) else None
    passed_us: list[int] = []
    if next_us is not None and next_us <= now_us:
        with suppress(ScheduleError):  # a node will quarantine the job
            schedule = compile_schedule(job.definition, job.uuid, job.created_us)
            if schedule is not None:
                passed_us = undecided_slots(schedule, next_us, now_us, LATEST)
                next_us = schedule.next_us(now_us)
    upcoming = None if next_us is None else RunKey(next_us, job.id)
    return [RunKey(slot_us, job.id) for slot_us in passed_us], upcoming


def _is_near(upcoming: RunKey | None, now_us: int) -> bool:
    return upcoming is not None and upcoming.slot_us - now_us <= EARLY_US


def _is_awaited(job: Job, slot_us: int, pings: Sequence[Ping], now_us: int) -> bool:
    """Return whether a run that had begun at its slot would still wait for its end."""
    action = job.definition.action
    assert isinstance(action, ExternalAction)  # only such jobs have a ping URL
    if not pings:
        return now_us < slot_us + action.grace_s * US
    started_us = max(pings[0].at_us, slot_us)
    return now_us < started_us + (job.definition.timeout_s or action.grace_s) * US
