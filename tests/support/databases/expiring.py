"""Ends a job's slot without a node, and lets the history expire, in the API's ``world``."""

from msgspec.structs import replace

from everbell.engine.upkeep.retention import Retention
from support.contracts.making import decision, end

HISTORY_DAYS = 30


async def succeed_next_slot(world, job_id, following_slot_us):
    """Store a success for a job's next slot, and return that slot. None = no slot follows."""
    job = await world.store.get_job(job_id)
    slot_us = job.next_slot_us
    planned = replace(decision(job), next_slot_us=following_slot_us)
    [decided] = await world.store.decide("n1", [planned], slot_us)
    [run] = decided.runs
    result = end(run, state="succeeded", started_us=slot_us, finished_us=slot_us + 1)
    await world.store.finish([result], slot_us)
    return slot_us


async def expire_history(world, now_us):
    """Set the clock, and delete all that is older than ``HISTORY_DAYS``."""
    world.clock.us = now_us
    world.clock.certain_us = world.clock.now_us
    retention = Retention(world.clock, world.store, HISTORY_DAYS, audit_days=365)
    pause_s = 0
    while pause_s < retention.period_s:  # a shorter pause means that more is left to delete
        pause_s = await retention.delete_batch()
