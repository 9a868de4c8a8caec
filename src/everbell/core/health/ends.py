"""Lets runs of one job that end together share what they read and write about its health.

After a retry of failed work, hundreds of runs can end together. Without sharing, each run would
read all the others, and each write of the job's record would make the other runs repeat their
writes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from msgspec.structs import replace

from everbell.core.health.health import Examiner, note_end
from everbell.domain.health.health import Facts
from everbell.domain.job import Job
from everbell.domain.run import RunKey
from everbell.ports.store import Store

Request = TypeVar("Request")
Answer = TypeVar("Answer")


@dataclass(slots=True)
class _Line(Generic[Request, Answer]):
    """The requests for one job that wait for an answer, and the lock that serializes calls."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    waiting: dict[asyncio.Future[Answer], Request] = field(default_factory=dict)


class _Batches(Generic[Request, Answer]):
    """Makes one call at a time for each job, for all requests that came before the call began."""

    def __init__(self, call: Callable[[list[Request]], Awaitable[Answer]]) -> None:
        self._call = call
        self._lines: dict[int, _Line[Request, Answer]] = {}

    async def ask(self, job_id: int, request: Request) -> Answer:
        line = self._lines.setdefault(job_id, _Line())
        own_answer = asyncio.Future[Answer]()
        line.waiting[own_answer] = request
        try:
            async with line.lock:
                if not own_answer.done():
                    batch = [future for future in line.waiting if not future.done()]
                    answer = await self._call([line.waiting[future] for future in batch])
                    for future in batch:
                        future.set_result(answer)
            return own_answer.result()
        finally:
            del line.waiting[own_answer]
            if not line.waiting:
                del self._lines[job_id]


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
        return replace(await self._reads.ask(job.id, (job, now_us)), job=job)

    async def _read(self, requests: list[tuple[Job, int]]) -> Facts:
        job, now_us = max(requests, key=lambda request: request[1])
        return await Examiner(self._store, now_us, read_back=0).facts(job)
