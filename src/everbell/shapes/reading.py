"""Converts JSON values to the public forms, and reports every problem with its place."""

from __future__ import annotations

import difflib
import re
from collections.abc import Mapping
from typing import Any, Literal, TypeVar, get_args, get_origin

import msgspec

from everbell.domain.errors import FieldProblem, ValidationError, invalid_fields_text

T = TypeVar("T", bound=msgspec.Struct)
Key = int | str
"""An id, uuid or name."""

_PATH = re.compile(r" - at `(\$[^`]*+)`\Z")
_UNKNOWN = re.compile(r"Object contains unknown field `(.*)`\Z", re.DOTALL)
_ABSENT = re.compile(r"Object missing required field `(.*)`\Z", re.DOTALL)
_EXPECTED = re.compile(r"Expected `([^`]*)`")
_BOUND = re.compile(r"Expected `(\w+)` (of length )?(<=|>=|<|>) (\S+)")
_STEP = re.compile(r"\.([^.\[\]]+)|\[(\d+|\.\.\.)\]")
_KINDS = "http, command, script, container, python or queue"
_EXAMPLES = {
    "action": 'such as {"kind": "http", "url": "https://example.com/callback"}',
    "name": "a human-readable name",
    "kind": _KINDS,
    "url": "an address such as https://example.com/callback",
}
"""Hints for missing fields, by name."""
_DESCRIBED = "/openapi.json describes it"
_JSON_WORDS = {
    "str": "a string",
    "int": "a whole number",
    "float": "a number",
    "bool": "true or false",
    "array": "an array",
    "object": "an object",
}
MAX_SHOWN = 80


def as_given(pointer: str, given: Mapping[str, str]) -> str:
    """Return a pointer with the caller's names; ``given`` maps our fields to the caller's."""
    path = pointer.removeprefix("/")
    # A field with another name is one plain value, even if it becomes an object.
    shown = given.get(path) or given.get(path.partition("/")[0])
    return f"/{shown}" if shown else pointer


def convert(value: Any, kind: type[T], pointer: str = "", given: Mapping[str, str] = {}) -> T:
    """Return a JSON value as a struct. Raises ValidationError with every invalid field.

    ``given`` maps our field names to those that the caller used.
    """
    if not isinstance(value, dict):
        problem = FieldProblem(pointer, f"is {_json_name(value)}", hint="a JSON object is needed")
        raise ValidationError("the body is not an object", problems=(problem,))
    try:
        return msgspec.convert(value, kind)
    except (msgspec.ValidationError, RecursionError):
        # It stops at the first invalid field, so convert each field separately to find all.
        pass
    fields = {field.encode_name: field for field in msgspec.structs.fields(kind)}
    problems, suggestions = _unknown(value, list(fields))
    good: dict[str, Any] = {}
    for name, field in fields.items():
        if name not in value:
            if field.required:
                problems.append(_missing(f"/{name}", field.type))
            continue
        try:
            good[field.name] = msgspec.convert(value[name], field.type)
        except msgspec.ValidationError as error:
            problems.append(_problem(str(error), f"/{name}", field.type))
    if problems:
        problems = [_with_pointer(one, pointer, given) for one in problems]
        detail = invalid_fields_text(len(problems))
        first = problems[0]
        raise ValidationError(
            f"{detail}: {first.pointer} {first.message}",
            hint=first.hint,
            problems=tuple(problems),
            suggestions=tuple(suggestions),
        )
    return kind(**good)


OTHER_WORDS = {
    "argv": "action",
    "command": "action",
    "cron": "schedule",
    "every": "schedule",
    "interval": "schedule",
    "retries": "retry",
    "tz": "timezone",
    "url": "action",
}
"""Synonyms of our fields, for which suggestions by spelling would be wrong."""


def closest(name: str, known: list[str]) -> tuple[str, ...]:
    """Return up to three known names with the same meaning as ``name``, or a similar spelling."""
    if (same := OTHER_WORDS.get(name.lower())) in known:
        return (str(same),)
    return tuple(difflib.get_close_matches(name.lower()[:100], known, n=3, cutoff=0.6))


def unknown_field(name: str, known: list[str], pointer: str) -> FieldProblem:
    """Return the problem for an unknown field, with the closest name as a hint."""
    near = closest(name, known)
    hint = f"did you mean {near[0]!r}?" if near else f"known: {', '.join(known)}"
    return FieldProblem(f"{pointer}/{escape(name)}", "is unknown", hint=hint, code="unknown_field")


def escape(name: str) -> str:
    """Return one step of a JSON pointer (RFC 6901), shortened."""
    return name[:MAX_SHOWN].replace("~", "~0").replace("/", "~1")


def _with_pointer(problem: FieldProblem, prefix: str, given: Mapping[str, str]) -> FieldProblem:
    pointer = prefix + as_given(problem.pointer, given)
    return FieldProblem(pointer, problem.message, hint=problem.hint, code=problem.code)


