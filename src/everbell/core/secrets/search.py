"""Finds secret values in output, where each of their characters may be plain or escaped.

The secret ``pa/ssword`` must also be masked where a program prints ``pa%2Fssword``. ``/`` and
``%2F`` are two *spellings* of one character. The search has three stages:

1. ``decoding`` rules out the values that the output can't contain, which is usually all of them.
2. We list the escapes that the output really has, here ``%2F``, and *mark* the bytes that they
   stand for, here ``/``. A part of the value without marked bytes can only appear as it is. We
   search for one such part, the *anchor*: ``ssword``.
3. From each possible start in front of the anchor, we *follow* the value through the output, trying
   each spelling of its marked bytes.

Nothing is compiled for a value: a regular expression for a private key would stall the event loop.
"""

import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from everbell.core.secrets.decoding import DecodedCopy, sure_parts
from everbell.core.secrets.escapes import Escape, escapes_in, may_have_escapes

_HEAD_BYTES = 64
"""The anchor of a value is chosen in its first bytes, so that the value starts near the anchor."""

# A search may take _FREE_STEPS, plus _STEPS_PER_BYTE for each byte of output. An escaped value
# needs about one step for each byte. The limit is reached if output nearly repeats a value that
# repeats itself, or has dozens of values among very many escapes. All of that output is then
# masked, which keeps the time linear without letting a value through.
_STEPS_PER_BYTE = 4
_FREE_STEPS = 20_000
_BYTES_PER_STEP = 1024
"""Comparing this many bytes at once takes about as long as one step."""
_OPENING_LENGTH = 6
"""Truncated output may end inside a value. That is recognized if the value's *opening* is left:
this many of its first characters, or more than half of a short value."""
_CUT_ESCAPE = re.compile(rb"(?:[\\%&][#A-Za-z0-9]{0,31}|\xef\xbf\xbd)\Z")
"""What a cut leaves of an escape, or U+FFFD for the half of a character."""


class Span(NamedTuple):
    """The bytes ``[start, end)`` of the output."""

    start: int
    end: int


class _Anchor(NamedTuple):
    """A part of a value for which the output has no escapes, so it must be there as it is."""

    value: bytes
    text: bytes
    offset: int  # where `text` begins in `value`


class _TooManyStepsError(Exception):
    """A search has used up its steps."""


class Values:
    """The values to search for. Creating this takes one pass over them."""

    def __init__(self, values: Iterable[bytes]) -> None:
        self._values = {value for value in values if value}
        self._all_bytes = frozenset[int]().union(*self._values)
        # For stage 1: the pieces of each value that survive decoding in every spelling.
        self._sure_parts = {value: sure_parts(value) for value in self._values}
        self._most_newlines = max((value.count(b"\n") for value in self._values), default=0)
        self.longest = max(map(len, self._values), default=0)

    def __bool__(self) -> bool:
        return bool(self._values)

    def spans(self, output: bytes) -> list[Span]:
        """Return where the values are, in order. Values that overlap share one span."""
        candidates = self.candidates(output)
        if not candidates:
            return []
        spans: list[Span] = []
        for value in candidates:
            spans += _plain_spans(value, output)
        try:
            spans += self._followed(candidates, output, unfinished=False)
        except _TooManyStepsError:
            return [Span(0, len(output.rstrip(b"\r\n")))]
        return _merged(spans)

    def unfinished_start(self, lines: bytes) -> int | None:
        """Return where the first value starts that later lines may complete; None = none does."""
        if not self._values:
            return None
        # A value that reaches the end can't have passed more newlines than it has.
        last_lines = lines.split(b"\n")[-self._most_newlines - 1 :]
        tail = b"\n".join(last_lines)
        tail_start = len(lines) - len(tail)
        try:
            spans = self._followed(self._values, tail, unfinished=True)
        except _TooManyStepsError:
            return tail_start
        starts = [tail_start + span.start for span in spans if span.end > len(tail)]
        return min(starts, default=None)

    def candidates(self, output: bytes) -> list[bytes]:
        """Return the values that the output may contain."""
        if not self._values:
            return []
        if not may_have_escapes(output):
            return [value for value in self._values if value in output]
        copy = DecodedCopy(output)
        return [value for value, parts in self._sure_parts.items() if copy.has_all(parts)]

    def _followed(self, values: Iterable[bytes], output: bytes, *, unfinished: bool) -> list[Span]:
        """Return the spans of values that have an escaped character. Raises _TooManyStepsError.

        ``unfinished``: the output ends with a line end, and more may follow. A value that has begun
        there gets a span that ends after the output.
        """
        # An escape matters only if some value has the bytes that it stands for.
        escapes = [
            escape for escape in escapes_in(output) if self._all_bytes.issuperset(escape.meaning)
        ]
        if not escapes and not unfinished:
            return []

        search = _Search(output, escapes, unfinished=unfinished)
        marks = _marks_of(b"".join(escape.meaning for escape in escapes))
        spans: list[Span] = []
        for value in values:
            anchor = _anchor_of(value, marks)
            if anchor.text in output:
                spans += search.spans(anchor)
        return spans


