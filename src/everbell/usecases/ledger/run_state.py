"""Explains the state of one run. For a run that hasn't started, that is what it waits for now."""

from __future__ import annotations

from typing import NamedTuple

from everbell.core.waiting import full_limit, has_full_shared_limit, lingering_text
from everbell.domain.alerts.alerts import is_alert
from everbell.domain.job import US, Job
from everbell.domain.ledger.why import (
    blocked_text,
    is_put_off,
    next_attempt_text,
    no_node_text,
    reason_text,
    stored_wait,
)
from everbell.domain.pipelines.needs import is_waiting
from everbell.domain.run import ACTIVE, Run
from everbell.domain.runs.keys import is_later
from everbell.domain.runs.run_rules import holding, ignores_stop
from everbell.domain.runs.waiting import Wait
from everbell.domain.times import time_text
from everbell.ports.store import RunFilter, Store
from everbell.usecases.context import Services
from everbell.usecases.machines.machines import without_machine
from everbell.usecases.pipelines.slot_graph import waits_text

SOON_US = 2 * US
"""A run that is due within this time isn't described as waiting for its time."""
NAMED_MAX = 3
"""How many of the earlier runs that a run waits for are named."""


class Explanation(NamedTuple):
    """Why a run is in its state. ``wait``: the cause, if the run waits for one."""

    text: str
    wait: Wait | None = None


def is_unstarted(run: Run) -> bool:
    """Return whether a run still has to start, as far as its row shows."""
    return run.state == "queued" or (run.state == "claimed" and run.started_us is None)


async def explain_state(services: Services, run: Run, job: Job) -> Explanation:
    """Return why a run is in its state."""
    now_us = services.clock.now_us()
    store = services.store
    if run.cancel_requested or not is_unstarted(run):
        return Explanation(reason_text(run))
    if is_waiting(run, now_us):
        return Explanation(await waits_text(store, job, run, now_us), Wait.NEEDED_JOBS)
    if run.due_us > now_us + SOON_US:
        put_off = Wait.RETRY_AFTER if is_put_off(run) else None
        return Explanation(await _start_text(store, run, job), put_off)
    if run.state == "queued":
        return await _explain_queued(store, run, job, now_us)
    wait = await full_limit(store, job, now_us, run.node) if run.due_us <= now_us else None
    return Explanation("" if wait is None else wait.waiting_text, wait)


async def last_error(store: Store, run: Run) -> str:
    """Return the error of the last earlier attempt that has a result; "" = there is none."""
    earlier = reversed(await store.attempts(run.key))
    return next((attempt.error for attempt in earlier if attempt.state != "lost"), "")


async def _start_text(store: Store, run: Run, job: Job) -> str:
    """Return when a run starts that isn't due yet."""
    if run.attempt > 1:
        error = await last_error(store, run)
        return next_attempt_text(run) + (f"; last error: {error}" if error else "")
    starts = f"starts at {time_text(run.due_us)}"
    blocked = blocked_text(job, await store.list_holds()) if is_later(run.key) else ""
    return f"{starts}, but {blocked}" if blocked else starts


async def _explain_queued(store: Store, run: Run, job: Job, now_us: int) -> Explanation:
    """Return why no machine has claimed a due run: first the job's causes, then the machines'."""
    holds = holding(run, job, await store.list_holds())
    if blocked := blocked_text(job, holds, planned=not ignores_stop(run)):
        return Explanation(blocked)
    if earlier := await _runs_in_the_way(store, run, job, now_us):
        names = ", ".join(earlier[:NAMED_MAX])
        return Explanation(f"{Wait.OVERLAP.waiting_text} ({names})", Wait.OVERLAP)
    wait = await full_limit(store, job, now_us)
    if no_node := no_node_text(await store.list_nodes(), now_us, job):
        return Explanation(no_node, wait)  # a node that is throttled also says by how much
    no_machine = await without_machine(store, [job.definition], now_us, job.project_id)
    if job.name in no_machine:
        return Explanation(no_machine[job.name], Wait.MACHINE)
    if lingering := await lingering_text(store, job):
        return Explanation(lingering, Wait.OVERLAP)
    if await has_full_shared_limit(store, job):
        wait = Wait.SHARED_LIMIT
    wait = wait or stored_wait(run)
    return Explanation(reason_text(run) if wait is None else wait.waiting_text, wait)


async def _runs_in_the_way(store: Store, run: Run, job: Job, now_us: int) -> list[str]:
    """Return the ids of the job's active runs, if its overlap policy allows no further one."""
    most = job.definition.active_limit
    if most is None:
        return []
    if is_alert(job) and run.trigger == "manual" and not await store.read_input(run.key):
        return []  # a test message doesn't wait for the alert's other messages
    others = await store.list_runs(RunFilter(job_id=job.id, states=ACTIVE), most + 1)
    # One that is claimed ahead of its time may have ended before anyone has read this.
    active = [other.id for other in others if other.key != run.key and other.due_us <= now_us]
    return active if len(active) >= most else []
