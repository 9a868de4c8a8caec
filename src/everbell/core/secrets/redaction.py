"""Removes the values of secrets from the output, errors and log lines of a run.

Each attempt with secrets gets a ``Redaction``, which replaces their values with ``MASK`` in a text.
A value may appear in several forms, for example encoded for a URL; ``forms`` lists them.
``RedactedWriter`` applies a redaction to output that arrives in pieces.
"""

from __future__ import annotations

import json
from collections.abc import Iterable

import msgspec

from everbell.core.attempts.output import has_invisible, readable
from everbell.core.secrets.forms import encoded_forms, secret_parts
from everbell.domain.run import Outcome
from everbell.ports.executor import CaptureSink, OutputSink

MASK = "***"
LINE_MIN = 8
"""Shorter lines of a multi-line secret, such as a brace, are not hidden."""
LINES_MAX = 256
"""This many lines of a run's secrets are hidden wherever they are; each costs a pass over the
output. Further lines are hidden where they are a whole line."""
PART_MIN = 6
PART_MAX = 1024
"""A text that was cut may end with the beginning of a secret. That beginning is hidden if it has
at least ``PART_MIN`` bytes, or more than half of the secret. Only the first ``PART_MAX`` bytes of a
secret are compared."""
LINE_MAX = 64 * 1024
"""Longer lines of output are stored in parts."""


