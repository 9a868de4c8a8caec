"""The output of a run as lines, each with its number and time."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import NamedTuple

from everbell.core.attempts.output import end_of_text, readable
from everbell.core.health import failures
from everbell.domain.attempts.terminal import last_drawn
from everbell.domain.run import Run
from everbell.ports.store import OutputChunk
from everbell.usecases.context import Actor, Services, require_on
from everbell.usecases.runs.runs import output

LINE_BYTES = 4000
"""How much of one line is kept."""
_END_BYTES = 300
"""How much of the end of a longer line is kept too: an error may follow a long row of dots."""


END_BYTES = 4096
"""How much of a run's output ``end_of_output`` reads."""


class Line(NamedTuple):
    """A line without its end. ``offset``: of its first byte. ``cut``: bytes that are left out.

    A line that is too long begins at its last carriage return.
    """

    offset: int
    stream: str
    at_us: int
    data: bytes
    cut: int = 0

    @property
    def end(self) -> bytes:
        """The last of the bytes that are left out."""
        return b""


class _CutLine(Line):
    """A line with its end, which is not a field because programs unpack ``Line``."""

    end: bytes = b""


class Splitter:
    """Splits chunks into lines. ``open`` is the last line, while its end hasn't arrived."""

    def __init__(self) -> None:
        self.open: Line | None = None

    def feed(self, chunk: OutputChunk) -> list[Line]:
        """Return the lines that end in a chunk."""
        ended = []
        offset = chunk.offset
        if self.open is not None and "result" in {chunk.stream} - {self.open.stream}:
            ended = [self.open]
            self.open = None
        *parts, rest = chunk.data.split(b"\n")
        for part in parts:
            ended.append(self._with(chunk, offset, part))
            offset = offset + len(part) + 1
            self.open = None
        if rest:
            self.open = self._with(chunk, offset, rest)
        return ended

    def _with(self, chunk: OutputChunk, offset: int, part: bytes) -> Line:
        line = self.open or Line(offset, chunk.stream, chunk.at_us, b"")
        if len(line.data) + len(part) <= LINE_BYTES and not line.cut:
            return line._replace(data=line.data + part)
        # A progress bar draws itself again after each carriage return; its last state matters.
        known = (line.end if line.cut else line.data) + part
        if start := last_drawn(known):
            line = Line(*line[:3], b"")
            part = known[start:]
        kept = part[: LINE_BYTES - len(line.data)]
        made = _CutLine(*line[:3], line.data + kept, line.cut + len(part) - len(kept))
        made.end = (line.end + part[len(kept) :])[-_END_BYTES:]
        return made


async def chunks(
    services: Services, run: Run, attempt: int, offset: int = 0
) -> AsyncIterator[OutputChunk]:
    """Yield the stored output of an attempt from a byte offset on."""
    while found := await output(services, run, attempt, offset):
        for chunk in found:
            yield chunk
        offset = found[-1].offset + len(found[-1].data)


class Excerpt(NamedTuple):
    """Lines from the number ``first`` on, of ``total`` lines with ``size`` bytes.

    ``resume``: the offset of the first line that hasn't ended, where following continues.
    """

    lines: list[Line]
    first: int
    total: int
    size: int
    resume: int


async def excerpt(
    services: Services, run: Run, attempt: int, before: int | None, most: tuple[int, int]
) -> Excerpt:
    """Return the last lines before a byte offset; None = before the end.

    ``most``: how many lines, and how many of their bytes.
    """
    splitter = Splitter()
    lines = list[Line]()
    skipped = 0
    later = 0
    size = 0
    async for chunk in chunks(services, run, attempt):
        size = chunk.offset + len(chunk.data)
        ended = await services.offload.run(splitter.feed, chunk)
        lines += [it for it in ended if before is None or it.offset < before]
        later += sum(before is not None and it.offset >= before for it in ended)
        skipped = skipped + max(0, len(lines) - most[0])
        lines = lines[-most[0] :]
    if splitter.open is not None and before is None:
        lines.append(splitter.open)
    total = skipped + len(lines) + later + (splitter.open is not None and before is not None)
    length = sum(len(line.data) for line in lines)
    while length > most[1] and len(lines) > 1:
        length = length - len(lines.pop(0).data)
        skipped = skipped + 1
    return Excerpt(lines, skipped + 1, total, size, splitter.open.offset if splitter.open else size)


async def last_line(services: Services, actor: Actor, run: Run) -> str:
    """Return the cause in a failed run's error output, or the last line of a check; "" = none."""
    require_on(actor, "read", run)
    return await failures.last_line(services.store, run)


async def end_of_output(services: Services, actor: Actor, run: Run, lines: int) -> str:
    """Return the last lines of a run's output, as a terminal shows them."""
    require_on(actor, "read", run)
    chunks = await services.store.read_output(run.key, run.attempt, -END_BYTES, END_BYTES)
    text = readable(end_of_text(chunks, END_BYTES)).rstrip()
    return "\n".join(text.split("\n")[-lines:])
