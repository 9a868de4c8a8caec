"""The syntax of unit files: settings, quoted words, time spans and files of variables."""

import re
from collections.abc import Iterator

from everbell.compat.both_days import NotImported

# Text in double or single quotes, in which a backslash escapes the next character.
_QUOTED = r""""(?:[^"\\]|\\.)*+"|'(?:[^'\\]|\\.)*+'"""
# A word up to an unquoted space, such as `a"b c"`. `open` is a quote or an escape that never ends.
_WORD = re.compile(rf"""(?:{_QUOTED}|\\.|[^ \t\n"'\\])++|(?P<open>[^ \t\n])""", re.DOTALL)
# The quoted and unquoted parts of a word: `a` and `"b c"`.
_PIECE = re.compile(rf"""{_QUOTED}|(?:\\.|[^"'\\])++""", re.DOTALL)
# An escape as in C: `\x41`, `\101`, `\u00e9`, or one character such as `\n` (see `_LETTERS`).
_ESCAPE = re.compile(rb"\\(x[0-9a-fA-F]{2}|[0-3][0-7]{2}|u[0-9a-fA-F]{4}|U00[01][0-9a-fA-F]{5}|.)")
_LETTERS = dict(zip(b"abfnrtvs\\\"'", b"\a\b\f\n\r\t\v \\\"'", strict=True))
# A number and its unit, such as `1.5h`. The lookbehind tries a run of spaces only from its start,
# so that a long run doesn't take quadratic time.
_SPAN = re.compile(r"(?:(?<!\s)\s+)?([0-9]{1,15}(?:\.[0-9]+)?|\.[0-9]+)\s*([A-Za-zµμ]*)")
_UNITS = {
    name: seconds
    for names, seconds in {
        "us usec µs μs": 1e-6,
        "ms msec": 1e-3,
        " s sec second seconds": 1,  # the leading space adds "": a bare number means seconds
        "m min minute minutes": 60,
        "h hr hour hours": 3600,
        "d day days": 86_400,
        "w week weeks": 604_800,
        "M month months": 2_629_800,
        "y year years": 31_557_600,
    }.items()
    for name in names.split(" ")
}
# A line such as `A="b c" d`. The groups are the name, the quoted parts at the start of the value,
# and the unquoted rest. Quotes and backslashes can continue the value on the next line.
_VARIABLE = re.compile(
    r"""^[ \t]*+([A-Za-z_]\w*+)[ \t]*+=[ \t]*+"""
    r"""((?:(?:'[^']*+'|"(?:[^"\\]|\\[\s\S])*+")[ \t]*+)*+)((?:\\[\s\S]|[^\\\n])*+)""",
    re.MULTILINE | re.ASCII,
)
# One of those quoted parts: the text in single quotes, or the text in double quotes.
_QUOTED_VALUE = re.compile(r"""'([^']*)'|"((?:[^"\\]|\\.)*)"?""", re.DOTALL)


def settings(text: str) -> Iterator[tuple[str, str, str]]:
    """Yield the section, name and value of each setting. Raises NotImported with the line."""
    section = ""
    pending = ""
    # The added empty line completes a last line that ends with a backslash.
    for number, line in enumerate([*re.split(r"\r\n?|\n", text), ""], 1):
        if line.lstrip().startswith(("#", ";")):
            continue
        # Bytes that aren't UTF-8 were decoded as these surrogates.
        if re.search("[\0\udc80-\udcff]", line):
            raise NotImported(f"line {number} is not UTF-8 text")
        final_backslashes = len(line) - len(line.rstrip("\\"))
        if final_backslashes % 2:  # the last one isn't escaped, so the line continues
            pending += line[:-1] + " "
            continue
        whole = (pending + line).strip()
        pending = ""
        name, equals, value = whole.partition("=")
        if whole.startswith("[") and whole.endswith("]"):
            section = whole[1:-1]
        elif equals and section:
            yield section, name.strip(), value.strip()
        elif whole:
            raise NotImported(f"line {number} is neither a [Section] nor NAME=VALUE in one")


def raw_words(text: str) -> list[str]:
    """Split a value into words that still have their quotes. Raises NotImported."""
    matches = list(_WORD.finditer(text))
    if any(match["open"] for match in matches):
        raise NotImported("a quote is not closed")
    return [match[0] for match in matches]


def unquoted(word: str) -> str:
    """Return a word without its quotes and escapes. Unknown escapes stay, as in systemd."""

    def character(match: re.Match[bytes]) -> bytes:
        first = match[1][:1]
        code = match[1][1:]
        if not code:
            return bytes([_LETTERS[first[0]]]) if first[0] in _LETTERS else match[0]
        if first in b"uU":
            return chr(min(int(code, 16), 0x10FFFF)).encode(errors="replace")
        return bytes([int(code, 16) if first == b"x" else int(match[1], 8)])

    text = "".join(piece[1:-1] if piece[0] in "\"'" else piece for piece in _PIECE.findall(word))
    try:
        return _ESCAPE.sub(character, text.encode()).decode()
    except UnicodeDecodeError:
        raise NotImported("an escape is not UTF-8 text") from None


def seconds(text: str) -> float:
    """Return a time span such as ``1h 30min``; 0 for ``infinity``. Raises NotImported."""
    if text == "infinity":
        return 0.0
    parts = _SPAN.findall(text)
    if not parts or _SPAN.sub("", text) or any(unit not in _UNITS for _, unit in parts):
        raise NotImported(f"{text[:40]!r} is not a time span")
    return sum(float(number) * _UNITS[unit] for number, unit in parts)


def is_true(text: str) -> bool:
    """Return whether a value is one of the words for yes."""
    return text.lower() in {"1", "yes", "y", "true", "t", "on"}


def variables(text: str) -> dict[str, str]:
    """Return the variables of an ``EnvironmentFile``. Like systemd, it skips other lines."""
    values = {}
    for name, quoted, rest in _VARIABLE.findall(text.replace("\r\n", "\n")):
        # Single quotes have no escapes. In double quotes, a backslash joins two lines, or escapes
        # one of "\`$. Before other characters, it stays.
        parts = [
            single or re.sub(r'\\(?:\n|(["\\`$]))', r"\1", double)
            for single, double in _QUOTED_VALUE.findall(quoted)
        ]
        # Without quotes, a backslash joins two lines, or escapes any character.
        values[name] = "".join(parts) + re.sub(r"\\(?:\n|(.))|([ \t]+)", _in_plain_value, rest)
    return values


def _in_plain_value(match: re.Match[str]) -> str:
    """Return an escaped character, or spaces unless they end the value."""
    is_at_end = match.end() == len(match.string)
    spaces = "" if is_at_end else match[2]
    return match[1] or spaces or ""
