"""Ends queued runs in a store, as a node would."""

from everbell.domain.work.undone import listing_of
from everbell.ports.store import Finish


async def end_queued(store, now_us, state="failed", *, lists=True, code=None):
    """End all runs that are due, and return them. Without ``lists``, the node is of release 1.2."""
    ended = []
    while runs := await store.take_queued("n1", now_us, 1000):
        jobs = {
            job.id: job for job in await store.get_jobs(sorted({run.key.job_id for run in runs}))
        }
        finishes = [
            Finish(
                run=run,
                state=state,
                code=code,
                started_us=now_us,
                finished_us=now_us,
                error="" if state == "succeeded" else "HTTP 503 <b>down</b>",
                listing=listing_of(run, jobs[run.key.job_id].definition, state) if lists else "no",
            )
            for run in runs
        ]
        ended += [answer.run for answer in await store.finish(finishes, now_us)]
    return ended
