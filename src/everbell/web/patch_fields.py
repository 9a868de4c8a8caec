"""Shows a job in the text fields of a form, and turns the edited fields into a patch.

``web.jobs.job_fields`` and ``web.alerts.alert_fields`` have the tables of fields.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from typing import Any, NamedTuple

import msgspec

from everbell.domain.errors import FieldProblem, UserError, ValidationError
from everbell.serving.json_text import decode_json
from everbell.shapes.merge_patch import Body, Whole
from everbell.web.forms import MAX_FIELD_CHARS

_LIKE_JSON = re.compile(r'\s*(?:\[\s*["{]|{\s*["}])')
"""The beginning of a list of texts or tables, or of a table."""


class Field(NamedTuple):
    """A field of a form, with its ``path`` in the job. ``read`` raises ValueError.

    ``kinds``: the kinds of action that have it; none = all. ``is_verbatim``: spaces around the text
    count. ``has_items``: the text is a list or a table, in which editing one item must not change
    the others. ``if_empty``: the value for an empty text; None = the default.
    """

    path: str
    read: Callable[[str], Any] = str
    write: Callable[[Any], str] = str
    kinds: tuple[str, ...] = ()
    is_verbatim: bool = False
    has_items: bool = False
    max_chars: int = MAX_FIELD_CHARS
    if_empty: Any = None

    def belongs_to(self, kind: str) -> bool:
        """Return whether jobs with this kind of action have the field."""
        return not self.kinds or kind in self.kinds


Fields = Mapping[str, Field]
"""Fields by their name in the form."""


def as_sent(text: str) -> str:
    """Return a text as it comes back from a browser, which makes all line ends alike."""
    return text.replace("\r\n", "\n").replace("\r", "\n")


def json_of(text: str) -> Any:
    """Return the value of a field with JSON. Raises ValueError."""
    try:
        return decode_json(text.encode(), "this")
    except UserError as error:
        is_plain_text = not text.startswith(("{", "[", '"'))
        hint = "put a text in double quotes" if is_plain_text else error.hint
        raise ValueError(f"{error.message}; {hint}") from None


def json_text(value: Any) -> str:
    """Return the text of a field with JSON."""
    return msgspec.json.encode(value).decode()


def lines_of(text: str) -> list[str]:
    """Return the lines that aren't empty, without the spaces around them."""
    return [line.strip() for line in text.split("\n") if line.strip()]


def whole_number_of(text: str) -> int:
    """Return a number that isn't negative. Raises ValueError."""
    if not (text.isascii() and text.isdigit() and len(text) < 10):
        raise ValueError("is not a whole number")
    return int(text)


def refuse_long_text(text: str, max_chars: int) -> None:
    """Raise ValueError if the text of a field is too long to be read."""
    if len(text) > max_chars:
        raise ValueError(f"is {len(text):,} characters long; the limit is {max_chars:,}")


def texts_of(fields: Fields, job: Body) -> dict[str, str]:
    """Return the text of each field for a job's body."""
    return {name: _text(field, _stored_value(field, job)) for name, field in fields.items()}


def _stored_value(field: Field, job: Body) -> Any:
    if not field.belongs_to(job["action"]["kind"]):
        return None
    value: Any = job
    for part in field.path.split("/"):
        value = (value or {}).get(part)
    return value


def _text(field: Field, value: Any) -> str:
    if value is None:
        return ""
    text = json_text(value) if _needs_json(field, value) else field.write(value)
    # A browser would replace it, and so the field would look edited.
    return text.replace("\0", "\ufffd")


def _needs_json(field: Field, value: Any) -> bool:
    """Return whether a list's usual text would mean other items, as for a tag with a comma."""
    if not (field.has_items and value):
        return False
    try:
        read_back = _read(field, as_sent(field.write(value)))
    except ValueError:
        return True
    return json_text(read_back) != json_text(value)


def _read(field: Field, text: str) -> Any:
    if not text.strip():
        return field.if_empty
    if field.has_items and not field.is_verbatim and _LIKE_JSON.match(text):
        return json_of(text.strip())
    return field.read(text if field.is_verbatim else text.strip())


def _edited_value(field: Field, text: str, stored_value: Any) -> Any:
    """Return the value of a field that was edited. Raises ValueError."""
    # Only edited fields have a limit, so a job with a longer value from elsewhere can be edited.
    refuse_long_text(text, field.max_chars)
    is_like_json = _LIKE_JSON.match(text) is not None
    # A verbatim text, such as an expected output, may itself look like JSON.
    is_json = is_like_json and _needs_json(field, stored_value)
    value = json_of(text.strip()) if is_json else _read(field, text)
    # Only a check that is typed as a command or a URL is merged, and so keeps its user or headers.
    is_whole_table = isinstance(value, dict) and (field.has_items or is_like_json)
    return Whole(value) if is_whole_table else value


def patch_of(fields: Fields, job: Body, texts: Mapping[str, str], edited: Collection[str]) -> Body:
    """Return the patch that gives a job the ``edited`` ones of a form's texts.

    Raises ValidationError with each field that can't be read.
    """
    stored_kind = job["action"]["kind"]
    kind = texts["kind"] if "kind" in edited else stored_kind
    patch: Body = {} if kind == stored_kind else {"action": {"kind": kind}}
    problems = []
    for name, field in fields.items():
        if not field.belongs_to(kind):
            continue
        stored_value = _stored_value(field, job)
        if name in edited:
            try:
                _put(patch, field.path, _edited_value(field, texts[name], stored_value))
            except ValueError as error:
                problems.append(FieldProblem(f"/{field.path}", str(error)))
        elif kind != stored_kind and field.kinds and stored_value is not None:
            # The form shows this value for the new kind too, but that replaces the stored action.
            _put(patch, field.path, stored_value)
    if problems:
        raise ValidationError("the job can't be stored", problems=tuple(problems))
    return patch


def _put(patch: Body, path: str, value: Any) -> None:
    *outer_names, name = path.split("/")
    table = patch
    for outer_name in outer_names:
        table = table.setdefault(outer_name, {})
    table[name] = value
