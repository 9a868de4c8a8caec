"""Group commit: results of attempts that end at the same time are stored together."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import islice

from msgspec import Struct
from msgspec.structs import replace

from everbell.domain.ledger.decision import DueJob
from everbell.domain.run import Run
from everbell.engine.loads import Loads
from everbell.engine.service import IDLE_S, Service
from everbell.ports.clock import Clock
from everbell.ports.observer import RunObserver
from everbell.ports.store import Finish, Finished, Marked, OutputChunk, Store

log = logging.getLogger(__name__)

BATCH_MAX = 1000
LOCKED_S = 0.05
"""First pause before retrying a result whose run or job is locked by another process."""
LOCKED_MAX_S = 0.5
NAMED_MAX = 5
"""How many runs one log line names."""


class _End(Struct, frozen=True):
    finish: Finish
    on_stored: Callable[[Finished], None]


class _Begin(Struct, frozen=True):
    run: Run
    at_us: int
    checks_holds: bool
    answer: asyncio.Future[Marked]


class Finisher(Service):
    """Stores starts, waits, output and results, and keeps them until the database confirms them.

    Results of locked runs are retried separately, so they don't delay other runs.
    """

    name = "finisher"

    def __init__(
        self,
        clock: Clock,
        store: Store,
        loads: Loads,
        observer: RunObserver | None = None,
    ) -> None:
        super().__init__(clock)
        self._store = store
        self._loads = loads
        self._observer = observer
        self._begins: list[_Begin] = []
        self._waited: list[Run] = []
        self._chunks: list[OutputChunk] = []
        self._expected: set[Run] = set()
        self._stored_jobs: set[int] | None = None
        self._ends: deque[_End] = deque()
        self._locked: deque[_End] = deque()
        self._locked_pause_s = LOCKED_S
        self._retry_locked_at_s = 0.0
        # How many results and chunks of output were accepted, and stored, since the start.
        self._accepted_ends = self._accepted_chunks = 0
        self._stored_ends = self._stored_chunks = 0
        self._waiters: deque[tuple[tuple[int, int], asyncio.Future[None]]] = deque()

    async def begin(self, run: Run, at_us: int, *, checks_holds: bool) -> bool:
        """Store that the run starts now. Return False if it must not start.

        With ``checks_holds``, it must not if its job is held or stopped either.
        """
        while True:
            answer: asyncio.Future[Marked] = asyncio.get_running_loop().create_future()
            self._begins.append(_Begin(run, at_us, checks_holds, answer))
            self.wake()
            if (marked := await answer) != "busy":
                return marked == "stored"
            await self.clock.sleep(LOCKED_S)

    def waited(self, run: Run) -> None:
        """Store soon which limit a late run has waited for, and do so before its result."""
        self._waited.append(run)
        self.wake()

    def output(self, chunks: list[OutputChunk]) -> None:
        """Store output soon."""
        self._chunks.extend(chunks)
        self._accepted_chunks += len(chunks)
        self.wake()

    def finish(self, finish: Finish, on_stored: Callable[[Finished], None]) -> None:
        """Store the result of an attempt soon, then pass the database's reply to ``on_stored``."""
        self._ends.append(_End(finish, on_stored))
        self._accepted_ends += 1
        self.wake()

    @contextmanager
    def expecting(self, run: Run) -> Iterator[None]:
        """Count an attempt that has ended as unstored, while its result is still being prepared."""
        self._expected.add(run)
        try:
            yield
        finally:
            self._expected.discard(run)

    def unstored_jobs(self) -> set[int]:
        """Return the ids of jobs with runs whose result isn't stored yet."""
        runs = (*self._expected, *(end.finish.run for end in (*self._ends, *self._locked)))
        return {run.key.job_id for run in runs}

    def on_read(self) -> None:
        """Note that a read of due jobs begins. It may not see results that are stored from now."""
        self._stored_jobs = set()

    def outdated(self, due: Iterable[DueJob]) -> set[int]:
        """Return the ids of jobs for which the last read may count ended runs as active.

        Such a job has a result that isn't stored yet, or that was stored after ``on_read``.
        """
        active = {job.id for job in due if job.active}
        return active and active & self.unstored_jobs().union(self._stored_jobs or ())

    async def flush(self) -> None:
        """Wait until everything accepted so far is stored, except results of locked runs."""
        accepted = (self._accepted_ends, self._accepted_chunks)
        if (self._stored_ends, self._stored_chunks) != accepted:
            waiter = asyncio.get_running_loop().create_future()
            self._waiters.append((accepted, waiter))
            await waiter

    async def drain(self) -> None:
        """Wait until everything is stored."""
        await self.flush()
        while self._locked:
            await self.clock.sleep(LOCKED_S)

    async def step(self) -> float:
        """Store one batch of each kind."""
        for checks_holds in (True, False) if self._begins else ():
            await self._store_begins(checks_holds=checks_holds)
        count = len(self._ends)  # later results wait for the next batch, as their output does
        if self._waited:
            waited = self._waited[:]
            await self._store.set_waited_for(waited)
            del self._waited[: len(waited)]
        if self._chunks:
            chunks = self._chunks[:]
            await self._store.append_output(chunks)
            del self._chunks[: len(chunks)]
            self._stored_chunks += len(chunks)
        if count:
            await self._store_ends(self._ends, count)
        if not self._locked:
            self._locked_pause_s = LOCKED_S
            self._retry_locked_at_s = self.clock.monotonic() + LOCKED_S
        elif self.clock.monotonic() >= self._retry_locked_at_s:
            await self._store_ends(self._locked, len(self._locked))
            self._locked_pause_s = min(self._locked_pause_s * 2, LOCKED_MAX_S)
            self._retry_locked_at_s = self.clock.monotonic() + self._locked_pause_s
        self._release_waiters()
        if self._begins or self._waited or self._ends or self._chunks:
            return 0.0
        if self._locked:
            return max(self._retry_locked_at_s - self.clock.monotonic(), 0.0)
        return IDLE_S

    async def _store_begins(self, *, checks_holds: bool) -> None:
        # The answer of a run that was cancelled while it waited is done too. It doesn't start.
        pending = (begin for begin in self._begins if not begin.answer.done())
        batch = [begin for begin in pending if begin.checks_holds == checks_holds][:BATCH_MAX]
        if batch:
            runs = [(begin.run, begin.at_us) for begin in batch]
            answers = await self._store.mark_running(runs, self.clock.now_us(), begins=checks_holds)
            for begin, answer in zip(batch, answers, strict=True):
                if not begin.answer.done():
                    begin.answer.set_result(answer)
        self._begins = [begin for begin in self._begins if not begin.answer.done()]

    async def _store_ends(self, queue: deque[_End], count: int) -> None:
        """Store the first results of a queue; those of locked runs move to a separate queue."""
        batch = list(islice(queue, min(count, BATCH_MAX)))
        now_us = self.clock.now_us()
        answers = await self._store.finish(
            [_clamp_times(end.finish, now_us) for end in batch], now_us
        )
        if queue is self._ends:
            self._stored_ends += len(batch)
        for end, answer in zip(batch, answers, strict=True):
            queue.popleft()
            if answer.outcome == "busy":
                self._locked.append(end)
        stored = [pair for pair in zip(batch, answers, strict=True) if pair[1].outcome != "busy"]
        finishes = [end.finish for end, _ in stored]
        if self._stored_jobs is not None:
            self._stored_jobs.update(finish.run.key.job_id for finish in finishes)
        self._loads.ended(finishes)
        if self._observer is not None:
            self._observer.ended(finishes, [answer for _, answer in stored])
        for end, answer in stored:
            end.on_stored(answer)
        if refused := [end.finish.run for end, answer in stored if answer.outcome == "stale"]:
            await self._log_refused(refused)

    async def _log_refused(self, refused: list[Run]) -> None:
        """Log why the database refused the results of these runs."""
        jobs = await self._store.get_jobs(sorted({run.key.job_id for run in refused}))
        existing_ids = {job.id for job in jobs}
        if taken_over := [run.id for run in refused if run.key.job_id in existing_ids]:
            log.warning(
                "refused late results: another node took over runs %s", _format_ids(taken_over)
            )
        if deleted := [run.id for run in refused if run.key.job_id not in existing_ids]:
            log.info("discarded results of runs whose jobs were deleted: %s", _format_ids(deleted))

    def _release_waiters(self) -> None:
        """Wake the callers of ``flush`` whose results and output are all stored."""
        ends = self._stored_ends
        chunks = self._stored_chunks
        while self._waiters and self._waiters[0][0][0] <= ends and self._waiters[0][0][1] <= chunks:
            _, waiter = self._waiters.popleft()
            if not waiter.done():
                waiter.set_result(None)


def _clamp_times(finish: Finish, now_us: int) -> Finish:
    """Correct the times of a result if the clock was ahead when the attempt ended.

    The clock may have been corrected while the result waited for the database. Following runs and
    retries keep their distance from the end.
    """
    ahead_us = finish.finished_us - now_us
    if ahead_us <= 0:
        return finish
    return replace(
        finish,
        started_us=None if finish.started_us is None else min(finish.started_us, now_us),
        finished_us=now_us,
        next_due_us=None if finish.next_due_us is None else finish.next_due_us - ahead_us,
        then=tuple(replace(run, due_us=run.due_us - ahead_us) for run in finish.then),
    )


def _format_ids(ids: list[str]) -> str:
    more = f" and {len(ids) - NAMED_MAX} more" if len(ids) > NAMED_MAX else ""
    return ", ".join(ids[:NAMED_MAX]) + more
