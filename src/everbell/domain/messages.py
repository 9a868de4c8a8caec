"""Messages for people, in which commands and times are values. Pure.

Write a message as a t-string::

    Message(t"the job is on hold until {At(hold.until_us)}; see `{Do('hold list')}`")

``str()`` gives the text of the API. Each other interface has a ``Wording``: the command line adds
the typed ``--config``, and a page shows the time in its reader's zone. Only values are worded, so a
job's own error, a stored text and the text of an older server are shown as they are.

An f-string makes plain text of the values. So build a longer message with another t-string.
"""

from collections.abc import Iterable, Iterator
from string.templatelib import Interpolation, Template, convert
from typing import TYPE_CHECKING

lazy from everbell.domain.times import time_text

type Text = str | Message
type Written = Text | Template
"""What a function takes if its callers write the message in place."""

if TYPE_CHECKING:
    Sentence = Text
else:
    Sentence = str
    """A ``Text`` in a record of the API, whose schema must call it a string."""


class Message:
    """Text and values. It equals its plain text, so equal notes can be merged."""

    __slots__ = ("parts",)
    parts: tuple[str | Value, ...]

    def __init__(self, *pieces: Written) -> None:
        parts: list[str | Value] = []
        for part in _flattened(pieces):
            if isinstance(part, str) and parts and isinstance(parts[-1], str):
                parts[-1] += part
            elif isinstance(part, Value) or part:
                parts.append(part)
        self.parts = tuple(parts)

    def __str__(self) -> str:
        """Return the text of the API, of logs and of alerts."""
        return "".join(map(str, self.parts))

    def __repr__(self) -> str:
        """Return the class and the text."""
        return f"{type(self).__name__}({str(self)!r})"

    def __format__(self, spec: str) -> str:
        """Format the plain text."""
        return format(str(self), spec)

    def __eq__(self, other: object) -> bool:
        """Compare the plain texts."""
        return isinstance(other, str | Message) and str(self) == str(other)

    def __hash__(self) -> int:
        """Return the hash of the plain text."""
        return hash(str(self))

    def __len__(self) -> int:
        """Return the length of the plain text."""
        return len(str(self))

    def __contains__(self, text: Text) -> bool:
        """Search the plain text."""
        return str(text) in str(self)

    def startswith(self, text: str) -> bool:
        """Return whether the plain text begins so."""
        return str(self).startswith(text)

    def endswith(self, text: str) -> bool:
        """Return whether the plain text ends so."""
        return str(self).endswith(text)

    def __add__(self, other: Written) -> Message:
        """Return the message with more at its end."""
        return Message(self, other)

    def __radd__(self, other: str) -> Message:
        """Return the message with a text in front."""
        return Message(other, self)

    def replace(self, old: str, new: str) -> Message:
        """Return the message with other words, in its commands too."""
        return Message(*(part.replace(old, new) for part in self.parts))


class Value(Message):
    """A part of a message that interfaces word differently. It can be a whole message, too."""

    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text
        self.parts = (self,)

    def __str__(self) -> str:
        """Return the text of the API."""
        return self.text

    def replace(self, old: str, new: str) -> Message:  # noqa: ARG002
        """Return the value as it is."""
        return self


class Do(Value):
    """A command for the installation that the reader works with.

    ``line`` is what follows ``program``, quoted for a shell. Write a command for another machine or
    installation as plain text, so that no interface changes it.
    """

    __slots__ = ("line", "program")

    def __init__(self, line: str, program: str = "everbell") -> None:
        super().__init__(f"{program} {line}")
        self.line = line
        self.program = program

    def replace(self, old: str, new: str) -> Do:
        """Return the command with other words."""
        return Do(self.line.replace(old, new), self.program)

    def plus(self, words: str) -> Do:
        """Return the command with more words, which begin with a space."""
        return Do(self.line + words, self.program)

    def is_one_of(self, commands: Iterable[str]) -> bool:
        """Return whether it is one of these commands, such as ``job resolve``."""
        return any(f"{self.line} ".startswith(f"{command} ") for command in commands)


class At(Value):
    """A time (us)."""

    __slots__ = ("at_us",)

    def __init__(self, at_us: int) -> None:
        super().__init__(time_text(at_us))
        self.at_us = at_us


class Option(Value):
    """An option of a job, with or without a value, such as ``--tz UTC``. A form has its field."""

    __slots__ = ()


class AboutApp(Value):
    """What advice on starting a node says about ``--app``, which Django's runner doesn't need."""

    __slots__ = ()


class Wording:
    """Words the values of a message. This one gives the text of the API; interfaces extend it."""

    def of(self, written: Written) -> str:
        """Return a message as this interface shows it."""
        if isinstance(written, str):
            return written
        parts = list(Message(written).parts)
        worded: list[str] = []
        while parts:
            part = parts.pop(0)
            if isinstance(part, str):
                worded.append(part)
                continue
            # The backticks around a value belong to it, because its wording may replace them.
            after = parts[0] if parts and isinstance(parts[0], str) else ""
            is_quoted = after.startswith("`") and bool(worded) and worded[-1].endswith("`")
            if is_quoted:
                worded[-1] = worded[-1][:-1]
                parts[0] = after[1:]
            worded.append(self.value(part, is_quoted=is_quoted, before="".join(worded)))
        return "".join(worded)

    def value(self, value: Value, *, is_quoted: bool, before: str) -> str:  # noqa: ARG002
        """Return the words for a value, with its backticks."""
        return f"`{value}`" if is_quoted else str(value)


def as_text(written: Written) -> Text:
    """Return a text that can be kept and compared, which a t-string can't."""
    return Message(written) if isinstance(written, Template) else written


def joined(separator: str, texts: Iterable[Written]) -> Text:
    """Return the texts with the separator between them, as ``str.join`` does."""
    pieces = [piece for text in texts for piece in (separator, text)][1:]
    message = Message(*pieces)
    has_values = any(isinstance(part, Value) for part in message.parts)
    return message if has_values else str(message)


def _flattened(pieces: Iterable[Written | Interpolation[object]]) -> Iterator[str | Value]:
    for piece in pieces:
        match piece:
            case str():
                yield piece
            case Message():
                yield from piece.parts
            case Template():
                yield from _flattened(piece)
            case Interpolation(Message() | Template() as inner, _, None, ""):
                yield from _flattened([inner])
            case Interpolation(value, _, conversion, spec):
                yield format(convert(value, conversion), spec)
