"""Lets runs that end together share what they read and write about their jobs' health.

Before the engine stores the end of a run, it may read the job's *facts* for an alert: its latest
runs, holds and so on. It may also *note* the run: add its key to the job's stored health record,
so that the next check doesn't overlook it. After a retry of failed work, hundreds of runs of one
job can end together. Without sharing, each would read all the others, and each write of the job's
record would make the other runs repeat their writes.
"""

from typing import NamedTuple

from msgspec.structs import replace

from everbell.core.batching import Batches
from everbell.core.health.health import Examiner
from everbell.core.health.records import note_end
from everbell.domain.health.facts import Facts
from everbell.domain.job import Job
from everbell.domain.run import RunKey
from everbell.ports.store import Store


class _FactsRequest(NamedTuple):
    job: Job
    now_us: int


class Ends:
    """Reads and writes the health of jobs for runs that are ending. Methods raise StoreError."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._notes = Batches(self._note)
        self._reads = Batches(self._read)

    async def note(self, key: RunKey) -> None:
        """Note a run that is about to end, as ``note_end`` does."""
        await self._notes.ask(key, group=key.job_id)

    async def _note(self, keys: list[RunKey]) -> list[None]:
        await note_end(self._store, *keys)
        return [None] * len(keys)

    async def facts(self, job: Job, now_us: int) -> Facts:
        """Return a job's facts, which are read after this call has begun.

        In a long series of failures, it doesn't search back for the first one. That takes further
        queries, and deciding whether an alert has news doesn't need the start of the series.
        """
        return await self._reads.ask(_FactsRequest(job, now_us))

    async def _read(self, requests: list[_FactsRequest]) -> list[Facts]:
        in_order = sorted(requests, key=lambda request: request.now_us)
        latest_jobs = {request.job.id: request.job for request in in_order}
        examiner = Examiner(self._store, in_order[-1].now_us, read_back=0)
        all_facts = await examiner.facts_of(list(latest_jobs.values()))
        facts_by_job = {facts.job.id: facts for facts in all_facts}
        # Requests for one job share its facts, but each gets back the `Job` as it passed it in.
        return [replace(facts_by_job[request.job.id], job=request.job) for request in requests]
