"""Removes the values of secrets from the output, errors and log lines of a run."""

from __future__ import annotations

import json
from collections.abc import Iterable
from urllib.parse import quote

import msgspec

from everbell.domain.run import Outcome
from everbell.ports.executor import CaptureSink

MASK = "***"
LINE_MIN = 8
"""Shorter lines of a multi-line secret, such as a brace, are not hidden."""
PART_MIN = 6
PART_MAX = 1024
"""If a text was cut, the beginning of a secret at its end is hidden if it is this long, or half as
long as the secret."""
URL_MAX = 8192
"""Longer values are not searched for in URLs."""
LINE_MAX = 64 * 1024
"""Longer lines of output are stored in parts."""


class Redaction:
    """Hides values that appear unchanged, in JSON, or percent-encoded.

    If a value has several lines, each is hidden where it is a whole line, even if indented.
    """

    def __init__(self, values: Iterable[str]) -> None:
        self._lines: set[bytes] = set()
        self._starts: list[bytes] = []
        forms: set[str] = set()
        for value in {value.strip() for value in values}:
            forms |= {json.dumps(value)[1:-1], msgspec.json.encode(value)[1:-1].decode()}
            if len(value) <= URL_MAX:
                encoded = quote(value, safe="")
                forms |= {encoded, encoded.replace("%2F", "/"), encoded.replace("%20", "+")}
            lines = value.splitlines()
            if len(lines) > 1:
                whole = {line.strip().encode() for line in lines}
                self._lines |= {line for line in whole if len(line) >= LINE_MIN}
            else:
                forms.add(value)
                self._starts.append(value.encode()[:PART_MAX])
        # The longest first: one secret may be part of another.
        self._forms = sorted((form.encode() for form in forms), key=len, reverse=True)
        self.longest = max((len(form) for form in self._forms), default=0)

    def data(self, data: bytes, *, cut: bool = False) -> bytes:
        """Return whole lines without the values; ``cut``: the text may end within a value."""
        for form in self._forms:
            data = data.replace(form, MASK.encode())
        if self._lines:
            lines = data.split(b"\n")
            data = b"\n".join(self._line(line) for line in lines)
        return self._hide_partial_secret(data) if cut else data

    def text(self, text: str) -> str:
        """Return a text without the values, even if it ends in the middle of one."""
        return self.data(text.encode("utf-8", "surrogatepass"), cut=True).decode("utf-8", "replace")

    def outcome(self, outcome: Outcome) -> Outcome:
        """Return an outcome without the values in its texts."""
        error, reason = self.text(outcome.error), self.text(outcome.reason)
        return msgspec.structs.replace(outcome, error=error, reason=reason)

    def _line(self, line: bytes) -> bytes:
        bare = line.strip()
        return line.replace(bare, MASK.encode()) if bare in self._lines else line

    def _hide_partial_secret(self, data: bytes) -> bytes:
        """Hide the beginning of a value at the end of a text."""
        for value in self._starts:
            start = value[: min(PART_MIN, len(value) // 2 + 1)]
            at = data.find(start, max(len(data) - len(value) + 1, 0))
            while at >= 0:
                if value.startswith(data[at:]):
                    return data[:at] + MASK.encode()
                at = data.find(start, at + 1)
        return data


class RedactedSink:
    """A ``CaptureSink`` that hides values before output is kept.

    It processes whole lines, because a value may arrive in pieces.
    """

    def __init__(self, sink: CaptureSink, redaction: Redaction) -> None:
        self._sink = sink
        self._redaction = redaction
        self._held: dict[str, bytearray] = {}

    @property
    def total_bytes(self) -> int:
        """See CaptureSink."""
        return self._sink.total_bytes + sum(map(len, self._held.values()))

    @property
    def truncated(self) -> bool:
        """See CaptureSink."""
        return self._sink.truncated

    def write(self, stream: str, data: bytes) -> None:
        """See OutputSink."""
        if stream == "result":
            self._sink.write(stream, self._result(data))
            return
        held = self._held.setdefault(stream, bytearray())
        line_end = max(data.rfind(b"\n"), data.rfind(b"\r")) + 1
        whole = len(held) + line_end if line_end else 0
        held += data
        if whole:
            self._sink.write(stream, self._redaction.data(bytes(held[:whole])))
            del held[:whole]
        if len(held) > LINE_MAX + 2 * self._redaction.longest:
            # The end may be the beginning of a value: keep it until more output arrives.
            hidden = self._redaction.data(bytes(held))
            known = len(hidden) - self._redaction.longest
            self._sink.write(stream, hidden[:known])
            held[:] = hidden[known:]

    def drain(self) -> list[tuple[str, bytes]]:
        """See CaptureSink."""
        return self._sink.drain()

    def finish(self) -> list[tuple[str, bytes]]:
        """See CaptureSink."""
        for stream, held in self._held.items():
            self._sink.write(stream, self._redaction.data(bytes(held), cut=True))
            held.clear()
        return self._sink.finish()

    def _result(self, data: bytes) -> bytes:
        """Hide the values in a JSON value, and keep it valid JSON."""
        hidden = self._redaction.data(data)
        try:
            msgspec.json.decode(hidden)
        except msgspec.DecodeError:
            return json.dumps(MASK).encode()  # the value was a number
        return hidden
