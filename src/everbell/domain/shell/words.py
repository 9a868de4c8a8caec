"""Reads the words of a shell's text, with their quotes and expansions, in linear time. Pure."""

import re
from dataclasses import dataclass, field
from typing import NamedTuple

from everbell.domain.budget import check_budget

MAX_DEPTH = 30
"""How deep substitutions and blocks may nest. Each level takes a few of Python's stack frames."""
# `check_budget` stops a request that has computed for too long. We call it after about a
# millisecond of work, because a check for each piece would double the time.
_PIECES_PER_CHECK = 1000
_ASSIGNMENT = re.compile(r"[A-Za-z_][A-Za-z0-9_]*+=")


def _pieces(plain: str, escaped: str, more: str) -> re.Pattern[str]:
    """Return the pattern for the next piece of a word. Each group is a kind of piece.

    Unquoted, ``a'b c'$d`` begins with the pieces ``a``, ``'b c'`` and ``$``. Each context below has
    its own pattern: ``plain`` matches its ordinary characters, ``escaped`` those that a backslash
    escapes there, and ``more`` its other kinds of piece.
    """
    return re.compile(
        rf"(?P<plain>{plain}++)|(?P<continuation>\\\n)|\\(?P<escaped>{escaped})|{more}", re.DOTALL
    )


_QUOTES = r"""'(?P<single_quoted>[^']*+)'|(?P<double_quote>")"""
_EXPANSIONS = r"(?P<dollar>\$)|(?P<backtick>`)"
_UNQUOTED = _pieces(
    r"""[^ \t\n;&|<>()'"\\$`]""",
    ".",
    # Only bash and its relatives have the last three: `<(a)`, `((1 < 2))`, and `a=(1)` or `@(a|b)`.
    rf"{_QUOTES}|{_EXPANSIONS}|(?P<process>[<>]\()|(?P<arithmetic>\(\()|(?P<group>(?<=[=@!+*?])\()",
)
_IN_DOUBLE_QUOTES = _pieces(r'[^"\\$`]', r'["\\$`]', rf"{_EXPANSIONS}|(?P<literal>\\)")
_IN_DOCUMENT = _pieces(r"[^\\$`]", r"[\\$`]", rf"{_EXPANSIONS}|(?P<literal>\\)")
_IN_BRACKETS = _pieces(r"""[^()}'"\\$`]""", ".", rf"{_QUOTES}|{_EXPANSIONS}|(?P<bracket>[()}}])")
_IN_QUOTED_BRACES = _pieces(
    r'[^}"\\$`]', ".", rf'(?P<double_quote>")|{_EXPANSIONS}|(?P<bracket>}})'
)
_IN_BACKTICKS = _pieces(r"[^`\\]", r"[`\\$]", r"(?P<literal>\\)")
# Without a shell, only quotes and backslashes are special.
_WITHOUT_SHELL = _pieces(r"""[^ \t\r\n'"\\]""", ".", _QUOTES)
_IN_QUOTES_WITHOUT_SHELL = _pieces(r'[^"\\]', r'["\\]', r"(?P<literal>\\)")
_SPACES_WITHOUT_SHELL = re.compile(r"(?:[ \t\r\n]|\\\n)*+")

_PARAMETER = re.compile(r"[A-Za-z_][A-Za-z0-9_]*+|[0-9@*#?$!-]")
_PARAMETER_IN_BRACES = re.compile(r"[#!]?([A-Za-z0-9_]++|[@*])")
_QUOTED_WITH_ESCAPES = re.compile(r"'(?:[^'\\]++|\\.)*+'", re.DOTALL)


class Unclosed(ValueError):
    """The text ends inside a quote, an escape or a substitution."""


class TooComplex(ValueError):
    """The text nests more than ``MAX_DEPTH`` levels, or has too many commands."""


class Word(NamedTuple):
    """A word, as it was written (``text``), and without its quotes (``value``).

    ``end``: its end in the line. ``is_expanded``: a shell replaces a part of it, such as a variable
    or a pattern of file names; ``value`` has that part as it was written. ``parameters``: the names
    of the variables that it reads, with ``1`` for ``$1`` and ``@`` for ``$@``.
    """

    text: str
    value: str
    end: int
    is_expanded: bool
    parameters: tuple[str, ...]


@dataclass(slots=True)
class _Parts:
    """A word that is being read."""

    values: list[str] = field(default_factory=list)
    parameters: list[str] = field(default_factory=list)
    is_expanded: bool = False


def split_words(text: str) -> list[str]:
    """Return the words of a command that runs without a shell. Raises Unclosed.

    Quotes, backslashes and continued lines work as in a shell. Nothing else is special.
    """
    reader = WordReader(text, _WITHOUT_SHELL, _IN_QUOTES_WITHOUT_SHELL)
    words: list[str] = []
    while True:
        reader.take(_SPACES_WITHOUT_SHELL)
        word = reader.read_word()
        if word is None:
            return words
        words.append(word.value)


