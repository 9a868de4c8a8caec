"""Writes what happens to this node's runs to the database, many runs in one write.

The run loop and its attempts hand over three kinds of facts: the *start* of a run that must be
stored before its action, *output*, and the *result* of an attempt. Whatever arrives while one write
is in progress goes into the next one.

The database answers each start and result with ``stored``, ``busy`` or ``stale``. *Busy* means that
another process has locked the run or its job, so the write is repeated later. *Stale* means that
the run is no longer this node's, so the write is discarded. ``result_writer`` handles content that
the database refuses.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import chain, islice

from msgspec import Struct
from msgspec.structs import replace

from everbell.domain.ledger.decision import DueJob
from everbell.domain.run import Run
from everbell.engine.base.loads import Loads
from everbell.engine.base.service import IDLE_S, Service
from everbell.engine.results.result_writer import ResultWriter, storable_result
from everbell.ports.clock import Clock
from everbell.ports.observer import RunObserver
from everbell.ports.store import Finish, Finished, OutputChunk, Store, WriteOutcome

log = logging.getLogger(__name__)

BATCH_MAX = 1000
"""The most starts, or results, in one write."""
OUTPUT_BYTES_MAX = 2 * 1024 * 1024
"""A write of output ends with the chunk that reaches this size. That takes two seconds at
10 Mbit/s. A write that is too large for the database's timeout would fail at every repeat."""
LOCKED_S = 0.05
"""First pause before retrying a result whose run or job is locked by another process."""
LOCKED_MAX_S = 0.5
"""That pause doubles up to this limit."""
NAMED_MAX = 5
"""How many runs one log line names."""


class _End(Struct, frozen=True):
    """A result that isn't stored yet, and what to call with the database's answer."""

    finish: Finish
    on_stored: Callable[[Finished], None]


class _Begin(Struct, frozen=True):
    """A start that isn't stored yet. Its attempt waits for ``answer``."""

    run: Run
    at_us: int
    checks_holds: bool
    answer: asyncio.Future[WriteOutcome]


class _Flush(Struct, frozen=True, kw_only=True):
    """A call of ``flush``. It returns when the totals of stored results and chunks reach these."""

    ends: int
    chunks: int
    waiter: asyncio.Future[None]


