"""Finds the work of one slot, and builds the run that follows its last one.

Consecutive missed or skipped slots can share one row of the history, a *range*. A slot inside it
has no run of its own, until a backfill gives it one.
"""

from datetime import date, datetime, time
from zoneinfo import ZoneInfo

from msgspec.structs import replace

from everbell.core.attempts.periods import read_first_date
from everbell.core.work.runs import Work, read_work
from everbell.domain.job import Job
from everbell.domain.jobs.edited_job import readable_schedule
from everbell.domain.run import PLANNED, NewRun, RunKey
from everbell.domain.runs.keys import backfill_id, is_of_slot, next_retry_key
from everbell.domain.times import DAY_US, US
from everbell.domain.work.retries import due_retry
from everbell.ports.store import RunFilter
from everbell.usecases.context import Services
from everbell.usecases.work.search.candidates import read_candidates

_SAMPLED_SLOTS = 5
"""Enough to show that a day has several slots, even if an edit has given some another date."""
_PINNED_WITHIN_US = 4 * DAY_US
"""How far from its date an edit can keep a run."""


async def read_slot_work(services: Services, job: Job, slot_us: int) -> Work | None:
    """Return the work of a slot, whose only run may be a range; None = it has no row."""
    store = services.store
    key = RunKey(slot_us, job.id)
    at_slot = await store.runs_at_slots([key])
    own_runs = [run for run in at_slot if is_of_slot(run.key) and run.until_us is None]
    if own_runs:
        return await read_work(store, own_runs[0])
    candidates = await read_candidates(services, [job], slot_us, slot_us, 1)
    ranges = [candidate.row for candidate in candidates.slots if candidate.row.until_us]
    return Work(key, ranges) if ranges else None


async def slots_of_date(services: Services, job: Job, day: date) -> list[int]:
    """Return a few of the slots whose runs get this date, including those of earlier schedules."""
    schedule = readable_schedule(job)
    zone = ZoneInfo(job.definition.timezone if schedule is None else schedule.tz)
    from_us = int(datetime.combine(day, time.min, zone).timestamp()) * US
    to_us = int(datetime.combine(day, time.max, zone).timestamp()) * US

    where = RunFilter(job_id=job.id, from_us=from_us, to_us=to_us, triggers=tuple(sorted(PLANNED)))
    rows = await services.store.list_runs(where, _SAMPLED_SLOTS)
    slots_us = {row.key.slot_us for row in rows if not row.is_rescheduled}
    if schedule is not None:
        scheduled_us = schedule.slots_us(from_us - 1, _SAMPLED_SLOTS, to_us)
        # After a change to another rhythm, the new schedule has past slots that the job never had.
        if len(scheduled_us) > 1 or not slots_us:
            slots_us.update(scheduled_us)
    for pin in job.definition.pins:
        if pin.at_us is not None and abs(pin.at_us - from_us) < _PINNED_WITHIN_US:
            slots_us.add(pin.at_us)
    return [
        slot_us
        for slot_us in sorted(slots_us)
        if await read_first_date(services.store, job, RunKey(slot_us, job.id)) == day
    ]


def is_undecided(job: Job, slot_us: int, now_us: int) -> bool:
    """Return whether a time is a due slot that the job's cursor hasn't passed, as during a hold."""
    schedule = readable_schedule(job)
    if schedule is None or job.next_slot_us is None:
        return False
    return job.next_slot_us <= slot_us <= now_us and schedule.next_us(slot_us - 1) == slot_us


def first_run(job: Job, slot_us: int, now_us: int) -> NewRun:
    """Return the run that a node would store for an undecided slot."""
    return NewRun(
        key=RunKey(slot_us, job.id),
        project_id=job.project_id,
        version=job.version,
        trigger="catch_up",
        due_us=now_us,
    )


def next_run(job: Job, work: Work, now_us: int) -> NewRun:
    """Return the run that attempts ended work again. Simultaneous callers get the same key."""
    last = work.last_ended
    retry = due_retry(job, last, next_retry_key(last), work.key, now_us)
    return retry if last.until_us is None else as_backfill(retry, work.key)


def as_backfill(retry: NewRun, slot: RunKey) -> NewRun:
    """Turn the retry of a range into the first run of one of its slots.

    ``needs`` finds a slot only by its scheduled run or a backfill, and would overlook a retry.
    """
    backfill = replace(retry, key=replace(slot, trigger_id=backfill_id(1)))
    # The run of a disabled or parked job must stay manual, because no other would start.
    return backfill if retry.trigger == "manual" else replace(backfill, trigger="backfill")