class WordReader:
    """Reads words from ``position`` on. Its methods raise Unclosed and TooComplex.

    ``is_sure`` becomes false at syntax that shells read differently. ``depth`` counts the
    substitutions around the position.
    """

    def __init__(
        self,
        text: str,
        unquoted: re.Pattern[str] = _UNQUOTED,
        in_double_quotes: re.Pattern[str] = _IN_DOUBLE_QUOTES,
        depth: int = 0,
    ) -> None:
        self.text = text
        self.position = 0
        self.is_sure = True
        self.depth = depth
        self._unquoted = unquoted
        self._in_double_quotes = in_double_quotes
        self._piece_count = 0

    def read_substitution(self) -> None:
        """Read the commands after ``$(``, and the closing bracket. A subclass knows commands."""
        raise NotImplementedError

    def read_inner_line(self, text: str) -> None:
        """Read the commands that were between backticks. A subclass knows commands."""
        raise NotImplementedError

    def take(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        """Return a match at the position, and move behind it."""
        match = pattern.match(self.text, self.position)
        if match is not None:
            self.position = match.end()
        self._piece_count += 1
        if self._piece_count % _PIECES_PER_CHECK == 0:
            check_budget()
        return match

    def take_text(self, text: str) -> bool:
        """Return whether a text is at the position, and move behind it."""
        is_next = self.text.startswith(text, self.position)
        if is_next:
            self.position += len(text)
        return is_next

    def read_word(self) -> Word | None:
        """Return the word at the position; None = a space, an operator or the end is there."""
        start = self.position
        parts = _Parts()
        unquoted = []
        while piece := self.take(self._unquoted):
            if piece.lastgroup == "plain":
                unquoted.append(piece[0])
            self._add(piece, parts, is_quoted=False)
        if self.text.startswith(("'", "\\"), self.position):
            raise Unclosed
        if self.position == start:
            return None
        if self.text[start] == "~" or _is_pattern("".join(unquoted)):
            parts.is_expanded = True
        return self._word(start, parts)

    def read_document(self) -> Word:
        """Return the whole text as the body of a here-document, in which quotes aren't special."""
        parts = _Parts()
        while piece := self.take(_IN_DOCUMENT):
            self._add(piece, parts, is_quoted=True)
        return self._word(0, parts)

    def _word(self, start: int, parts: _Parts) -> Word:
        return Word(
            text=self.text[start : self.position],
            value="".join(parts.values),
            end=self.position,
            is_expanded=parts.is_expanded,
            parameters=tuple(parts.parameters),
        )

    def _add(self, piece: re.Match[str], parts: _Parts, *, is_quoted: bool) -> None:
        """Add a piece to a word, with all that it opens."""
        kind = piece.lastgroup or ""
        if kind in {"plain", "escaped", "single_quoted", "literal"}:
            parts.values.append(piece[kind])
        elif kind == "double_quote":
            self._read_double_quoted(parts)
        elif kind != "continuation":
            self.depth += 1
            if self.depth > MAX_DEPTH:
                raise TooComplex
            self._read_expansion(kind, parts, is_quoted=is_quoted)
            self.depth -= 1
            written = self.text[piece.start() : self.position]
            parts.values.append(written)
            if written != "$":  # alone, it is an ordinary character
                parts.is_expanded = True

    def _read_double_quoted(self, parts: _Parts) -> None:
        while piece := self.take(self._in_double_quotes):
            self._add(piece, parts, is_quoted=True)
        if not self.take_text('"'):
            raise Unclosed

    def _read_expansion(self, kind: str, parts: _Parts, *, is_quoted: bool) -> None:
        if kind == "dollar":
            self._read_after_dollar(parts, is_quoted=is_quoted)
        elif kind == "backtick":
            self._read_backticks()
        elif kind == "process":
            self.read_substitution()
        elif kind == "group":
            self._read_parentheses(parts, open_count=1)
        else:
            self.is_sure = False  # `((` is arithmetic for bash, and two subshells for dash
            self._read_parentheses(parts, open_count=2)

    def _read_after_dollar(self, parts: _Parts, *, is_quoted: bool) -> None:
        if self.take_text("(("):
            self._read_parentheses(parts, open_count=2)
            if not self.text.endswith("))", 0, self.position):  # a command in a subshell
                self.is_sure = False
        elif self.take_text("("):
            self.read_substitution()
        elif self.take_text("{"):
            if name := self.take(_PARAMETER_IN_BRACES):
                parts.parameters.append(name[1])
            pieces = _IN_QUOTED_BRACES if is_quoted else _IN_BRACKETS
            while self._next_bracket(pieces, parts, is_quoted=is_quoted) != "}":
                pass
        elif name := self.take(_PARAMETER):
            parts.parameters.append(name[0])
        elif not is_quoted and self.text.startswith("'", self.position):
            quoted = self.take(_QUOTED_WITH_ESCAPES)
            if quoted is None:
                raise Unclosed
            if "\\'" in quoted[0]:  # in `$'...'`, this is a quote for bash, and the end for dash
                self.is_sure = False

    def _read_parentheses(self, parts: _Parts, open_count: int) -> None:
        while open_count:
            bracket = self._next_bracket(_IN_BRACKETS, parts, is_quoted=False)
            if bracket == "(":
                open_count += 1
            elif bracket == ")":
                open_count -= 1

    def _next_bracket(self, pieces: re.Pattern[str], parts: _Parts, *, is_quoted: bool) -> str:
        """Read up to the next bracket inside an expansion, and return it."""
        # The word gets the whole expansion as it was written, so only its parameters are kept.
        inner = _Parts(parameters=parts.parameters)
        while piece := self.take(pieces):
            if piece.lastgroup == "bracket":
                return piece[0]
            self._add(piece, inner, is_quoted=is_quoted)
        raise Unclosed

    def _read_backticks(self) -> None:
        inner = _Parts()
        while piece := self.take(_IN_BACKTICKS):
            self._add(piece, inner, is_quoted=True)
        if not self.take_text("`"):
            raise Unclosed
        self.read_inner_line("".join(inner.values))


def _is_pattern(unquoted: str) -> bool:
    """Return whether the unquoted characters of a word make it a pattern of file names."""
    return "*" in unquoted or "?" in unquoted or 0 <= unquoted.find("[") < unquoted.rfind("]")


def is_assignment(word: str) -> bool:
    """Return whether a word has the form `NAME=value`."""
    return _ASSIGNMENT.match(word) is not None
