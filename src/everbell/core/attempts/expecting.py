"""Watches an action for the rules in its job's ``expect``, on nodes and on agents."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable

from msgspec.structs import replace

from everbell.core.secrets.redaction import RedactedWriter, Redaction
from everbell.domain.attempts.expect import judge
from everbell.domain.job import Expect, ExternalAction, HttpAction
from everbell.domain.run import Outcome
from everbell.ports.clock import Clock
from everbell.ports.executor import AttemptRequest, OutputSink

NO_START = b"everbell: min_duration was not checked, because the job didn't report its start\n"


class TextSearch:
    """An ``OutputSink`` that finds texts in each stream. It only keeps the end of the last write.

    ``skips_line``: the first line of ``out`` doesn't count.
    """

    def __init__(self, texts: Iterable[str], *, skips_line: bool = False) -> None:
        self._missing = {text: text.encode() for text in texts}
        self._overlap = max(map(len, self._missing.values()), default=0)
        self._ends: dict[str, bytes] = {}
        self._skips_line = skips_line
        self.found: set[str] = set()

    def write(self, stream: str, data: bytes) -> None:
        """See OutputSink."""
        if not self._missing:
            return
        if self._skips_line and stream == "out":
            _, line_end, data = data.partition(b"\n")
            self._skips_line = not line_end
        data = self._ends.get(stream, b"") + data
        self._ends[stream] = data[-self._overlap :]
        for text in [text for text, encoded in self._missing.items() if encoded in data]:
            del self._missing[text]
            self.found.add(text)


class _Both:
    def __init__(self, first: OutputSink, second: OutputSink) -> None:
        self._first, self._second = first, second

    def write(self, stream: str, data: bytes) -> None:
        self._first.write(stream, data)
        self._second.write(stream, data)


async def call_expecting(
    call: Callable[[AttemptRequest, OutputSink], Awaitable[Outcome]],
    work: AttemptRequest,
    sink: OutputSink,
    *,
    expect: Expect,
    redaction: Redaction | None,
    clock: Clock,
) -> Outcome:
    """Run a job's action with ``call``, and return its outcome under the rules.

    Secrets are hidden before the search, so that no rule can reveal a part of one.
    """
    texts = (*(expect.text or ()), *(expect.no_text or ()))
    # Everbell writes the status in front of a response: `OK` must not be found in `HTTP 200 OK`.
    search = TextSearch(texts, skips_line=isinstance(work.action, HttpAction))
    hiding = RedactedWriter(search, redaction) if texts and redaction is not None else None
    started_s = clock.monotonic()
    outcome = await call(replace(work, is_searched=bool(texts)), _Both(sink, hiding or search))
    took_s: float | None = clock.monotonic() - started_s
    if hiding is not None:
        hiding.flush()
    if isinstance(work.action, ExternalAction):  # the executor has only waited
        took_s = outcome.took_s
    outcome = judge(expect, work.action, outcome, took_s, search.found)
    if took_s is None and expect.min_duration_s is not None and outcome.state == "succeeded":
        sink.write("err", NO_START)
    return outcome
