"""Sends a run's output: at once as text, or live as server-sent events."""

import codecs
from collections.abc import AsyncGenerator, AsyncIterator

from msgspec.structs import replace

from everbell.api.call import Call
from everbell.domain.errors import EverbellError
from everbell.domain.job import Job
from everbell.domain.run import Run
from everbell.domain.runs.states import FINAL
from everbell.ports.store import OutputChunk
from everbell.serving.events import event
from everbell.usecases.context import Services
from everbell.usecases.rights.credentials import check_still_valid
from everbell.usecases.runs import output_lines, run_views, runs
from everbell.usecases.runs.held_back import note_on_output

POLL_S = 0.25
RECHECK_S = 1.0
"""Interval for checking that the key of an open stream wasn't revoked."""

KEEP_ALIVE_S = 15.0
"""Interval for comments that keep idle streams open, because proxies close silent connections."""

LOOK_BACK_BYTES = 65_536
"""How far back a character may begin, because the other stream can write between its bytes."""


async def plain(services: Services, run: Run, attempt: int, offset: int) -> AsyncIterator[bytes]:
    """Yield an attempt's output from a byte offset on."""
    async for chunk in output_lines.chunks(services, run, attempt, offset):
        if piece := _from_offset(chunk, offset):
            yield piece.data


async def follow(
    call: Call, run: Run, job: Job | None, *, start: tuple[int, int], only: int | None
) -> AsyncGenerator[bytes]:
    """Yield ``output`` events until the run is final, then one ``end`` event with the run.

    An event's id is the attempt and the byte offset after it, such as ``2-4096``; each attempt
    starts at offset 0. Sent as Last-Event-ID, it resumes the stream without a gap, even across
    retries; ``start`` is such a pair. ``only`` ends with that attempt. If the key is revoked or
    expires meanwhile, the stream ends with an ``error`` event.
    """
    services = call.services
    attempt, offset = start
    silent_s = 0.0
    unchecked_s = 0.0
    sent_note = ""  # the latest one of this attempt
    # Servers send the headers with the first bytes, so send some before there is output.
    yield b": following\n\n"
    try:
        decoders = await _decoders_at(services, run, attempt, offset)
        while True:
            # Read the state before the output, so that the output of an ended run is complete.
            run = await runs.get(services, call.actor, run.id)
            wrote = False
            async for text, end in _events(services, run, attempt, offset, decoders):
                wrote = True
                offset = end
                yield text
            note = "" if wrote else await note_on_output(services, run, attempt, offset)
            if note and note != sent_note:
                sent_note = note
                yield _note_event(note, attempt, offset)
            if run.attempt > attempt and only is None and not wrote:
                attempt += 1
                offset = 0
                decoders = _Decoders()
                sent_note = ""
                continue
            if not wrote and (run.state in FINAL or run.attempt > attempt):
                yield event("end", run_views.run(run, job))
                return
            silent_s = 0.0 if wrote else silent_s + POLL_S
            if silent_s >= KEEP_ALIVE_S:
                silent_s = 0.0
                yield b": still here\n\n"
            if not wrote:
                await services.clock.sleep(POLL_S)
            unchecked_s += POLL_S
            if unchecked_s >= RECHECK_S:
                unchecked_s = 0.0
                await check_still_valid(services, call.actor)
    except EverbellError as error:
        # The response has started, so report the error in the stream.
        yield event("error", {"code": error.code, "detail": error.message})


def _note_event(note: str, attempt: int, offset: int) -> bytes:
    # Released clients take an event with an unknown name for an error, but ignore unknown fields.
    # So the note travels as a piece of output without text.
    shown = {"attempt": attempt, "offset": offset, "stream": "out", "text": "", "note": note}
    return event("output", shown, f"{attempt}-{offset}")


class _Decoders:
    """One incremental UTF-8 decoder per stream, because chunks may end within a character."""

    def __init__(self) -> None:
        self._make = codecs.getincrementaldecoder("utf-8")
        self._by_stream: dict[str, codecs.IncrementalDecoder] = {}

    def decode(self, stream: str, data: bytes) -> str:
        """Return the complete text so far; invalid UTF-8 becomes U+FFFD."""
        decoder = self._by_stream.setdefault(stream, self._make(errors="replace"))
        return decoder.decode(data)


async def _decoders_at(services: Services, run: Run, attempt: int, offset: int) -> _Decoders:
    """Return decoders that have the first bytes of a character that continues after the offset."""
    decoders = _Decoders()
    if offset == 0:
        return decoders
    for chunk in await runs.output(services, run, attempt, max(0, offset - LOOK_BACK_BYTES)):
        if chunk.offset < offset:
            decoders.decode(chunk.stream, chunk.data[: offset - chunk.offset])
    return decoders


async def _events(
    services: Services, run: Run, attempt: int, offset: int, decoders: _Decoders
) -> AsyncIterator[tuple[bytes, int]]:
    chunks = await runs.output(services, run, attempt, offset)
    for chunk in chunks:
        if (piece := _from_offset(chunk, offset)) is None:
            continue
        end = piece.offset + len(piece.data)
        text = decoders.decode(piece.stream, piece.data)
        shown = {"attempt": attempt, "offset": piece.offset, "stream": piece.stream, "text": text}
        yield event("output", shown, f"{attempt}-{end}"), end


def _from_offset(chunk: OutputChunk, offset: int) -> OutputChunk | None:
    """Return a chunk without its bytes before the offset; None = no byte is left."""
    skip = max(0, offset - chunk.offset)
    if skip >= len(chunk.data):
        return None
    return replace(chunk, offset=chunk.offset + skip, data=chunk.data[skip:])
