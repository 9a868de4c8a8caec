"""Reads a whole number from text that anyone may have sent. Pure."""

MAX_DIGITS = 18
"""Every number with this many digits fits into the 64 bits of a database's column."""


def whole_number(text: str) -> int | None:
    """Parse a text of up to ``MAX_DIGITS`` plain digits; return None for any other text.

    ``str.isdigit`` alone also accepts digits such as ``²``, and thousands of digits. ``int`` raises
    an error for both.
    """
    if text.isascii() and text.isdigit() and len(text) <= MAX_DIGITS:
        return int(text)
    return None
