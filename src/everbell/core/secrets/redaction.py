"""Removes the values of secrets from the output, errors and log lines of a run."""

from __future__ import annotations

import html
import json
import re
from collections.abc import Iterable
from urllib.parse import quote, unquote

import msgspec
from yarl import URL

from everbell.core.attempts.output import has_invisible, readable
from everbell.domain.jobs.action_rules import CHAT
from everbell.domain.run import Outcome
from everbell.domain.secrets.references import IN_PATH
from everbell.ports.executor import CaptureSink, OutputSink

MASK = "***"
LINE_MIN = 8
"""Shorter lines of a multi-line secret, such as a brace, are not hidden."""
LINES_MAX = 256
"""This many lines of a run's secrets are hidden wherever they are; each costs a pass over the
output. Further lines are hidden where they are a whole line."""
PATH_MIN = 6
"""A shorter path of a secret URL, such as /api, is not hidden."""
TOKENS_MAX = 16
"""How many tokens (``_TOKEN``) of one URL are hidden separately. The last ones are chosen."""
PART_MIN = 6
PART_MAX = 1024
"""A text that was cut may end with the beginning of a secret. That beginning is hidden if it has
at least ``PART_MIN`` bytes, or more than half of the secret. Only the first ``PART_MAX`` bytes of a
secret are compared."""
URL_MAX = 8192
"""Longer values are not searched for in URLs."""
LINE_MAX = 64 * 1024
"""Longer lines of output are stored in parts."""
_URL = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*)://([^/?#\s]*)([^#\s]*)\S*")
_TOKEN = re.compile(r".{16,}|(?=.*[0-9]).{8,}")
"""A part of a URL that is unlikely to be an ordinary word."""


def _secret_parts(url: str) -> set[str]:
    """Return the parts of a URL that a target may repeat without the rest; none for other text."""
    match = _URL.fullmatch(url) if len(url) <= URL_MAX else None
    if match is None:
        return set()
    scheme, authority, rest = match.groups()
    parts = {authority.rpartition("@")[0].partition(":")[2]}  # the password
    if scheme in {"http", "https"}:
        for text in (rest, unquote(rest), URL(f"http://host{rest}").raw_path_qs):
            parts |= {text, *text.split("?", 1)}
    elif CHAT.fullmatch(url):
        rest = authority + rest  # these have tokens in place of a host
    words = re.split(r"[/?&=:@]", rest)
    parts.update([word for word in words if _TOKEN.fullmatch(word)][-TOKENS_MAX:])
    return {
        form for part in parts for form in (part, unquote(part)) if len(form.strip()) >= PATH_MIN
    }


def _encoded_forms(value: str) -> set[str]:
    """Return a value as JSON, Python, a shell, a URL and an HTML page write it."""
    forms = {
        json.dumps(value)[1:-1],
        msgspec.json.encode(value)[1:-1].decode(),
        repr(value)[1:-1],
        " ".join(value.split()),  # echo $VALUE
    }
    if len(value) > URL_MAX:
        return forms
    encoded = quote(value, safe="")
    # The HTTP client decodes some of the characters that were encoded for it.
    # The dashes keep a "." or ".." at either end of the value from being resolved as a path
    # segment. ``[2:-1]`` removes the "/-" and the "-" again.
    sent = URL(f"http://host/-{quote(value, safe=IN_PATH)}-?{encoded}")
    # Encoding never shortens a value. A shorter form has lost a part, as the path "a/../b" does,
    # and hiding the remainder could hide ordinary text.
    echoed = {
        form
        for form in (value, sent.raw_path[2:-1], sent.raw_query_string)
        if len(form) >= len(value)
    }
    pages = {html.escape(text) for text in echoed}
    return {
        *forms,
        *echoed,
        *pages,
        *(text.replace("&#x27;", "&#39;") for text in pages),
        *(encoded, encoded.replace("%2F", "/"), encoded.replace("%20", "+")),
        *(repr(value.encode())[2:-1], ascii(value)[1:-1], value.replace("'", "'\\''")),
    } - {""}


class Redaction:
    """Hides values in the forms in which the node sends them, and in which targets repeat them.

    Of a value that is a URL, the path, query and tokens are hidden too, and of a value with several
    lines, each line. ``urls`` are addresses whose host is not secret.
    """

    def __init__(self, values: Iterable[str], urls: Iterable[str] = ()) -> None:
        # The beginning of each one-line value, to recognize it at the end of a text that was cut.
        self._starts: list[bytes] = []
        texts = {value.strip() for value in values}
        texts |= {part for url in (*texts, *urls) for part in _secret_parts(url)}
        forms: set[str] = set()
        # Of values with several lines: the first and last lines, and the lines between them. Only
        # the inner lines count for ``LINES_MAX``.
        outer_lines: set[str] = set()
        inner_lines: set[str] = set()
        for value in texts:
            forms |= _encoded_forms(value)
            lines = [line.strip() for line in value.splitlines()]
            if len(lines) > 1:
                outer_lines |= {line for line in (lines[0], lines[-1]) if len(line) >= LINE_MIN}
                inner_lines |= {line for line in lines[1:-1] if len(line) >= LINE_MIN}
            else:
                forms.add(value)
                self._starts.append(value.encode()[:PART_MAX])
        longest_first = sorted(inner_lines, key=lambda line: (-len(line), line))
        forms.update(outer_lines, longest_first[:LINES_MAX])
        # These are hidden only where they are a whole line of the output.
        self._lines = {line.encode() for line in longest_first[LINES_MAX:]}
        # These are hidden wherever they appear. The longest first, because one secret may be part
        # of another.
        self._forms = sorted((form.encode() for form in forms), key=len, reverse=True)
        self.longest = max((len(form) for form in self._forms), default=0)

    def data(self, data: bytes, *, cut: bool = False) -> bytes:
        """Return whole lines without the values; ``cut``: the text may end within a value."""
        data = self._hide(data, cut=cut)
        if not self._forms or not has_invisible(data):
            return data
        # A value with color codes in it is whole again on a terminal, a page or in a message.
        lines = data.splitlines(keepends=True)
        for number, line in enumerate(lines, 1):
            if has_invisible(written := line.rstrip(b"\r\n")):
                shown = readable(written.decode(errors="replace")).encode()
                hidden = self._hide(shown, cut=cut and number == len(lines))
                if hidden != shown:
                    lines[number - 1] = hidden + line[len(written) :]
        return b"".join(lines)

    def _hide(self, data: bytes, *, cut: bool) -> bytes:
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
        error = self.text(outcome.error)
        reason = self.text(outcome.reason)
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


class RedactedWriter:
    """An ``OutputSink`` that hides values before it passes output on.

    It processes whole lines, because a value may arrive in pieces.
    """

    def __init__(self, sink: OutputSink, redaction: Redaction) -> None:
        self._sink = sink
        self._redaction = redaction
        self._held: dict[str, bytearray] = {}

    def write(self, stream: str, data: bytes) -> None:
        """See OutputSink."""
        if stream == "result":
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
        """See CaptureSink."""
        return self._sink.total_bytes + sum(map(len, self._held.values()))

    @property
    def truncated(self) -> bool:
        """See CaptureSink."""
        return self._sink.truncated

    def drain(self) -> list[tuple[str, bytes]]:
        """See CaptureSink."""
        return self._sink.drain()

    def finish(self) -> list[tuple[str, bytes]]:
        """See CaptureSink."""
        self.flush()
        return self._sink.finish()
