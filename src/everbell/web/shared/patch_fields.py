"""Shows a job in the text fields of a form, and turns the edited fields into a patch.

The tags ``["db", "nightly"]`` appear as the text ``db, nightly``. If a person edits only that
field, the patch has only ``tags``. A value that its usual text can't express, such as a tag with a
comma, is shown and edited as JSON instead. A *table* is a JSON object, such as a job's variables.

The fields themselves are declared in ``web.jobs.job_fields`` and ``web.alerts.alert_fields``.
"""

import re
from collections.abc import Callable, Collection, Mapping
from typing import Any, NamedTuple

import msgspec

from everbell.domain.errors import FieldProblem, UserError, ValidationError
from everbell.serving.json_text import decode_json
from everbell.shapes.merge_patch import Body, Whole
from everbell.web.shared.forms import MAX_FIELD_CHARS

_LIKE_JSON = re.compile(r'\s*(?:\[\s*["{]|{\s*["}])')
"""Matches the start of a JSON object, or of an array of strings or objects, but not `[ -f x ]`."""


class Field(NamedTuple):
    """A text field of a form, and how it maps to a value of the job."""

    path: str  # of the value in the job, such as "action/url"
    read: Callable[[str], Any] = str  # parses the text; raises ValueError
    write: Callable[[Any], str] = str  # formats the value
    kinds: tuple[str, ...] = ()  # the kinds of action that have the field; empty = all
    is_verbatim: bool = False  # spaces around the text are part of the value
    # The value is a list or a table. Editing one item must not change the others, so it is shown as
    # JSON if its usual text wouldn't be read back as the same items.
    has_items: bool = False
    max_chars: int = MAX_FIELD_CHARS
    if_empty: Any = None  # the value of an empty text; None = the job's default
    is_private: bool = False  # it may hold a password, so the browser must not keep a draft of it

    def belongs_to(self, kind: str) -> bool:
        """Return whether jobs with this kind of action have the field."""
        return not self.kinds or kind in self.kinds


Fields = Mapping[str, Field]
"""Fields by their name in the form."""


def as_sent(text: str) -> str:
    """Return a text with all line ends as LF, because a browser doesn't preserve their kind."""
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
    # A browser would replace NUL in the same way, and the field would then look edited.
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
    """Return the value of a text. For a list or table, JSON is accepted unless it is verbatim."""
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
    # `_read` doesn't take a verbatim text for JSON, because an expected output, for example, may
    # merely look like it. But if the form showed the stored value as JSON, the edited text is JSON
    # too.
    is_json = is_like_json and _needs_json(field, stored_value)
    value = json_of(text.strip()) if is_json else _read(field, text)

    # A patch merges tables key by key, so a variable that the person deleted would survive. `Whole`
    # replaces the stored table instead. The exception is the field `check` when it is typed as a
    # command or a URL: that text can't show the check's user or headers, and merging keeps them.
    is_whole_table = isinstance(value, dict) and (field.has_items or is_like_json)
    return Whole(value) if is_whole_table else value


def patch_of(fields: Fields, job: Body, texts: Mapping[str, str], edited: Collection[str]) -> Body:
    """Return the patch for the fields named in ``edited``; ``texts`` are the form's texts by name.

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
            # Both kinds have this field, and the person left it as it was. But a change of kind
            # replaces the stored action, so the patch must repeat the value.
            _put(patch, field.path, stored_value)
    if problems:
        raise ValidationError("the job can't be stored", problems=tuple(problems))
    return patch


def _put(patch: Body, path: str, value: Any) -> None:
    """Set the value at a path such as ``action/url``, creating the tables on the way."""
    *outer_names, name = path.split("/")
    table = patch
    for outer_name in outer_names:
        table = table.setdefault(outer_name, {})
    table[name] = value
