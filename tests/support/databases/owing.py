"""Gives jobs that run every five minutes a past with failed and missed slots."""

from msgspec.structs import replace

from support.contracts.making import claim, decision, end, unclaimed
from support.databases.failing import end_queued

STEP_US = 300_000_000
OWES_LATEST = {"schedule": "*/5 * * * *"}
OWES_EACH = {**OWES_LATEST, "misfire": {"policy": "all"}}


async def record_slots(store, job_id, now_us, *states):
    """Store the results of the last slots before now, and return their times."""
    end_us = (now_us // STEP_US + 1) * STEP_US
    slots_us = list(range(end_us - len(states) * STEP_US, end_us, STEP_US))
    for slot_us, state in zip(slots_us, states, strict=True):
        job = await store.get_job(job_id)
        decided = decision(job, claims=(claim(slot_us),), next_us=end_us)
        if state == "missed":
            decided = replace(
                decided, claims=(), unclaimed_slots=(unclaimed(slot_us, state, "misfire"),)
            )
        [answer] = await store.decide("n1", [decided], slot_us)
        if state != "missed":
            result = {"failures": "count", "error": "HTTP 503"} if state == "failed" else {}
            result["park_after"] = job.definition.on_failure.park_after
            times = {"started_us": slot_us, "finished_us": slot_us + 1}
            await store.finish([end(answer.runs[0], state=state, **times, **result)], slot_us)
    return slots_us


async def run_queued(store, now_us):
    """Let all queued runs succeed, and return their slots by job id."""
    slots_by_job = {}
    for run in await end_queued(store, now_us, "succeeded"):
        slots_by_job.setdefault(run.key.job_id, []).append(run.key.slot_us)
    return slots_by_job
