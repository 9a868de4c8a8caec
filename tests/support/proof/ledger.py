"""Reads all stored runs through the store's interface."""

from everbell.ports.store import JobFilter, Page, RunFilter, Store
from support.proof.checker import Ledger


async def read_ledger(store: Store, now_us: int) -> Ledger:
    """Return everything in the store."""
    rows = []
    before = None
    while True:
        page = await store.list_runs(RunFilter(), 1000, before)
        rows += page
        if len(page) < 1000:
            break
        before = page[-1].key
    jobs, _ = await store.list_jobs(JobFilter(), Page(limit=10_000))
    return Ledger(
        rows=rows,
        jobs=jobs,
        versions={job.id: await store.job_versions(job.id) for job in jobs},
        attempts={row.key: await store.attempts(row.key) for row in rows if row.attempt > 1},
        read_us=now_us,
    )
