"""A diamond of jobs in the API's test world, which has no node: extract, orders, stock, report."""

from everbell.core.pipelines.needed import needs_of
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.ledger.decision import DueJob
from everbell.domain.ledger.planner import PlannerOptions, plan
from everbell.domain.pipelines.needs import refusal
from everbell.domain.runs.waiting import Wait
from everbell.domain.times import US
from support.contracts.making import end

HOURLY = "0 * * * *"
NEEDS = {
    "extract": (),
    "orders": ("extract",),
    "stock": ("extract",),
    "report": ("orders", "stock"),
}


def job_body(name, *needs, **fields):
    """Return an hourly job as the API takes it."""
    body = {"name": name, "schedule": HOURLY, "action": {"kind": "command", "argv": ["true"]}}
    return body | ({"needs": {"jobs": needs}} if needs else {}) | fields


async def failed_diamond(world, *, gives_up=False):
    """Let the first slot pass, in which ``stock`` fails; return the ids of the runs by job."""
    store, ids = world.store, {}
    made = await world.local.post("/jobs", [job_body(name, *of) for name, of in NEEDS.items()])
    jobs = await store.get_jobs([it["id"] for it in made.data])
    now_us = world.clock.us = jobs[0].next_slot_us
    for job in jobs:
        due = DueJob(id=job.id, version=1, project_id=job.project_id, next_slot_us=now_us, active=0)
        schedule = compile_schedule(job.definition, job.uuid, job.created_us)
        options = PlannerOptions(look_ahead_us=0, grace_us=US, waits=Wait.NODE)
        await store.decide(
            "n1", [plan(due, job.definition, schedule, now_us, options).decision], now_us
        )
        ids[job.name] = f"{job.id}-{now_us}"
    for job in jobs if gives_up else jobs[:-1]:
        waiting = [it.key for it in await store.waiting_runs(now_us, 9) if it.key.job_id == job.id]
        await store.advance(waiting, now_us)
        [run] = await store.take_queued("n1", now_us, 1)
        result = {"started_us": now_us, "finished_us": now_us + 1}
        if job.name == "stock":
            result |= {"state": "failed", "code": 1, "error": "exit code 1"}
        elif unmet := refusal(await needs_of(store, job, run.key)):
            result |= {
                "state": "failed",
                "reason": "needs",
                "error": unmet.error,
                "started_us": None,
            }
        await store.finish([end(run, **result)], now_us)
    world.clock.us += 600 * US
    return ids