class Finisher(Service):
    """Stores starts, output and results, and keeps them until the database confirms them.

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
        self._writer = ResultWriter(store)
        self._loads = loads
        self._observer = observer
        # What the next step stores.
        self._begins: list[_Begin] = []
        self._chunks: list[OutputChunk] = []
        self._ends: deque[_End] = deque()
        # Results that the database has answered with "busy".
        self._locked: deque[_End] = deque()
        self._locked_pause_s = LOCKED_S
        self._retry_locked_at_s = 0.0
        # For ``outdated``: runs whose result is being prepared, and the jobs whose results were
        # stored since ``on_read``. None = this node has never read due jobs, so it needs no list.
        self._expected: set[Run] = set()
        self._jobs_stored_since_read: set[int] | None = None
        # For ``flush``: how many results and chunks have left their queues since the node started.
        self._stored_ends = 0
        self._stored_chunks = 0
        self._flushes: deque[_Flush] = deque()

    async def begin(self, run: Run, at_us: int, *, checks_holds: bool) -> bool:
        """Store that the run starts now. Return False if it must not start.

        It must not start if it is no longer this node's. With ``checks_holds``, it also must not
        start if its job is held or stopped.
        """
        while True:
            answer: asyncio.Future[WriteOutcome] = asyncio.get_running_loop().create_future()
            self._begins.append(_Begin(run, at_us, checks_holds, answer))
            self.wake()
            outcome = await answer
            if outcome != "busy":
                return outcome == "stored"
            await self.clock.sleep(LOCKED_S)

    def output(self, chunks: list[OutputChunk]) -> None:
        """Store output soon."""
        self._chunks.extend(chunks)
        self.wake()

    def finish(self, finish: Finish, on_stored: Callable[[Finished], None]) -> None:
        """Store the result of an attempt soon, then pass the database's reply to ``on_stored``."""
        self._ends.append(_End(storable_result(finish), on_stored))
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
        job_ids = {end.finish.run.key.job_id for end in chain(self._ends, self._locked)}
        job_ids.update(run.key.job_id for run in self._expected)
        return job_ids

    def on_read(self) -> None:
        """Note that a read of due jobs begins. It may not see results that are stored from now."""
        self._jobs_stored_since_read = set()

    def outdated(self, due: Iterable[DueJob]) -> set[int]:
        """Return the ids of jobs for which the last read may count ended runs as active.

        Such a job has a result that isn't stored yet, or that was stored after ``on_read``.
        """
        with_active_runs = {job.id for job in due if job.active}
        if not with_active_runs:
            return set()
        with_recent_results = self.unstored_jobs().union(self._jobs_stored_since_read or ())
        return with_active_runs & with_recent_results

    async def flush(self) -> None:
        """Wait until the output and the results so far are stored, except those of locked runs."""
        if not self._ends and not self._chunks:
            return
        flush = _Flush(
            ends=self._stored_ends + len(self._ends),
            chunks=self._stored_chunks + len(self._chunks),
            waiter=asyncio.get_running_loop().create_future(),
        )
        self._flushes.append(flush)
        await flush.waiter

    async def drain(self) -> None:
        """Wait until everything is stored."""
        await self.flush()
        while self._locked:
            await self.clock.sleep(LOCKED_S)

    async def step(self) -> float:
        """Store one batch of each kind."""
        if self._begins:
            await self._store_begins(checks_holds=True)
            await self._store_begins(checks_holds=False)
        # A result must not be stored before its output, so later results wait for the next step.
        end_count = len(self._ends)
        if self._chunks:
            await self._store_output()
        if end_count:
            await self._store_ends(self._ends, end_count)
        if not self._locked:
            self._locked_pause_s = LOCKED_S
            self._retry_locked_at_s = self.clock.monotonic() + LOCKED_S
        elif self.clock.monotonic() >= self._retry_locked_at_s:
            await self._retry_locked()
        self._complete_flushes()

        if self._begins or self._ends or self._chunks:
            return 0.0
        if self._locked:
            return max(self._retry_locked_at_s - self.clock.monotonic(), 0.0)
        return IDLE_S

    async def _store_output(self) -> None:
        """Store the output so far. What arrives meanwhile waits for the next step."""
        for batch in _output_batches(self._chunks):
            await self._writer.append_output(batch)
            del self._chunks[: len(batch)]
            self._stored_chunks += len(batch)

    async def _retry_locked(self) -> None:
        await self._store_ends(self._locked, len(self._locked))
        self._locked_pause_s = min(self._locked_pause_s * 2, LOCKED_MAX_S)
        self._retry_locked_at_s = self.clock.monotonic() + self._locked_pause_s

    async def _store_begins(self, *, checks_holds: bool) -> None:
        """Store one batch of the starts with this value of ``checks_holds``, and answer them."""
        # The answer of a run that was cancelled while it waited is done too. It doesn't start.
        pending = (begin for begin in self._begins if not begin.answer.done())
        batch = [begin for begin in pending if begin.checks_holds == checks_holds][:BATCH_MAX]
        if batch:
            runs = [(begin.run, begin.at_us) for begin in batch]
            answers = await self._store.mark_running(runs, begins=checks_holds)
            for begin, answer in zip(batch, answers, strict=True):
                if not begin.answer.done():
                    begin.answer.set_result(answer)
        self._begins = [begin for begin in self._begins if not begin.answer.done()]

    async def _store_ends(self, queue: deque[_End], count: int) -> None:
        """Store the first results of a queue; those of locked runs move to a separate queue."""
        batch = list(islice(queue, min(count, BATCH_MAX)))
        now_us = self.clock.now_us()
        finishes = [_clamp_times(end.finish, now_us) for end in batch]
        answers = await self._writer.finish(finishes, now_us)
        if queue is self._ends:
            self._stored_ends += len(batch)
        answered: list[tuple[_End, Finished]] = []
        for end, answer in zip(batch, answers, strict=True):
            queue.popleft()
            if answer.outcome == "busy":
                self._locked.append(end)
            else:
                answered.append((end, answer))
        self._announce(answered)
        if refused := [end.finish.run for end, answer in answered if answer.outcome == "stale"]:
            await self._log_refused(refused)

    def _announce(self, answered: list[tuple[_End, Finished]]) -> None:
        """Pass results that the database has stored or refused to everything that follows them."""
        finishes = [end.finish for end, _ in answered]
        if self._jobs_stored_since_read is not None:
            self._jobs_stored_since_read.update(finish.run.key.job_id for finish in finishes)
        self._loads.ended(finishes)
        if self._observer is not None:
            self._observer.ended(finishes, [answer for _, answer in answered])
        for end, answer in answered:
            end.on_stored(answer)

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

    def _complete_flushes(self) -> None:
        """Wake the callers of ``flush`` whose results and output are all stored."""
        while self._flushes:
            oldest = self._flushes[0]
            if oldest.ends > self._stored_ends or oldest.chunks > self._stored_chunks:
                return
            self._flushes.popleft()
            if not oldest.waiter.done():  # its caller may have been cancelled
                oldest.waiter.set_result(None)


def _output_batches(chunks: Iterable[OutputChunk]) -> list[list[OutputChunk]]:
    """Split output into writes of about ``OUTPUT_BYTES_MAX``, in its order."""
    batches: list[list[OutputChunk]] = []
    free_bytes = 0
    for chunk in chunks:
        if free_bytes <= 0:
            batches.append([])
            free_bytes = OUTPUT_BYTES_MAX
        batches[-1].append(chunk)
        free_bytes -= len(chunk.data)
    return batches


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
