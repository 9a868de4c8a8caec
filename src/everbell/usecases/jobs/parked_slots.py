"""Records why the slots of a parked job were missed, when the job may run again.

A parked job keeps its cursor, and its misfire policy later decides on the slots that passed. The
node that does so no longer knows that the job was parked, and would blame an outage. So the change
that ends the parking stores the slots that the policy is sure to drop.
"""

from msgspec.structs import replace

from everbell.domain.errors import LimitError
from everbell.domain.job import Job
from everbell.domain.jobs.carry_over import Carried
from everbell.domain.jobs.job_rules import read_schedule
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.ledger.decision import UndecidedSlots
from everbell.domain.ledger.passed_slots import caught_up_slots
from everbell.domain.ledger.planner import STALL_US, due_slots, missed_slots
from everbell.domain.reasons import ReasonCode
from everbell.domain.times import US
from everbell.domain.work.each_slot import as_planned
from everbell.usecases.context import Services


async def carried_past_parking(
    services: Services, old: Job, new: Job, now_us: int, *, ranges: bool
) -> Carried:
    """Return what to store for a change that keeps the job's slots. Raises StoreError."""
    is_resumed = bool(old.parked) and not new.parked and new.enabled
    # An external job's slots are decided by their pings.
    if not is_resumed or kind_of(new.definition.action).runs_elsewhere:
        return Carried(new)
    if await _has_held_slots(services, new, now_us):
        return Carried(new)
    grace_us = int(services.settings.engine.misfire_grace * US)
    try:
        return await services.offload.run(
            lambda: _with_missed_slots(new, now_us, grace_us, ranges=ranges)
        )
    except LimitError:  # there are too many for one change, so a node records them
        return Carried(new)


async def _has_held_slots(services: Services, job: Job, now_us: int) -> bool:
    """Return whether the release of a hold may decide some slots, in place of the policy."""
    store = services.store
    holds = [*await store.list_planned_holds(), *await store.list_holds()]
    if any(hold.covers(job) and hold.created_us <= now_us for hold in holds):
        return True
    releases = await store.list_releases(job.id)
    return any(release.until_us > (job.next_slot_us or 0) for release in releases)


def _with_missed_slots(job: Job, now_us: int, grace_us: int, *, ranges: bool) -> Carried:
    """Return the job with its cursor after the slots that it won't catch up, and their rows."""
    schedule, _ = read_schedule(job.definition, job.uuid, job.created_us)
    if schedule is None or job.next_slot_us is None:
        return Carried(job)
    passed = due_slots(job.next_slot_us, schedule, now_us, ranges=ranges)
    overdue = [slot_us for slot_us in passed if slot_us < now_us - grace_us]
    misfire = as_planned(job.definition, schedule, now_us).misfire
    caught_up = caught_up_slots(misfire, overdue, now_us, superseded=False)
    missed = overdue[: len(overdue) - len(caught_up)]
    # Even under the policy `skip`, a node may still start a recent slot, if it is the latest.
    if missed and missed[-1] == passed[-1] and missed[-1] >= now_us - STALL_US:
        missed.pop()
    if not missed:
        return Carried(job)
    rows = tuple(missed_slots(missed, ReasonCode.PARKED, ranges=ranges))
    moved = replace(job, next_slot_us=schedule.next_us(missed[-1]))
    return Carried(moved, UndecidedSlots(job.next_slot_us, rows))