class Redaction:
    """Hides values in the forms in which the node sends them, and in which targets repeat them.

    Of a value that is a URL, the path, query and tokens are hidden too, and of a value with several
    lines, each line. ``urls`` are addresses whose host is not secret.
    """

    def __init__(self, values: Iterable[str], urls: Iterable[str] = ()) -> None:
        # The beginning of each one-line value, to recognize it at the end of a text that was cut.
        self._beginnings: list[bytes] = []
        texts = {value.strip() for value in values}
        for url in (*texts, *urls):
            texts |= secret_parts(url)
        forms: set[str] = set()
        # Of values with several lines: the first and last lines, and the lines between them. Only
        # the inner lines count for ``LINES_MAX``.
        outer_lines: set[str] = set()
        inner_lines: set[str] = set()
        for value in texts:
            forms |= encoded_forms(value)
            lines = [line.strip() for line in value.splitlines()]
            if len(lines) > 1:
                outer_lines |= {line for line in (lines[0], lines[-1]) if len(line) >= LINE_MIN}
                inner_lines |= {line for line in lines[1:-1] if len(line) >= LINE_MIN}
            else:
                forms.add(value)
                self._beginnings.append(value.encode()[:PART_MAX])
        longest_first = sorted(inner_lines, key=lambda line: (-len(line), line))
        forms.update(outer_lines, longest_first[:LINES_MAX])
        # These are hidden only where they are a whole line of the output.
        self._whole_lines = {line.encode() for line in longest_first[LINES_MAX:]}
        # These are hidden wherever they appear. The longest first, because one secret may be part
        # of another.
        self._forms = sorted((form.encode() for form in forms), key=len, reverse=True)
        self.longest = max((len(form) for form in self._forms), default=0)

    def data(self, data: bytes, *, cut: bool = False) -> bytes:
        """Return whole lines without the values; ``cut``: the text may end within a value."""
        data = self._hide(data, cut=cut)
        if not self._forms or not has_invisible(data):
            return data
        return self._hide_as_shown(data, cut=cut)

    def _hide_as_shown(self, data: bytes, *, cut: bool) -> bytes:
        """Hide values that have color codes in them: they are whole again on a terminal or a page.

        Only a line with such a value loses its codes.
        """
        lines = data.splitlines(keepends=True)
        for index, line in enumerate(lines):
            written = line.rstrip(b"\r\n")
            if not has_invisible(written):
                continue
            shown = readable(written.decode(errors="replace")).encode()
            is_last = index == len(lines) - 1
            hidden = self._hide(shown, cut=cut and is_last)
            if hidden != shown:
                line_end = line[len(written) :]
                lines[index] = hidden + line_end
        return b"".join(lines)

    def _hide(self, data: bytes, *, cut: bool) -> bytes:
        for form in self._forms:
            data = data.replace(form, MASK.encode())
        if self._whole_lines:
            lines = data.split(b"\n")
            data = b"\n".join(self._hide_whole_line(line) for line in lines)
        return self._hide_partial_secret(data) if cut else data

    def text(self, text: str) -> str:
        """Return a text without the values, even if it ends in the middle of one."""
        data = text.encode("utf-8", "surrogatepass")
        return self.data(data, cut=True).decode("utf-8", "replace")

    def outcome(self, outcome: Outcome) -> Outcome:
        """Return an outcome without the values in its texts."""
        error = self.text(outcome.error)
        reason = self.text(outcome.reason)
        return msgspec.structs.replace(outcome, error=error, reason=reason)

    def _hide_whole_line(self, line: bytes) -> bytes:
        bare = line.strip()
        return line.replace(bare, MASK.encode()) if bare in self._whole_lines else line

    def _hide_partial_secret(self, data: bytes) -> bytes:
        """Hide the beginning of a value at the end of a text."""
        for value in self._beginnings:
            shortest = value[: min(PART_MIN, len(value) // 2 + 1)]
            # Only the last bytes, fewer than the value has, can be a value that was cut.
            earliest = max(len(data) - len(value) + 1, 0)
            position = data.find(shortest, earliest)
            while position >= 0:
                if value.startswith(data[position:]):
                    return data[:position] + MASK.encode()
                position = data.find(shortest, position + 1)
        return data


class RedactedWriter:
    """An ``OutputSink`` that hides values before it passes output on.

    It processes whole lines, because a value may arrive in pieces.
    """

    def __init__(self, sink: OutputSink, redaction: Redaction) -> None:
        self._sink = sink
        self._redaction = redaction
        self._held: dict[str, bytearray] = {}  # the unfinished last line of each stream

    def write(self, stream: str, data: bytes) -> None:
        """Pass on the complete lines without their secrets, and keep back an unfinished line."""
        if stream == "result":  # the return value of a function, as JSON
            self._sink.write(stream, self._result(data))
            return
        held = self._held.setdefault(stream, bytearray())
        line_end = max(data.rfind(b"\n"), data.rfind(b"\r")) + 1
        whole_bytes = len(held) + line_end if line_end else 0
        held += data
        if whole_bytes:
            self._sink.write(stream, self._redaction.data(bytes(held[:whole_bytes])))
            del held[:whole_bytes]
        if len(held) > LINE_MAX + 2 * self._redaction.longest:
            # The end may be the beginning of a value: keep it until more output arrives.
            hidden = self._redaction.data(bytes(held))
            safe_bytes = len(hidden) - self._redaction.longest
            self._sink.write(stream, hidden[:safe_bytes])
            held[:] = hidden[safe_bytes:]

    def flush(self) -> None:
        """Pass on the last lines, which have no line end."""
        for stream, held in self._held.items():
            self._sink.write(stream, self._redaction.data(bytes(held), cut=True))
            held.clear()

    def _result(self, data: bytes) -> bytes:
        """Hide the values in a JSON value, and keep it valid JSON."""
        hidden = self._redaction.data(data)
        try:
            msgspec.json.decode(hidden)
        except msgspec.DecodeError:
            return json.dumps(MASK).encode()  # the value was a number
        return hidden


class RedactedSink(RedactedWriter):
    """A ``CaptureSink`` that hides values before output is kept."""

    _sink: CaptureSink

    @property
    def total_bytes(self) -> int:
        """How many bytes of output there are, including unfinished lines that are kept back."""
        return self._sink.total_bytes + sum(map(len, self._held.values()))

    @property
    def truncated(self) -> bool:
        """Whether output was dropped because it exceeded the limit."""
        return self._sink.truncated

    def drain(self) -> list[tuple[str, bytes]]:
        """Return the new output as (stream, data), without unfinished lines."""
        return self._sink.drain()

    def finish(self) -> list[tuple[str, bytes]]:
        """Return all remaining output as (stream, data), including unfinished lines."""
        self.flush()
        return self._sink.finish()
