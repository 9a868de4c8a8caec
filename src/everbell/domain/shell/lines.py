"""Reads a line or a script for a POSIX shell as a flat list of commands, in linear time. Pure.

It knows what dash, bash and BusyBox share, and skips over the usual extensions of bash. It isn't a
full parser: at syntax that it can't judge, it reads on as well as it can, and says it is unsure.
"""

import re
from collections.abc import Iterator
from itertools import dropwhile
from typing import NamedTuple

from everbell.domain.shell.words import MAX_DEPTH, TooComplex, Unclosed, Word, WordReader

SUBSTITUTION = "$("
FUNCTION = "function"
MAX_COMMANDS = 10_000
"""With more commands, a text isn't read to its end. Ordinary text of the maximum length has fewer.
Text that is packed with tiny commands would take a second to read."""

_EMPTY_LINES = re.compile(r"[ \t\n]*+")
_BLANKS = re.compile(r"(?:[ \t]|\\\n)*+")
_COMMENT = re.compile(r"#[^\n]*+")
_END_OF_WORD = r"(?=[ \t\n;&|<>()]|\Z)"
_KEYWORD = re.compile(
    rf"(?:if|then|elif|else|fi|while|until|do|done|esac|[{{}}]){_END_OF_WORD}|\((?!\()|\)|;;&?|;&"
)
_DO = re.compile(rf"do{_END_OF_WORD}")
_ESAC = re.compile(rf"esac{_END_OF_WORD}")
_AFTER_FUNCTION_NAME = re.compile(r"\([ \t]*+\)")
_REDIRECTION = re.compile(r"&>>?|[0-9]?(<<<|<<-?|<[>&]|>[>&|]|[<>](?!\())")
_SEPARATOR = re.compile(r"&&|\|[|&]?|;(?![;&])|[&\n]")
_BETWEEN_PATTERNS = re.compile(r"[(|\n]")
_OPERATOR_IN_TEST = re.compile(r"[&|<>()\n]")
_ASSIGNMENT = re.compile(r"[A-Za-z_][A-Za-z0-9_]*+\+?=")
_OPENING = frozenset({"if", "while", "until", "{", "("})
_CLOSED_BY = {
    "fi": {"if"},
    "done": {"while", "until", "for"},
    "esac": {"case"},
    "}": {"{"},
    ")": {"(", SUBSTITUTION},
}


class Redirection(NamedTuple):
    """A redirection such as ``2>> log``. Its ``operator`` is ``>>``, without the number."""

    operator: str
    target: Word
    start: int


class Command(NamedTuple):
    """A simple command. The head of a ``for`` or a ``case`` is one too, with that word first.

    The end of a block is a command without words, if it has a redirection or an operator.
    """

    assignments: tuple[Word, ...] = ()
    words: tuple[Word, ...] = ()
    redirections: tuple[Redirection, ...] = ()
    separator: str = ""  # the operator after it, such as `|`, `&&` or a line break; "" = none
    # The blocks around it, outermost first, such as `if`, `(`, `SUBSTITUTION` or `FUNCTION`.
    blocks: tuple[str, ...] = ()
    # Words that aren't arguments: a function's name, patterns, or the body of a here-document.
    data: tuple[Word, ...] = ()

    @property
    def argv(self) -> list[str]:
        """The program and its arguments, without a ``!`` in front of them."""
        return list(dropwhile("!".__eq__, (word.value for word in self.words)))

    @property
    def program(self) -> str:
        """The first word of ``argv``; "" = there is none."""
        return next((word.value for word in self.words if word.value != "!"), "")

    @property
    def parameters(self) -> list[str]:
        """The names of all variables that it reads."""
        targets = (redirection.target for redirection in self.redirections)
        words = (*self.assignments, *self.words, *targets, *self.data)
        return [name for word in words for name in word.parameters]


class ShellLine(NamedTuple):
    """What a shell's text consists of.

    ``commands`` are in the order in which they end, so a substitution comes before the command that
    contains it. ``comment_starts`` are positions in the text. Without ``is_sure``, the result may
    be wrong or incomplete. ``is_unclosed``: the text ends inside quotes or brackets; ``commands``
    then has only those of the complete lines before, because a shell runs no others.
    """

    commands: tuple[Command, ...]
    comment_starts: tuple[int, ...]
    is_sure: bool
    is_unclosed: bool


def read_line(text: str) -> ShellLine:
    """Return the commands of a line or a script. It accepts any text."""
    reader = _LineReader(text)
    try:
        reader.read_all()
    except (Unclosed, TooComplex) as error:
        complete = tuple(reader.commands[: reader.complete_count])
        is_unclosed = isinstance(error, Unclosed)
        return ShellLine(complete, comment_starts=(), is_sure=False, is_unclosed=is_unclosed)
    commands = tuple(reader.commands)
    return ShellLine(commands, tuple(reader.comment_starts), reader.is_sure, is_unclosed=False)


