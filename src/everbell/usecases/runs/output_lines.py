"""The output of a run as lines, each with its number and time."""

from collections.abc import AsyncIterator
from typing import NamedTuple

from everbell.core.health import failures
from everbell.core.output import end_of_text, readable
from everbell.domain.attempts.terminal import last_drawn
from everbell.domain.run import Run
from everbell.ports.store import OutputChunk
from everbell.usecases.context import Actor, Services, require_on
from everbell.usecases.runs.runs import output

LINE_BYTES = 4000
"""How much of one line is kept."""
_LINE_TAIL_BYTES = 300
"""How much of the end of a longer line is kept too: an error may follow a long row of dots."""


END_BYTES = 4096
"""How much of a run's output ``end_of_output`` reads."""


class Line(NamedTuple):
    """A line without its newline. ``offset``: of its first byte. ``cut``: bytes that are left out.

    A line that is too long begins at its last carriage return.
    """

    offset: int
    stream: str
    at_us: int
    data: bytes
    cut: int = 0

    @property
    def end(self) -> bytes:
        """The last of the bytes that are left out. Only a ``_CutLine`` has any."""
        return b""


class _CutLine(Line):
    """A line that is too long, with the tail of what was cut off in ``end``.

    That is an attribute instead of a field, because programs unpack ``Line`` as a tuple.
    """

    end: bytes = b""


class Splitter:
    """Splits chunks into lines. ``open`` is the last line, while its newline hasn't arrived."""

    def __init__(self) -> None:
        self.open: Line | None = None

    def feed(self, chunk: OutputChunk) -> list[Line]:
        """Return the lines that end in a chunk."""
        ended = []
        offset = chunk.offset
        # A result begins on a line of its own, even if the output has left one open.
        if self.open is not None and chunk.stream == "result" and self.open.stream != "result":
            ended.append(self.open)
            self.open = None
        *parts, rest = chunk.data.split(b"\n")
        for part in parts:
            ended.append(self._extended(chunk, offset, part))
            offset += len(part) + 1
            self.open = None
        if rest:
            self.open = self._extended(chunk, offset, rest)
        return ended

    def _extended(self, chunk: OutputChunk, offset: int, part: bytes) -> Line:
        """Return the open line with a part added, or a new line that begins at ``offset``."""
        line = self.open or Line(offset, chunk.stream, chunk.at_us, b"")
        if len(line.data) + len(part) <= LINE_BYTES and not line.cut:
            return line._replace(data=line.data + part)
        # A progress bar draws itself again after each carriage return; its last state matters.
        latest_bytes = line.end if line.cut else line.data
        latest_bytes += part
        if start := last_drawn(latest_bytes):
            line = Line(line.offset, line.stream, line.at_us, b"")
            part = latest_bytes[start:]
        room = LINE_BYTES - len(line.data)
        data = line.data + part[:room]
        overflow = part[room:]
        cut_line = _CutLine(line.offset, line.stream, line.at_us, data, line.cut + len(overflow))
        cut_line.end = (line.end + overflow)[-_LINE_TAIL_BYTES:]
        return cut_line


async def chunks(
    services: Services, run: Run, attempt: int, offset: int = 0
) -> AsyncIterator[OutputChunk]:
    """Yield the stored output of an attempt from a byte offset on."""
    while page := await output(services, run, attempt, offset):
        for chunk in page:
            yield chunk
        offset = page[-1].offset + len(page[-1].data)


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
    max_lines, max_bytes = most
    splitter = Splitter()
    lines = list[Line]()
    # How many lines are in front of the excerpt, and how many after it.
    earlier_count = 0
    later_count = 0
    size = 0
    async for chunk in chunks(services, run, attempt):
        size = chunk.offset + len(chunk.data)
        for line in await services.offload.run(splitter.feed, chunk):
            if before is None or line.offset < before:
                lines.append(line)
            else:
                later_count += 1
        earlier_count += max(0, len(lines) - max_lines)
        lines = lines[-max_lines:]

    resume = size
    if splitter.open is not None:
        resume = splitter.open.offset
        if before is None:
            lines.append(splitter.open)
        else:
            later_count += 1
    total = earlier_count + len(lines) + later_count

    length = sum(len(line.data) for line in lines)
    while length > max_bytes and len(lines) > 1:
        dropped = lines.pop(0)
        length -= len(dropped.data)
        earlier_count += 1
    return Excerpt(lines, first=earlier_count + 1, total=total, size=size, resume=resume)


async def last_line(services: Services, actor: Actor, run: Run) -> str:
    """Return the line of output that says why a run failed, or why its check skipped it.

    "" = there is none, or the run's error already contains it.
    """
    require_on(actor, "read", run)
    return await failures.last_line(services.store, run)


async def end_of_output(services: Services, actor: Actor, run: Run, lines: int) -> str:
    """Return the last lines of a run's output, as a terminal shows them."""
    require_on(actor, "read", run)
    chunks = await services.store.read_output(run.key, run.attempt, -END_BYTES, END_BYTES)
    text = readable(end_of_text(chunks, END_BYTES)).rstrip()
    return "\n".join(text.split("\n")[-lines:])
