"""Resumes the steps that gave up waiting for a slot, once that slot has succeeded.

Suppose that ``report`` gave up at 08:00, because ``load`` had failed. When a retry of ``load``
succeeds at 09:00, ``report`` gets a retry too, and its success resumes the steps after it.

Only work that ``everbell failed list`` shows is resumed. A step that isn't resumed, as after a
crash just before this, therefore stays on that list. All functions raise StoreError.
"""

from msgspec.structs import replace

from everbell.core.pipelines.dependents import dependent_runs
from everbell.core.pipelines.needed import needing, read_needs
from everbell.core.work.queueing import queue_work
from everbell.core.work.runs import work_key
from everbell.domain.attempts.retries import has_unasked_check
from everbell.domain.job import Job
from everbell.domain.pipelines.needs import has_given_up, obstacle
from everbell.domain.run import PLANNED, NewRun, Run, RunKey
from everbell.domain.runs.keys import next_retry_key
from everbell.domain.runs.states import FAILED
from everbell.domain.times import US
from everbell.domain.work.each_slot import each_slot_counts
from everbell.domain.work.retries import due_retry
from everbell.domain.work.slots import UndoneSlot
from everbell.domain.work.undone import may_start_late
from everbell.ports.store import RunFilter, Store
from everbell.ports.work import SlotEnd, WorkFilter

STEPS_MAX = 1000
"""How many jobs that need one job are resumed."""


async def resume_steps(store: Store, job: Job, slot_us: int, now_us: int) -> int:
    """Retry the runs that gave up on a slot, if all their needs are met now; return how many."""
    retries: list[NewRun] = []
    for step in await needing(store, job, STEPS_MAX):
        if may_resume(step):
            runs = await dependent_runs(store, job, slot_us, step)
            retries += await _retries(store, step, list(filter(has_given_up, runs)), now_us)
    return await queue_work(store, retries)


async def _retries(store: Store, step: Job, given_up: list[Run], now_us: int) -> list[NewRun]:
    retries = []
    needs_by_run = await read_needs(store, [(step, run.key) for run in given_up])
    for run, needs in zip(given_up, needs_by_run, strict=True):
        if obstacle(needs) is None and await resumes(store, step, run, now_us):
            work = await work_key(store, run)
            retry = due_retry(step, run, next_retry_key(run), work, now_us)
            retries.append(replace(retry, asks_check=has_unasked_check(step.definition, run)))
    return retries


def may_resume(step: Job) -> bool:
    """Return whether a job's state and policy allow a run that gave up to resume."""
    is_switched_on = step.enabled and not step.parked and not step.quarantined
    return is_switched_on and may_start_late(step.definition)


async def resumes(store: Store, step: Job, given_up: Run, now_us: int) -> bool:
    """Return whether a run that gave up is retried once its needs are met."""
    needs = step.definition.needs
    if needs is None or not may_resume(step):
        return False
    # A person who has started the step meanwhile may have done this very work, and has to decide.
    waited_from_us = (given_up.finished_us or now_us) - int(needs.wait_s * US)
    by_hand = RunFilter(job_id=step.id, triggers=("manual",), from_us=waited_from_us, to_us=now_us)
    if any(run.state not in FAILED for run in await store.list_runs(by_hand, 1)):
        return False
    return await _is_listed(store, step, await work_key(store, given_up), given_up, now_us)


async def _is_listed(store: Store, step: Job, work: RunKey, run: Run, now_us: int) -> bool:
    """Return whether no user has dismissed the work, and no later run replaces it."""
    if step.definition.is_one_time:
        return (await store.count_failed(WorkFilter(keys=(work,)))).failed > 0
    slot = UndoneSlot(job=step, key=work, run=run)
    if any(dismissal.covers(slot) for dismissal in await store.list_dismissals([step.id])):
        return False
    if each_slot_counts(step.definition) or await store.read_passes([run.key]):
        return True

    later_slots = RunFilter(
        job_id=step.id, triggers=tuple(sorted(PLANNED)), from_us=work.slot_us + 1, to_us=now_us
    )
    if await store.list_runs(later_slots, 1):
        return False
    end = SlotEnd(step.id, work.slot_us, run.finished_us or 0, searched_from_us=work.slot_us)
    return not await store.jobs_with_later_run([end], now_us)
