"""Keeps the values of the messages that the API has sent, until an interface words them.

Responses and the client's records have a message as a string, which callers pass on. Its commands
and times come beside it (``shapes.message_parts``), and are found again by that string.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import unquote

lazy import msgspec

from everbell.domain.messages import Message, Written
lazy from everbell.client.wire import Reply
lazy from everbell.shapes.message_parts import PARTS_HEADER, Parts, WithParts, read_message

MESSAGES_MAX = 10_000
"""Django's admin lives long. A message is only needed until its page is rendered."""

_pieces_by_text: dict[str, Sequence[Any]] = {}


def remember(parts: Mapping[str, Sequence[Any]]) -> None:
    """Keep the ``parts`` of a response."""
    if len(_pieces_by_text) > MESSAGES_MAX:
        _pieces_by_text.clear()
    _pieces_by_text.update(parts)


def remember_parts(reply: Reply) -> None:
    """Keep the ``parts`` of a response that hasn't been decoded."""
    with suppress(msgspec.DecodeError):  # such as the output of a run
        if reply.body:
            remember(msgspec.json.decode(reply.body, type=WithParts).parts)
        else:
            remember(msgspec.json.decode(unquote(reply.headers.get(PARTS_HEADER, "")), type=Parts))


def with_values(text: Written) -> Written:
    """Return a text of the API with its values, and any other text as it is."""
    pieces = _pieces_by_text.get(str(text)) if isinstance(text, str | Message) else None
    return text if pieces is None else read_message(pieces)
