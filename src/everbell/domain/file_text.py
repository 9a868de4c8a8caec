"""Turns the bytes of a user's file into text. Pure."""

import json


def file_text(raw: bytes, errors: str = "strict") -> str:
    """Return the text of a file in UTF-8, UTF-16 or UTF-32, without its byte order mark.

    ``errors`` is as in ``bytes.decode``. Raises UnicodeDecodeError.
    """
    # The call isn't specific to JSON. It goes by the byte order mark. Without one, it chooses UTF-8
    # unless one of the first two bytes is NUL, which no text in UTF-8 has there.
    return raw.decode(json.detect_encoding(raw), errors)
