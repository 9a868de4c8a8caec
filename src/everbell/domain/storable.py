"""Turns any text or number into one that all databases can store. Pure."""

NUMBER_MAX = 2**63 - 1
"""The largest number in a column of 64 bits."""


def storable_text(text: str, max_chars: int | None = None) -> str:
    """Return a text, cut to ``max_chars``, without NUL and halves of surrogate pairs.

    PostgreSQL refuses NUL, and UTF-8 can't encode such halves. Python uses them for file names in
    another encoding. A text that needs no change is returned as the same object.
    """
    if max_chars is not None and len(text) > max_chars:
        text = text[:max_chars]
    if text.isascii() and "\0" not in text:
        return text
    cleaned = text.replace("\0", "\ufffd").encode("utf-8", "replace").decode()
    return text if cleaned == text else cleaned


def storable_number(
    number: float | None, lowest: int = -NUMBER_MAX, highest: int = NUMBER_MAX
) -> int | None:
    """Return a number without its fraction, moved within the limits; None for None and NaN."""
    if number is None or number != number:  # noqa: PLR0124  (NaN; `isnan` refuses huge ints)
        return None
    # Limit it first, because `int` refuses infinity. `int` also turns a bool into a plain number.
    return int(min(max(number, lowest), highest))
