"""Reads the fields of a form (``application/x-www-form-urlencoded``). Pure."""

from urllib.parse import parse_qsl

from everbell.domain.errors import LimitError

MAX_FORM_BYTES = 2 * 1024 * 1024
"""Room for the longest script, 1 MiB, with the usual share of escapes. The limit is lower than that
of other bodies, because ``parse_qsl`` can't be interrupted, and takes seconds for 8 MiB."""


def form_fields(body: bytes, max_fields: int, *, is_strict: bool = False) -> list[tuple[str, str]]:
    """Return the names and values of a form. ``is_strict``: each field must have its ``=``.

    Raises LimitError if the form is too long, and UnicodeDecodeError if it isn't UTF-8. Raises
    another ValueError for more than ``max_fields`` fields, or a missing ``=``.
    """
    if len(body) > MAX_FORM_BYTES:
        hint = "send less, or use the command line or JSON"
        raise LimitError(f"the form is longer than {MAX_FORM_BYTES} bytes", hint=hint)
    return parse_qsl(
        body.decode(),
        keep_blank_values=True,
        strict_parsing=is_strict,
        errors="strict",
        max_num_fields=max_fields,
    )