class CutValues:
    """Finds the beginning of a one-line value at the end of a line that was cut."""

    def __init__(self, values: Iterable[str]) -> None:
        self._by_opening: dict[bytes, list[bytes]] = {}
        for value in values:
            opening = value[: min(_OPENING_LENGTH, len(value) // 2 + 1)]
            self._by_opening.setdefault(opening.encode(), []).append(value.encode())
        self._openings = Values(self._by_opening)

    def has_plain_opening(self, output: bytes) -> bool:
        """Return whether the beginning of a value is in the output, without any escapes."""
        return any(map(output.__contains__, self._by_opening))

    def start_in(self, line: bytes) -> int | None:
        """Return where the first value starts that the line's end has cut; None = none does."""
        openings = self._openings.candidates(line)
        if not openings:
            return None
        starts: list[int] = []
        try:
            # The cut may have split an escape, as in `pa%2`, so also try without that remainder.
            for text in {line, _CUT_ESCAPE.sub(b"", line)}:
                search = _Search(text, escapes_in(text), unfinished=True)
                for opening in openings:
                    starts += search.cut_starts(opening, self._by_opening[opening])
        except _TooManyStepsError:
            return 0
        return min(starts, default=None)


def _marks_of(marked: Iterable[int]) -> bytes:
    """Return a table for ``bytes.translate`` that gives 1 for these bytes, and 0 for the others."""
    marks = bytearray(256)
    for byte in marked:
        marks[byte] = 1
    return bytes(marks)


def _anchor_of(value: bytes, marks: bytes) -> _Anchor:
    """Return the longest part of a value's beginning that has no marked byte."""
    head = value[:_HEAD_BYTES].splitlines()[0]  # the other lines may not have arrived yet
    head_marks = head.translate(marks)
    unmarked = max(head_marks.split(b"\1"), key=len)
    offset = head_marks.find(unmarked)
    return _Anchor(value, head[offset : offset + len(unmarked)], offset)


class _Search:
    """Follows values through one piece of output that has ``escapes``."""

    def __init__(self, output: bytes, escapes: Iterable[Escape], *, unfinished: bool) -> None:
        self._output = output
        self._unfinished = unfinished
        self._steps_left = _FREE_STEPS + _STEPS_PER_BYTE * len(output)
        # For each byte at which an escape can begin: the byte itself, and those escapes.
        self._spellings: dict[int, list[Escape]] = {}
        self._longest_escape = 1
        for escape in escapes:
            byte = escape.meaning[:1]
            self._spellings.setdefault(byte[0], [Escape(byte, byte)]).append(escape)
            self._longest_escape = max(self._longest_escape, len(escape.written))
        # `value.translate(self._marks)` has a 1 for each byte of the value that may be escaped.
        self._marks = _marks_of(self._spellings)

    def spans(self, anchor: _Anchor) -> Iterator[Span]:
        """Yield where a value is escaped or unfinished. Raises _TooManyStepsError."""
        value = anchor.value
        marks = value.translate(self._marks)
        # Without a marked byte, the value can only appear plain, which `_plain_spans` finds.
        if 1 not in marks and not self._unfinished:
            return
        for start in self._starts(anchor):
            end = self._follow(value, marks, start)
            is_plain = end == start + len(value) and self._output.startswith(value, start)
            if end and not is_plain:
                yield Span(start, end)

    def cut_starts(self, opening: bytes, values: Iterable[bytes]) -> Iterator[int]:
        """Yield where the values' whole opening is, if one of them continues past the output."""
        size = len(self._output)
        opening_marks = opening.translate(self._marks)
        marks_by_value = {value: value.translate(self._marks) for value in values}
        for start in self._starts(_anchor_of(opening, self._marks)):
            has_opening = 0 < self._follow(opening, opening_marks, start) <= size
            ends = (self._follow(value, marks, start) for value, marks in marks_by_value.items())
            if has_opening and any(end > size for end in ends):
                yield start

    def _starts(self, anchor: _Anchor) -> Iterator[int]:
        """Yield the positions at which a value may start: shortly before its anchor."""
        value = anchor.value
        offset = anchor.offset
        if not anchor.text:
            # The value's beginning has only marked bytes, so it may start anywhere.
            yield from self._first_characters(value, Span(0, len(self._output)))
            return

        # In the value, `offset` bytes precede the anchor. In the output, each of them takes between
        # one byte and the longest escape, so each hit of the anchor gives a window of starts.
        # Windows can overlap, so `searched_until` skips what the previous one has covered.
        searched_until = 0
        for position in self._positions(anchor.text, Span(0, len(self._output))):
            earliest = max(position - offset * self._longest_escape, searched_until)
            searched_until = max(position - offset + 1, 0)
            yield from self._first_characters(value, Span(earliest, searched_until))

    def _first_characters(self, value: bytes, within: Span) -> Iterator[int]:
        """Yield the positions of each spelling of a value's first character."""
        plain = Escape(value[:1], value[:1])
        for spelling in self._spellings.get(value[0], [plain]):
            self._spend(1)
            yield from self._positions(spelling.written, within)

    def _positions(self, text: bytes, within: Span) -> Iterator[int]:
        """Yield each position in a span at which a text starts."""
        end = within.end + len(text) - 1
        position = self._output.find(text, within.start, end)
        while position >= 0:
            self._spend(1)
            yield position
            position = self._output.find(text, position + 1, end)

    def _follow(self, value: bytes, marks: bytes, start: int) -> int:
        """Return where the longest spelling of a value from ``start`` ends; 0 = there is none.

        If more output may follow, and this output ends inside the value, return its length plus 1.

        Output can have several readings: two backslashes are one escaped backslash, or two plain
        ones. Each reading is a position in the output, and how many bytes of the value precede it.
        """
        output = self._output
        end = 0
        readings = [(start, 0)]
        seen = set(readings)
        while readings:
            position, matched = readings.pop()
            if matched == len(value):
                end = max(end, position)
                continue
            spellings = self._spellings.get(value[matched])
            if spellings is None:
                # This byte can't be escaped. Compare all bytes up to the next marked one at once.
                next_mark = marks.find(1, matched)
                plain = value[matched:next_mark] if next_mark >= 0 else value[matched:]
                spellings = [Escape(plain, plain)]
            self._spend(1 + len(spellings) // 4 + len(spellings[0].written) // _BYTES_PER_STEP)
            if self._unfinished and self._ends_within(spellings[0].written, position):
                return len(output) + 1
            for written, meaning in spellings:
                if output.startswith(written, position) and value.startswith(meaning, matched):
                    reading = (position + len(written), matched + len(meaning))
                    if reading not in seen:
                        seen.add(reading)
                        readings.append(reading)
        return end

    def _ends_within(self, text: bytes, position: int) -> bool:
        """Return whether the output from a position is only the beginning of a text."""
        is_shorter = len(self._output) - position < len(text)
        return is_shorter and text.startswith(self._output[position:])

    def _spend(self, steps: int) -> None:
        self._steps_left -= steps
        if self._steps_left < 0:
            raise _TooManyStepsError


def _plain_spans(value: bytes, output: bytes) -> Iterator[Span]:
    start = output.find(value)
    while start >= 0:
        end = start + len(value)
        yield Span(start, end)
        start = output.find(value, end)


def _merged(spans: Iterable[Span]) -> list[Span]:
    merged: list[Span] = []
    for span in sorted(spans):
        if not merged or span.start >= merged[-1].end:
            merged.append(span)
        elif span.end > merged[-1].end:
            merged[-1] = Span(merged[-1].start, span.end)
    return merged
