"""Writes server-sent events."""

import msgspec


def event(name: str, data: object, position: str | None = None) -> bytes:
    """Return an event with JSON data; ``position`` is its id."""
    head = f"event: {name}\n"
    if position:
        head += f"id: {position}\n"
    # `str` makes plain text of HTML and of messages.
    return head.encode() + b"data: " + msgspec.json.encode(data, enc_hook=str) + b"\n\n"
