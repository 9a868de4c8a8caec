"""Writes results and output so that their content can't stop a node, or delay other results.

The results of nodes, agents and pings all take these two steps:

1. ``storable_result`` cleans each text and number. The stores rely on that.
2. If the database still refuses a batch because of its content, ``ResultWriter`` halves the batch
   until the refused item is alone. It then stores that item with a note in place of its texts.

Errors that say nothing about the content, such as an outage, pass through to the caller. The caller
repeats the whole batch later, which is safe although a part of it may be stored already.
"""

import contextlib
import logging
from collections.abc import Sequence

from msgspec.structs import replace

from everbell.domain.errors import ContentRefused
from everbell.domain.reasons import read_reason
from everbell.domain.remembered import FOREVER_US
from everbell.domain.run import NewRun, RunKey
from everbell.domain.storable import storable_number, storable_text
from everbell.ports.store import Finish, Finished, OutputChunk, Store

log = logging.getLogger(__name__)

TEXT_MAX = 10_000
"""The most characters of an error or a reason. Every list of runs reads these texts."""
CPU_MS_MAX = 2**40
"""35 years. Reports add up the CPU time of millions of runs, and the sum must fit into 64 bits."""
REFUSED_TEXT = "the database refused the text of this result; see the node's log"
REFUSED_OUTPUT = b"[output refused by the database]\n"


def storable_result(finish: Finish) -> Finish:
    """Return a result whose texts and numbers fit into all databases."""
    if finish.then:
        finish = replace(finish, then=tuple(map(_storable_follower, finish.then)))
    if _is_plain(finish):
        return finish
    return replace(
        finish,
        started_us=_storable_time(finish.started_us),
        finished_us=_storable_time(finish.finished_us) or 0,
        next_due_us=_storable_time(finish.next_due_us),
        code=storable_number(finish.code),
        error=storable_text(finish.error, TEXT_MAX),
        reason=storable_text(finish.reason, TEXT_MAX),
        output_bytes=storable_number(finish.output_bytes, 0) or 0,
        cpu_ms=storable_number(finish.cpu_ms, 0, CPU_MS_MAX),
        memory_bytes=storable_number(finish.memory_bytes, 0),
        park_after=storable_number(finish.park_after, 0) or 0,
    )


def _is_plain(finish: Finish) -> bool:
    """Return whether a result certainly needs no cleaning. Nearly every success is like that."""
    if finish.error or finish.reason or finish.park_after:
        return False
    for amount in (finish.code, finish.output_bytes, finish.cpu_ms, finish.memory_bytes):
        # `CPU_MS_MAX` is the lowest of their limits.
        if amount is not None and not (type(amount) is int and 0 <= amount <= CPU_MS_MAX):
            return False
    for at_us in (finish.started_us, finish.finished_us, finish.next_due_us):
        if at_us is not None and not (type(at_us) is int and 0 <= at_us <= FOREVER_US):
            return False
    return True


def _storable_time(at_us: int | None) -> int | None:
    # A later time would fit, but no interface could show it.
    return storable_number(at_us, 0, FOREVER_US)


def _storable_follower(run: NewRun) -> NewRun:
    return replace(
        run,
        due_us=_storable_time(run.due_us) or 0,
        reason=storable_text(run.reason, TEXT_MAX),
        input=storable_text(run.input),  # JSON, which can't be cut
    )


class ResultWriter:
    """Stores batches of results and of output, even if the database refuses some of their items."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._stuck: set[RunKey] = set()
        """The runs whose notes were refused too, so that their repeats don't fill the log."""

    async def finish(self, finishes: Sequence[Finish], now_us: int) -> list[Finished]:
        """Store results from ``storable_result``, and answer each. Raises StoreError."""
        try:
            answers = await self._store.finish(finishes, now_us)
        except ContentRefused as error:
            if len(finishes) == 1:
                return [await self._finish_with_note(finishes[0], now_us, error)]
        else:
            if self._stuck:
                self._stuck.difference_update(finish.run.key for finish in finishes)
            return answers
        middle = len(finishes) // 2
        first_answers = await self.finish(finishes[:middle], now_us)
        return first_answers + await self.finish(finishes[middle:], now_us)

    async def _finish_with_note(
        self, finish: Finish, now_us: int, refusal: ContentRefused
    ) -> Finished:
        """Store a refused result without its texts. Answer ``busy`` if that is refused too."""
        run = finish.run
        # The code of a reason stays, because health and `why` decide by it.
        with_note = replace(
            finish, error=REFUSED_TEXT, reason=read_reason(finish.reason).code or ""
        )
        try:
            [answer] = await self._store.finish([with_note], now_us)
        except ContentRefused as error:
            # So the texts weren't the cause. The result waits, like that of a locked run.
            if run.key not in self._stuck:
                log.warning("run %s: the database refuses its result, retrying: %s", run.id, error)
            self._stuck.add(run.key)
            return Finished(outcome="busy")
        self._stuck.discard(run.key)
        log.warning("run %s: stored its result without its texts: %s", run.id, refusal)
        return answer

    async def append_output(self, chunks: Sequence[OutputChunk]) -> None:
        """Store output. Raises StoreError."""
        try:
            await self._store.append_output(chunks)
        except ContentRefused as error:
            if len(chunks) == 1:
                await self._append_note(chunks[0], error)
                return
            middle = len(chunks) // 2
            await self.append_output(chunks[:middle])
            await self.append_output(chunks[middle:])

    async def _append_note(self, chunk: OutputChunk, refusal: ContentRefused) -> None:
        """Store a note in place of a refused chunk, or else drop it: results wait for output."""
        log.warning(
            "run %s: dropped %d bytes of output: %s", chunk.key.id, len(chunk.data), refusal
        )
        # A longer note would overlap the next chunk.
        note = replace(chunk, data=REFUSED_OUTPUT[: len(chunk.data)])
        with contextlib.suppress(ContentRefused):
            await self._store.append_output([note])
