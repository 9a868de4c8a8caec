"""Finds stalled jobs. Alerts, ``status``, ``doctor``, ``why``, ``verify`` and metrics use it."""

from __future__ import annotations

from shlex import quote

from msgspec.structs import replace

from everbell.domain.job import US, ExternalAction, Job
from everbell.domain.long_run import is_long
from everbell.domain.run import ACTIVE, PLANNED, Run
from everbell.domain.stall import STALL_US, Stall, is_excused
from everbell.domain.times import time_text
from everbell.domain.why import blocked_text, no_node_text, reason_text
from everbell.ports.store import RunFilter, Store
from everbell.services.long_runs import recent_durations
from everbell.services.machines import without_machine

SHOWN = 100
"""How many stalled jobs a list has by default."""
JUDGED = 1000
"""Maximum jobs with unstarted slots that one call checks; each needs a few queries."""
ACTIVE_MAX = 200


async def stalls(
    store: Store, now_us: int, *, project_ids: tuple[int, ...] | None = None, limit: int = SHOWN
) -> list[Stall]:
    """Return up to ``limit`` stalled jobs of projects (None = all), the longest stall first.

    If there are more, those with the lowest ids are returned. Raises StoreError.
    """
    found, _ = await stalls_after(store, now_us, 0, project_ids=project_ids, limit=limit)
    return sorted(found, key=lambda stall: stall.since_us)


async def stalls_after(
    store: Store,
    now_us: int,
    after: int,
    *,
    project_ids: tuple[int, ...] | None = None,
    limit: int = JUDGED,
) -> tuple[list[Stall], int]:
    """Return stalled jobs with an id above ``after``, and the next ``after``; 0 = no more."""
    since = await store.unstarted(
        now_us, now_us - STALL_US, JUDGED, after=after, project_ids=project_ids
    )
    judge, ids = _Judge(store, now_us), list(since)
    found: list[Stall] = []
    for at in range(0, len(ids), SHOWN):
        for job in await store.get_jobs(ids[at : at + SHOWN]):
            if stall := await judge.stall(job, since[job.id]):
                found.append(stall)
                if len(found) == limit:
                    return found, job.id
    return found, ids[-1] if len(ids) == JUDGED else 0


async def stall_of(store: Store, job: Job, now_us: int) -> Stall | None:
    """Return the stall of one job; None = it isn't stalled. Raises StoreError."""
    since = await store.unstarted(now_us, now_us - STALL_US, 1, job_id=job.id)
    return await _Judge(store, now_us).stall(job, since[job.id]) if since else None


class _Judge:
    """Decides whether unstarted slots are a stall, and finds the cause; use one per search."""

    def __init__(self, store: Store, now_us: int) -> None:
        self._store = store
        self._now_us = now_us
        self._no_node: str | None = None
        self._used_limits: dict[int, set[str]] = {}

    async def stall(self, job: Job, since_us: int) -> Stall | None:
        """Return the stall of a job whose slots from ``since_us`` on didn't start."""
        definition, name = job.definition, quote(job.name)
        if isinstance(definition.action, ExternalAction):
            return None
        stall = Stall(job=job, since_us=since_us, cause="", hint=f"everbell why {name}")
        if stopped := blocked_text(job, ()):
            return replace(stall, cause=stopped)
        if job.next_slot_us is not None and job.next_slot_us <= self._now_us - STALL_US:
            return replace(stall, cause=await self._no_taker(job) or "no node plans its runs")
        where = RunFilter(job_id=job.id, triggers=tuple(PLANNED), to_us=self._now_us)
        latest = next(iter(await self._store.list_runs(where, 1)), None)
        if latest is None or (definition.active_schedule is None and latest.state != "queued"):
            return None
        if is_excused(latest, self._now_us):
            oldest = RunFilter(job_id=job.id, states=("queued", "claimed"), to_us=since_us)
            if not await self._store.list_runs(oldest, 1):
                return None  # earlier slots were missed or skipped, and this one waits as planned
        return await self._explain(stall, latest)

    async def _explain(self, stall: Stall, latest: Run) -> Stall | None:
        """Return a stall with what its latest slot waits or waited for; None = that is usual."""
        job, store = stall.job, self._store
        active = await store.list_runs(RunFilter(job_id=job.id, states=ACTIVE), ACTIVE_MAX)
        active = [it for it in active if it.due_us <= self._now_us or it.attempt > 1]
        started = [it for it in active if it.started_us is not None]
        if not active and latest.state == "skipped":
            last, _ = (await store.last_runs([job.id]))[job.id]
            if last is not None and (last.finished_us or 0) >= latest.key.slot_us:
                started = [last]
        if await self._is_usual(started):
            return None
        if active:
            blocker = active[-1]
            hint = f"everbell run cancel {blocker.id}"
            return replace(stall, cause=_active_text(blocker), hint=hint, blocker=blocker)
        for queued in await store.list_runs(RunFilter(job_id=job.id, states=("queued",)), 1):
            if await self._waits_for_usual_run(job):
                return None
            cause = await self._no_taker(job) or reason_text(queued) or "no node takes its runs"
            return replace(stall, cause=cause)
        return replace(
            stall,
            cause=f"its latest run was {latest.state}: {reason_text(latest)}",
            hint=f"everbell job run {quote(job.name)}",
            is_missed=latest.state == "missed",
        )

    async def _is_usual(self, runs: list[Run]) -> bool:
        """Return whether one of a job's runs is within its usual duration; a first run has none."""
        durations = await recent_durations(self._store, runs[0]) if runs else []
        took_us = ((it.finished_us or self._now_us) - (it.started_us or 0) for it in runs)
        return bool(durations) and not is_long(min(took_us) / US, durations)

    async def _waits_for_usual_run(self, job: Job) -> bool:
        """Return whether another job's run within its usual duration uses a limit of this job."""
        if job.definition.limits and job.project_id not in self._used_limits:
            used = self._used_limits[job.project_id] = set()
            where = RunFilter(project_ids=(job.project_id,), states=("running",))
            runs = {it.key.job_id: it for it in await self._store.list_runs(where, ACTIVE_MAX)}
            for other in await self._store.get_jobs(list(runs)):
                if other.definition.limits and await self._is_usual([runs[other.id]]):
                    used.update(other.definition.limits)
        return not self._used_limits.get(job.project_id, set()).isdisjoint(job.definition.limits)

    async def _no_taker(self, job: Job) -> str:
        """Return why no node can take the job's runs; "" = one can."""
        if self._no_node is None:
            self._no_node = no_node_text(await self._store.list_nodes(), self._now_us)
        if self._no_node or not job.definition.run_on:
            return self._no_node
        found = await without_machine(self._store, [job.definition], self._now_us, job.project_id)
        return found.get(job.name, "")


def _active_text(run: Run) -> str:
    if run.started_us is not None:
        return f"run {run.id} has been running since {time_text(run.started_us)}"
    if run.attempt > 1:
        return f"run {run.id} waits for attempt {run.attempt} at {time_text(run.due_us)}"
    return f"run {run.id} is claimed, but its node doesn't start it"