def _unknown(value: dict[str, Any], known: list[str]) -> tuple[list[FieldProblem], list[str]]:
    problems: list[FieldProblem] = []
    suggestions: list[str] = []
    for name in value:
        if name not in known:
            problems.append(unknown_field(name, known, ""))
            suggestions += closest(name, known)[:1]
            if len(problems) >= 20:
                break
    return problems, suggestions


def _problem(message: str, pointer: str, kind: Any) -> FieldProblem:
    steps: list[str] = []
    found = _PATH.search(message)
    if found:
        steps = [a or b for a, b in _STEP.findall(found.group(1))]
        message = message[: found.start()]
    pointer += "".join(f"/{escape(step)}" for step in steps)
    unknown = _UNKNOWN.match(message)
    if unknown:
        name = unknown.group(1)
        known = _names_below(kind)
        if name in known:
            hint = _KINDS if pointer.startswith(("/action", "/check")) else ""
            return FieldProblem(f"{pointer}/{escape(name)}", "belongs to another kind", hint=hint)
        return unknown_field(name, known, pointer)
    absent = _ABSENT.match(message)
    if absent:
        return _missing(f"{pointer}/{absent.group(1)}")
    if message.startswith("Invalid value") and pointer.endswith("/kind"):
        return FieldProblem(pointer, "is not a kind of action", hint=_KINDS)
    if bound := _BOUND.match(message):
        return _out_of_bounds(pointer, bound)
    if message.startswith("Expected `str` matching"):
        return FieldProblem(pointer, "has an invalid format", hint=_pattern_in_words(kind))
    wanted = _type_at(kind, steps)
    hint = _choices(wanted) or _words(message)
    if message.startswith("Expected `object") and len(structs_in(wanted)) == 1:
        hint = f"an object with the fields {', '.join(_names_below(wanted))}"
    return FieldProblem(pointer, message[:1].lower() + message[1:200], hint=hint)


def _out_of_bounds(pointer: str, found: re.Match[str]) -> FieldProblem:
    """Return the problem of a number, text or list outside its bounds."""
    kind, is_length, sign, bound = found.groups()
    above = sign in {"<=", "<"}
    unit = "" if not is_length else " characters" if kind == "str" else " items"
    limit = {"<=": "at most", ">=": "at least", "<": "less than", ">": "more than"}[sign]
    if is_length:
        message = "is too long" if above else "is empty" if bound == "1" else "is too short"
    else:
        message = "is too large" if above else "is too small"
    return FieldProblem(pointer, message, hint=f"{limit} {float(bound):.12g}{unit}")


def _pattern_in_words(kind: Any) -> str:
    """Return the description next to the pattern in a type."""
    for one in getattr(kind, "__metadata__", ()):
        if isinstance(one, msgspec.Meta) and one.pattern and one.description:
            return one.description
    inner = (found for one in get_args(kind) if (found := _pattern_in_words(one)) != _DESCRIBED)
    return next(inner, _DESCRIBED)


def _words(message: str) -> str:
    """Return the types that a message of msgspec expects, in words."""
    found = _EXPECTED.match(message)
    names = found.group(1).split(" | ") if found else []
    return " or ".join(_JSON_WORDS.get(name, name) for name in names) or _DESCRIBED


def _choices(kind: Any) -> str:
    """Return the values that a type allows, if it lists them."""
    if get_origin(kind) is Literal:
        return f"one of {', '.join(map(str, get_args(kind)))}"
    return next(filter(None, map(_choices, get_args(kind))), "")


def _type_at(kind: Any, steps: list[str]) -> Any:
    """Return the type of a field inside a type, None if it is unknown."""
    for step in steps:
        if step.isdigit() or step == "...":
            continue
        fields = [field for one in structs_in(kind) for field in msgspec.structs.fields(one)]
        kind = next((field.type for field in fields if field.encode_name == step), None)
    return kind


def _missing(pointer: str, kind: Any = None) -> FieldProblem:
    """Return the problem for a missing field, with an example as a hint."""
    name = pointer.rpartition("/")[2]
    hint = _choices(kind) or _EXAMPLES.get(name, _DESCRIBED)
    return FieldProblem(pointer, "is missing", hint=hint, code="required")


def structs_in(kind: Any) -> list[type[msgspec.Struct]]:
    """Return the structs in a type such as ``Retry | None``."""
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        return [kind]
    return [one for inner in get_args(kind) for one in structs_in(inner)]


def _names_below(kind: Any) -> list[str]:
    """Return the field names of all structs in a type, for suggestions."""
    return [field.encode_name for one in structs_in(kind) for field in msgspec.structs.fields(one)]


def _json_name(value: Any) -> str:
    names = {dict: "an object", list: "an array", str: "a string", bool: "a boolean"}
    return names.get(type(value), "null" if value is None else "a number")