def shell_syntax(line: ShellLine) -> Iterator[str]:
    """Yield the parts of a line that only a shell understands, such as ``|`` or ``$HOME``.

    A line without any, and without comments, means the same as its words.
    """
    for command in line.commands:
        if SUBSTITUTION in command.blocks:
            continue  # the word that contains it is reported
        yield from command.blocks[:1]
        yield from (word.text for word in command.assignments)
        yield from (word.text for word in command.words if word.is_expanded)
        yield from (redirection.operator for redirection in command.redirections)
        is_end = command is line.commands[-1] and command.separator == "\n"
        if command.separator and not is_end:
            yield command.separator


class _Document(NamedTuple):
    """A here-document whose body begins after the next line break."""

    delimiter: Word
    strips_tabs: bool


class _LineReader(WordReader):
    """Reads commands. ``complete_count``: how many of them are on complete lines."""

    def __init__(self, text: str, outer_blocks: tuple[str, ...] = (), depth: int = 0) -> None:
        super().__init__(text, depth=depth)
        self.commands: list[Command] = []
        self.comment_starts: list[int] = []
        self.complete_count = 0
        self._outer_blocks = outer_blocks
        self._blocks: list[str] = []
        self._documents: list[_Document] = []
        self._expects_pattern = False  # after `case WORD in`, or after `;;`
        self._is_after_block = False  # a word such as `fi` or `done` has just ended a block

    def read_all(self) -> None:
        """Read up to the end of the text."""
        while self.position < len(self.text):
            self._read_next()
        if "(" in self._blocks:
            raise Unclosed
        if self._blocks:
            self.is_sure = False

    def read_substitution(self) -> None:
        """Read the commands after ``$(``, and the closing bracket."""
        outer_count = len(self._blocks)
        self._open(SUBSTITUTION)
        while len(self._blocks) > outer_count:
            if self.position == len(self.text):
                raise Unclosed
            self._read_next()

    def read_inner_line(self, text: str) -> None:
        """Read the commands that were between backticks."""
        inner = _LineReader(text, (*self._all_blocks(), SUBSTITUTION), self.depth)
        inner.read_all()
        self._adopt(inner)

    def _adopt(self, inner: _LineReader) -> None:
        self.commands += inner.commands
        self.is_sure = self.is_sure and inner.is_sure
        self._limit_commands()

    def _limit_commands(self) -> None:
        if len(self.commands) > MAX_COMMANDS:
            raise TooComplex

    def _all_blocks(self) -> tuple[str, ...]:
        return (*self._outer_blocks, *self._blocks)

    def _read_next(self) -> None:
        """Read one keyword, one pattern of a ``case``, or one command with its separator."""
        self._limit_commands()
        self._skip_blanks()
        if self._expects_pattern:
            self._read_pattern()
        elif keyword := self.take(_KEYWORD):
            self._read_keyword(keyword[0])
        else:
            self._read_command()

    def _skip_blanks(self) -> None:
        """Skip spaces and a comment, but not the line break after them."""
        self.take(_BLANKS)
        if comment := self.take(_COMMENT):
            self.comment_starts.append(comment.start())

    # --- blocks ---

    def _read_keyword(self, keyword: str) -> None:
        innermost = self._blocks[-1] if self._blocks else ""
        if keyword in _OPENING:
            self._open(keyword)
        elif innermost in _CLOSED_BY.get(keyword, ()):
            self._close()
        elif keyword.startswith(";") and innermost == "case":
            self._expects_pattern = True
        elif keyword in _CLOSED_BY or keyword.startswith(";") or not innermost:
            self.is_sure = False  # it belongs to no block that is open

    def _open(self, block: str) -> None:
        if len(self._blocks) >= MAX_DEPTH:
            raise TooComplex
        self._blocks.append(block)

    def _close(self) -> None:
        self._is_after_block = self._blocks.pop() != SUBSTITUTION
        if self._is_after_block and self._blocks[-1:] == [FUNCTION]:
            self._blocks.pop()  # that block was the function's body

    def _read_pattern(self) -> None:
        self._expects_pattern = False
        words: list[Word] = []
        while not self.take_text(")"):
            if not words and _ESAC.match(self.text, self.position):
                return
            if not self.take(_BETWEEN_PATTERNS):
                word = self.read_word()
                if word is None:
                    self.is_sure = False
                    break
                words.append(word)
            self._skip_blanks()
        self.commands.append(Command(data=tuple(words), blocks=self._all_blocks()))

    # --- commands ---

    def _read_command(self) -> None:
        # In `done | sort`, no words come between the end of the block and the operator.
        may_be_empty = self._is_after_block
        self._is_after_block = False
        assignments: list[Word] = []
        words: list[Word] = []
        redirections: list[Redirection] = []
        opened_block = ""
        while not opened_block:
            if operator := self.take(_REDIRECTION):
                redirections += self._read_redirection(operator)
            elif (word := self.read_word()) is None:
                break
            elif not words and _ASSIGNMENT.match(word.text):
                assignments.append(word)
            else:
                words.append(word)
                if word.text == "[[" and (len(words) == 1 or words[-2].text == "!"):
                    words += self._read_test()
            self._skip_blanks()
            opened_block = self._block_after(words)

        # The words may have been the head of a function, a `case` or a `for`.
        if opened_block == FUNCTION:
            self._open(FUNCTION)
            self.commands.append(Command(data=tuple(words), blocks=self._all_blocks()))
            return
        if opened_block or (words and words[0].text in {"for", "select"}):
            self._open(opened_block or "for")
        self._expects_pattern = opened_block == "case"
        separator = None if opened_block else self.take(_SEPARATOR)
        command = Command(
            assignments=tuple(assignments),
            words=tuple(words),
            redirections=tuple(redirections),
            separator=separator[0] if separator else "",
            blocks=self._all_blocks(),
        )
        self._end_command(command, may_be_empty=may_be_empty)

    def _block_after(self, words: list[Word]) -> str:
        """Return the block that these first words of a command open; "" = the command goes on."""
        if not 1 <= len(words) <= 3:
            return ""
        match [word.text for word in words]:
            case ["case", _, "in"]:
                return "case"
            case ["for" | "select", _] if _DO.match(self.text, self.position):
                return "for"
            case ["function", _]:
                self.take(_AFTER_FUNCTION_NAME)
                return FUNCTION
            case [_] if self.take(_AFTER_FUNCTION_NAME):
                return FUNCTION
        return ""

    def _end_command(self, command: Command, *, may_be_empty: bool) -> None:
        has_content = bool(command.assignments or command.words or command.redirections)
        if not (has_content or may_be_empty or command.separator in {"", "\n"}):
            self.is_sure = False  # an operator without a command
        is_before_bracket = not command.separator and self.text.startswith("(", self.position)
        if has_content and is_before_bracket and command.program not in {"", "case"}:
            self.is_sure = False  # only a function's name may come before a bracket
        # Without content, keep only an operator that connects commands, such as that `|` after
        # `done`.
        if has_content or command.separator not in {"", "\n", ";"}:
            self.commands.append(command)
        if command.separator == "\n":
            self._read_documents()
            self.take(_EMPTY_LINES)
            if not self._blocks:
                self.complete_count = len(self.commands)

    def _read_test(self) -> list[Word]:
        """Return the words of bash's ``[[ ... ]]``, in which operators have other meanings."""
        words: list[Word] = []
        while not words or words[-1].text != "]]":
            self._skip_blanks()
            if self.take(_OPERATOR_IN_TEST):
                continue
            word = self.read_word()
            if word is None:
                self.is_sure = False
                break
            words.append(word)
        return words

    def _read_redirection(self, operator: re.Match[str]) -> list[Redirection]:
        """Return the redirection that an operator begins; none if its target is missing."""
        self._skip_blanks()
        target = self.read_word()
        if target is None:
            self.is_sure = False
            return []
        name = operator[1] or operator[0]
        if name in {"<<", "<<-"}:
            self._documents.append(_Document(target, strips_tabs=name == "<<-"))
        return [Redirection(name, target, operator.start())]

    def _read_documents(self) -> None:
        for document in self._documents:
            body = self._read_body(document)
            is_literal = document.delimiter.text != document.delimiter.value  # it was quoted
            if not is_literal:
                inner = _LineReader(body, self._all_blocks(), self.depth)
                word = inner.read_document()
                self._adopt(inner)
                self.commands.append(Command(data=(word,), blocks=self._all_blocks()))
        self._documents.clear()

    def _read_body(self, document: _Document) -> str:
        start = self.position
        while self.position < len(self.text):
            line_start = self.position
            line_end = self.text.find("\n", line_start)
            self.position = len(self.text) if line_end < 0 else line_end + 1
            line = self.text[line_start : self.position].removesuffix("\n")
            if document.strips_tabs:
                line = line.lstrip("\t")
            if line == document.delimiter.value:
                return self.text[start:line_start]
        return self.text[start:]
