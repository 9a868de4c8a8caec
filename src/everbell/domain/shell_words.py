"""Splits text into words by a shell's rules for quotes, in linear time. Pure.

``shlex.split`` copies a word for each of its characters, so one long word takes it seconds.
"""

from __future__ import annotations

import re

from everbell.domain.budget import check_budget

_PIECE = re.compile(
    r"""
      (?P<space>[ \t\r\n]+)
    | (?P<plain>[^ \t\r\n'"\\]+)
    | \\(?P<escaped>.)
    | '(?P<single_quoted>[^']*+)'
    | (?P<double_quote>")
    """,
    re.DOTALL | re.VERBOSE,
)
# With a limit, because one call of a pattern blocks all other threads until it returns.
_IN_DOUBLE_QUOTES = re.compile(r'(?:[^"\\]++|\\.){1,1000}', re.DOTALL)
_ESCAPE_IN_DOUBLE_QUOTES = re.compile(r'\\(["\\])')
# About a millisecond of work. A check for each piece would double the time.
_PIECES_PER_CHECK = 1000


def split_words(text: str) -> list[str]:
    """Return the words of a text, exactly as ``shlex.split`` does.

    Raise ``ValueError`` if a quote isn't closed, or if the text ends in an escape.
    """
    words: list[str] = []
    word_parts: list[str] = []
    position = 0
    piece_count = 0
    while position < len(text):
        piece = _PIECE.match(text, position)
        if piece is None:
            raise ValueError(_problem(text[position:]))
        position = piece.end()
        if piece.lastgroup == "double_quote":
            position = _read_double_quoted(text, position, word_parts)
        elif piece.lastgroup != "space":
            word_parts.append(piece[piece.lastgroup or 0])
        elif word_parts:
            words.append("".join(word_parts))
            word_parts.clear()
        piece_count += 1
        if piece_count % _PIECES_PER_CHECK == 0:
            check_budget()
    if word_parts:
        words.append("".join(word_parts))
    return words


def _read_double_quoted(text: str, start: int, word_parts: list[str]) -> int:
    """Add the text after a double quote to a word; return the position after the closing quote."""
    word_parts.append("")  # empty quotes are a word too
    position = start
    while part := _IN_DOUBLE_QUOTES.match(text, position):
        check_budget()
        # `split` returns the escaped characters between the other parts, without their backslashes.
        word_parts.append("".join(_ESCAPE_IN_DOUBLE_QUOTES.split(part[0])))
        position = part.end()
    if not text.startswith('"', position):
        raise ValueError(_problem(text[start - 1 :]))
    return position + 1


def _problem(rest: str) -> str:
    """Return shlex's message for the rest of a text, which begins with a quote or a backslash."""
    final_backslashes = len(rest) - len(rest.rstrip("\\"))
    # In single quotes, a backslash is an ordinary character.
    ends_in_escape = final_backslashes % 2 == 1 and not rest.startswith("'")
    return "No escaped character" if ends_in_escape else "No closing quotation"
