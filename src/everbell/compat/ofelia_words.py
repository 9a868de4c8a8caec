"""Splits a command into words as Ofelia does, which is not how a shell does it.

The first character of a word decides how it ends. A backslash escapes the next character
everywhere, except between backticks.
"""

import re

# Python counts \x1c to \x1f as whitespace, but Go, in which Ofelia is written, doesn't.
_SPACE = r"[^\S\x1c-\x1f]"
# One kind of word per line: in quotes; in backticks; the whole rest of the command, if the word
# begins with one of `|<>#`; an opening bracket, for `_bracketed`; or plain text up to a space.
_WORD = re.compile(
    rf"""(?P<quote>["'])(?P<quoted>(?:\\.?|(?!(?P=quote))[^\\])*)(?P<closed>(?P=quote))?
    |`(?P<raw>[^`]*)(?P<raw_closed>`)?
    |(?P<rest>[|<>\#].*)
    |(?P<bracket>[(\[{{])
    |(?P<plain>(?:\\.?|(?!{_SPACE})[^\\])+)""",
    re.DOTALL | re.VERBOSE,
)
_ESCAPE = re.compile(r"\\(.?)", re.DOTALL)
_CLOSING = {"(": ")", "[": "]", "{": "}"}


def split(command: str) -> list[str]:
    """Return the words of a command. Raises ValueError."""
    if "\ufffd" in command:
        raise ValueError("`command` is not valid UTF-8")
    words = []
    at = 0
    while match := _WORD.search(command, at):
        at = match.end()
        if match["bracket"]:
            word, at = _bracketed(command, match.start())
        else:
            escaped = match["quoted"] or match["plain"] or ""
            word = match["raw"] or match["rest"] or _ESCAPE.sub(r"\1", escaped)
        # An empty word counts only if its quotes are closed, as in "".
        if word or match["closed"] or match["raw_closed"]:
            words.append(word)
    return words


def _bracketed(command: str, at: int) -> tuple[str, int]:
    """Return a word in brackets, which keeps its spaces and quotes, and where it ends."""
    word = []
    awaited = []
    quote = ""
    while at < len(command):
        character = command[at]
        at = at + 1
        if character == "\\" and quote != "`":
            character = command[at : at + 1]
            at = at + 1
        elif quote:
            quote = "" if character == quote else quote
        elif character in "\"'`":
            quote = character
        elif character in _CLOSING:
            awaited.append(_CLOSING[character])
        elif character == awaited[-1]:
            awaited.pop()
        word.append(character)
        if not awaited:
            break
    return "".join(word), at
