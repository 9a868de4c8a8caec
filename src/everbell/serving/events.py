"""Writes server-sent events."""

import msgspec


def event(name: str, data: object, position: str | None = None) -> bytes:
    """Return an event with JSON data; ``position`` is its id."""
    head = f"event: {name}\n"
    if position:
        head += f"id: {position}\n"
    text = str(data) if isinstance(data, str) else data  # msgspec refuses subclasses, like HTML
    return head.encode() + b"data: " + msgspec.json.encode(text) + b"\n\n"
