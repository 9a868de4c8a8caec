"""Lets runs of one job that end together share what they read and write about its health.

Before the engine stores the end of a run, it may read the job's facts for an alert
(``Examiner.facts``), and note the run in the job's record (``note_end``). After a retry of failed
work, hundreds of runs can end together. Without sharing, each run would read all the others, and
each write of the job's record would make the other runs repeat their writes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Generic, NamedTuple, TypeVar

from msgspec.structs import replace

from everbell.core.health.health import Examiner
from everbell.core.health.records import note_end
from everbell.domain.health.health import Facts
from everbell.domain.job import Job
from everbell.domain.run import RunKey
from everbell.ports.store import Store

Request = TypeVar("Request")
Answer = TypeVar("Answer")


@dataclass(slots=True)
class _Queue(Generic[Request, Answer]):
    """The requests for one job that wait for an answer, and the lock that serializes calls."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    waiting: dict[asyncio.Future[Answer], Request] = field(default_factory=dict)


class _Batches(Generic[Request, Answer]):
    """Makes one call at a time for each job, for all requests that came before the call began."""

    def __init__(self, call: Callable[[list[Request]], Awaitable[Answer]]) -> None:
        self._call = call
        self._queues: dict[int, _Queue[Request, Answer]] = {}

    async def ask(self, job_id: int, request: Request) -> Answer:
        """Return the answer of the first call that begins after this request.

        If a call fails, only the request that made it gets the error, and the next waiting request
        calls again for the others.
        """
        queue = self._queues.setdefault(job_id, _Queue())
        own_answer = asyncio.Future[Answer]()
        queue.waiting[own_answer] = request
        try:
            async with queue.lock:
                # An earlier holder of the lock may have made the call for this request too.
                if not own_answer.done():
                    batch = [future for future in queue.waiting if not future.done()]
                    answer = await self._call([queue.waiting[future] for future in batch])
                    for future in batch:
                        future.set_result(answer)
            return own_answer.result()
        finally:
            del queue.waiting[own_answer]
            if not queue.waiting:
                del self._queues[job_id]


class _FactsRequest(NamedTuple):
    job: Job
    now_us: int


class Ends:
    """Reads and writes the health of jobs for runs that are ending. Methods raise StoreError."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._notes = _Batches[RunKey, None](lambda keys: note_end(store, *keys))
        self._reads = _Batches(self._read)

    async def note(self, key: RunKey) -> None:
        """Note a run that is about to end, as ``note_end`` does."""
        await self._notes.ask(key.job_id, key)

    async def facts(self, job: Job, now_us: int) -> Facts:
        """Return a job's facts, which are read after this call has begun.

        In a long series of failures, it doesn't search back for the first one.
        """
        shared_facts = await self._reads.ask(job.id, _FactsRequest(job, now_us))
        return replace(shared_facts, job=job)

    async def _read(self, requests: list[_FactsRequest]) -> Facts:
        latest = max(requests, key=lambda request: request.now_us)
        return await Examiner(self._store, latest.now_us, read_back=0).facts(latest.job)
