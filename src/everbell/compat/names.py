"""Declares the names of other schedulers, and translates jobs that use them."""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from everbell.domain.errors import FieldProblem, ValidationError
from everbell.domain.messages import Message


def unchanged(value: Any) -> Any:
    """Return the value as it was given."""
    return value


class Setting(NamedTuple):
    """A configuration key of another scheduler.

    ``ours`` are the settings that get its value; none if the key has no effect. ``note`` is shown
    to people who use the key. ``read`` converts the value.
    """

    ours: tuple[str, ...] = ()
    note: str = ""
    read: Callable[[Any], Any] = unchanged


class JobField(NamedTuple):
    """A field of a job under another scheduler's name.

    ``ours`` is the field that gets its value, ``retry/max`` for a part of one; empty if the field
    is ignored, which ``note`` explains. ``schema`` describes its values in JSON schema; empty if
    that of our field fits. ``read`` converts a value other than null, and raises ValueError with
    words that follow the field's name.
    """

    ours: str
    read: Callable[[Any], Any] = unchanged
    schema: Mapping[str, Any] = {}
    note: str = ""


class Translated(NamedTuple):
    """A job's body in our names; ``caller_names`` maps these to the names that the caller used."""

    body: dict[str, Any]
    caller_names: dict[str, str]
    notes: tuple[str, ...]


def translate(
    body: Mapping[str, Any], fields: Mapping[str, JobField], pointer: str = ""
) -> Translated:
    """Return a job's body in our names. Raises ValidationError with every problem.

    For example, ``{"retryMax": 3}`` becomes ``{"retry": {"max": 3}}``. Names that aren't in
    ``fields`` stay as they are. ``pointer`` is the body's JSON pointer in the request, for errors.
    """
    translated: dict[str, Any] = {}
    caller_names: dict[str, str] = {}
    notes: list[str] = []
    problems: list[FieldProblem] = []

    # Parts of a field come last: the field itself may be given too.
    for name in sorted(body, key=lambda name: name in fields and "/" in fields[name].ours):
        field = fields.get(name, JobField(name))
        try:
            value = None if body[name] is None else field.read(body[name])
        except ValueError as error:
            problems.append(FieldProblem(f"{pointer}/{name}", str(error)))
            continue
        if not field.ours:
            if field.note:
                notes.append(f"{name} is ignored: {field.note}")
            continue

        # The value belongs in `parent[key]`. For `retry/max`, that is `max` in the `retry` so far.
        # `other` is the caller's name for an earlier field that may have set the same place.
        outer, _, inner = field.ours.partition("/")
        parent = (translated.get(outer) or {}) if inner else translated
        key = inner or outer
        other = caller_names.get(field.ours) or caller_names.get(outer, outer)

        # It is a conflict if that place has a value, or if `retry` was given as something other
        # than an object. Report it for whichever of the two names are another scheduler's.
        if not isinstance(parent, dict) or (value is not None and _is_set(parent, key, body)):
            problems += [
                FieldProblem(
                    f"{pointer}/{refused}",
                    f"can't be given together with `{rival}`: both set `{outer}`",
                    hint="give only one of them; set the other to null",
                )
                for refused, rival in ((other, name), (name, other))
                if refused in fields
            ]
        elif value is not None or key not in parent:
            # A null is stored too, but doesn't replace the value from another name.
            translated[outer] = {**parent, inner: value} if inner else value
            caller_names[field.ours] = name

    if problems:
        first = problems[0]
        message = Message(t"{first.pointer} {first.message}")
        raise ValidationError(message, hint=first.hint, problems=tuple(problems))
    renamed = {ours: name for ours, name in caller_names.items() if ours != name}
    return Translated(translated, renamed, tuple(notes))


def _is_set(whole: Mapping[str, Any], key: str, body: Mapping[str, Any]) -> bool:
    """Return whether the caller has set a field.

    Translating ``script`` fills in a default ``interpreter``, which the caller may still replace.
    """
    return whole.get(key) is not None and not (key == "interpreter" and "script" in body)
