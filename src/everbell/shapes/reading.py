"""Converts JSON values to the public forms, and reports every problem with its place."""

import re
from collections.abc import Mapping
from typing import Any, Literal, get_args, get_origin

import msgspec

from everbell.domain.errors import FieldProblem, ValidationError, invalid_fields_text
from everbell.domain.hint_codes import STORE_AS_SECRET, not_on_pages
from everbell.domain.jobs.actions import Action
from everbell.domain.messages import Message, Text
from everbell.domain.spelling import similar_names

Key = int | str
"""An id, uuid or name."""

# These patterns take apart msgspec's error messages, such as
# "Expected `int` <= 100 - at `$.max`". _STEP splits the path at the end into names and indexes.
_PATH = re.compile(r" - at `(\$[^`]*+)`\Z")
_UNKNOWN = re.compile(r"Object contains unknown field `(.*)`\Z", re.DOTALL)
_ABSENT = re.compile(r"Object missing required field `(.*)`\Z", re.DOTALL)
_EXPECTED = re.compile(r"Expected `([^`]*)`")
_BOUND = re.compile(r"Expected `(\w+)` (of length )?(<=|>=|<|>) (\S+)")
_STEP = re.compile(r"\.([^.\[\]]+)|\[(\d+|\.\.\.)\]")
*_FIRST_KINDS, _LAST_KIND = (action.__struct_config__.tag for action in get_args(Action))
_KINDS = f"{', '.join(_FIRST_KINDS)} or {_LAST_KIND}"
_HTTP_ACTION = '{"kind": "http", "url": "https://example.com/callback"}'
_COMMAND_ACTION = '{"kind": "command", "argv": ["echo", "hello"]}'
_ACTION_FOR = {"argv": _COMMAND_ACTION, "command": _COMMAND_ACTION, "url": _HTTP_ACTION}
"""A whole action for each word that people write in its place."""
_EXAMPLES: dict[str, Text] = {
    "action": f"such as {_HTTP_ACTION} or {_COMMAND_ACTION}",
    "argv": 'the program and its arguments, such as ["echo", "hello"]',
    "name": "a human-readable name",
    "kind": _KINDS,
    "url": "an address such as https://example.com/callback",
    "token_url": "the OAuth provider's address for tokens, such as https://login.example.com/token",
    "client_id": "the id that the OAuth provider has given the client",
    "client_secret": STORE_AS_SECRET,
}
"""Hints for missing fields, by name."""
_DESCRIBED = not_on_pages("/openapi.json describes it")
_JSON_WORDS = {
    "str": "a string",
    "int": "a whole number",
    "float": "a number",
    "bool": "true or false",
    "array": "an array",
    "object": "an object",
}
MAX_SHOWN = 80


def as_given(pointer: str, caller_names: Mapping[str, str]) -> str:
    """Return a pointer with the field name that the caller used.

    If the caller sent ``spec``, ``caller_names`` is ``{"schedule": "spec"}``, and ``/schedule``
    becomes ``/spec``.
    """
    path = pointer.removeprefix("/")
    # `callback_url` is one string that becomes our whole `action`. So a problem inside, such as at
    # /action/url, points to /callback_url too.
    shown = caller_names.get(path) or caller_names.get(path.partition("/")[0])
    return f"/{shown}" if shown else pointer


def convert[T: msgspec.Struct](
    value: Any, kind: type[T], pointer: str = "", caller_names: Mapping[str, str] = {}
) -> T:
    """Return a JSON value as a struct. Raises ValidationError with every invalid field.

    ``caller_names`` maps our field names to those that the caller used.
    """
    if not isinstance(value, dict):
        problem = FieldProblem(pointer, f"is {_json_name(value)}", hint="a JSON object is needed")
        raise ValidationError("the body is not an object", problems=(problem,))
    try:
        return msgspec.convert(value, kind)
    except msgspec.ValidationError, RecursionError:
        # It stops at the first invalid field, so convert each field separately to find all.
        pass
    fields = {field.encode_name: field for field in msgspec.structs.fields(kind)}
    problems, suggestions = _unknown(value, list(fields))
    valid_fields: dict[str, Any] = {}
    for name, field in fields.items():
        if name not in value:
            if field.required:
                problems.append(_missing(f"/{name}", field.type))
            continue
        try:
            valid_fields[field.name] = msgspec.convert(value[name], field.type)
        except msgspec.ValidationError as error:
            problems.append(_problem(str(error), f"/{name}", field.type, value[name]))
    if problems:
        problems = [_with_pointer(problem, pointer, caller_names) for problem in problems]
        detail = invalid_fields_text(len(problems))
        first = problems[0]
        raise ValidationError(
            t"{detail}: {first.pointer} {first.message}",
            hint=first.hint,
            problems=tuple(problems),
            suggestions=tuple(suggestions),
        )
    return kind(**valid_fields)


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


def closest(name: str, known_names: list[str]) -> tuple[str, ...]:
    """Return up to three known names with the same meaning as ``name``, or a similar spelling."""
    synonym = OTHER_WORDS.get(name.lower())
    if synonym is not None and synonym in known_names:
        return (synonym,)
    return tuple(similar_names(name.lower()[:100], known_names))


def unknown_field(name: str, known_names: list[str], pointer: str) -> FieldProblem:
    """Return the problem for an unknown field, with the closest name as a hint."""
    similar = closest(name, known_names)
    hint: Text = f"did you mean {similar[0]!r}?" if similar else f"known: {', '.join(known_names)}"
    if similar == ("action",) and name in _ACTION_FOR:
        hint += f' For example, "action": {_ACTION_FOR[name]}'
    elif name == "command" and "argv" in known_names:
        hint = Message(t"did you mean 'argv'? It has {_EXAMPLES['argv']}")
    return FieldProblem(f"{pointer}/{escape(name)}", "is unknown", hint=hint, code="unknown_field")


def escape(name: str) -> str:
    """Return one step of a JSON pointer (RFC 6901), shortened."""
    return name[:MAX_SHOWN].replace("~", "~0").replace("/", "~1")


def _with_pointer(
    problem: FieldProblem, prefix: str, caller_names: Mapping[str, str]
) -> FieldProblem:
    pointer = prefix + as_given(problem.pointer, caller_names)
    return FieldProblem(pointer, problem.message, hint=problem.hint, code=problem.code)


def _unknown(value: dict[str, Any], known_names: list[str]) -> tuple[list[FieldProblem], list[str]]:
    problems: list[FieldProblem] = []
    suggestions: list[str] = []
    for name in value:
        if name not in known_names:
            problems.append(unknown_field(name, known_names, ""))
            suggestions += closest(name, known_names)[:1]
            if len(problems) >= 20:
                break
    return problems, suggestions


def _problem(message: str, pointer: str, kind: Any, value: Any) -> FieldProblem:
    """Turn msgspec's error message for one field into a problem with a pointer and a hint.

    ``kind`` is the field's Python type. The JSON field "kind" is different: it selects one struct
    of a union, such as an HTTP action, and ``given_kind`` is that struct.
    """
    steps: list[str] = []
    path = _PATH.search(message)
    if path:
        steps = [name or index for name, index in _STEP.findall(path.group(1))]
        message = message[: path.start()]
    pointer += "".join(f"/{escape(step)}" for step in steps)
    given_kind = _given_kind(kind, value)
    unknown = _UNKNOWN.match(message)
    if unknown:
        name = unknown.group(1)
        known_names = _names_below(_type_at(given_kind, steps) or given_kind)
        if not steps and name in _names_below(kind):
            hint: Text = f"known: {', '.join(known_names)}"
            return FieldProblem(f"{pointer}/{escape(name)}", "belongs to another kind", hint=hint)
        return unknown_field(name, known_names, pointer)
    absent = _ABSENT.match(message)
    if absent:
        return _missing(f"{pointer}/{absent.group(1)}")
    if message.startswith("Invalid value") and pointer.endswith("/kind"):
        return FieldProblem(pointer, "is not a kind of action", hint=_KINDS)
    if bound := _BOUND.match(message):
        return _out_of_bounds(pointer, bound)
    if message.startswith("Expected `str` matching"):
        return FieldProblem(pointer, "has an invalid format", hint=_pattern_in_words(kind))
    field_type = _type_at(given_kind, steps)
    hint = _choices(field_type) or _words(message)
    if message.startswith("Expected `object") and len(structs_in(field_type)) == 1:
        hint = f"an object with the fields {', '.join(_names_below(field_type))}"
    elif message.startswith("Expected `object") and pointer in {"/action", "/check"}:
        hint = Message(t"an object {_EXAMPLES['action']}")
    elif message.startswith("Expected `array") and steps == ["argv"]:
        hint = Message(t"an array with {_EXAMPLES['argv']}")
    if message.endswith("got `null`"):  # in YAML, a key with nothing after its colon
        example_if_required = _EXAMPLES.get(pointer.rpartition("/")[2])
        hint = example_if_required or Message(t"remove it, or write {hint}")
        return FieldProblem(pointer, "has no value", hint=hint)
    return FieldProblem(pointer, message[:1].lower() + message[1:200], hint=hint)


def _given_kind(kind: Any, value: Any) -> Any:
    """Return the struct of a union that a value names with its tag, or else the whole type."""
    if isinstance(value, dict):
        for struct in structs_in(kind):
            config = struct.__struct_config__
            if config.tag_field and value.get(config.tag_field) == config.tag:
                return struct
    return kind


def _out_of_bounds(pointer: str, match: re.Match[str]) -> FieldProblem:
    """Return the problem of a number, text or list outside its bounds."""
    kind, is_length, sign, bound = match.groups()
    is_above = sign in {"<=", "<"}
    limit = {"<=": "at most", ">=": "at least", "<": "less than", ">": "more than"}[sign]
    unit = ""
    if is_length:
        unit = " characters" if kind == "str" else " items"
    if not is_length:
        message = "is too large" if is_above else "is too small"
    elif is_above:
        message = "is too long"
    elif bound == "1":
        message = "is empty"
    else:
        message = "is too short"
    return FieldProblem(pointer, message, hint=f"{limit} {float(bound):.12g}{unit}")


def _pattern_in_words(kind: Any) -> Text:
    """Return the description next to the pattern in a type."""
    for annotation in getattr(kind, "__metadata__", ()):
        if isinstance(annotation, msgspec.Meta) and annotation.pattern and annotation.description:
            return annotation.description
    for inner in get_args(kind):
        description = _pattern_in_words(inner)
        if description != _DESCRIBED:
            return description
    return _DESCRIBED


def _words(message: str) -> Text:
    """Return the types that a message of msgspec expects, in words."""
    expected = _EXPECTED.match(message)
    names = expected.group(1).split(" | ") if expected else []
    return " or ".join(_JSON_WORDS.get(name, name) for name in names) or _DESCRIBED


def _choices(kind: Any) -> str:
    """Return the values that a type allows, if it lists them."""
    if get_origin(kind) is Literal:
        return f"one of {', '.join(map(str, get_args(kind)))}"
    for inner in get_args(kind):
        if choices := _choices(inner):
            return choices
    return ""


def _type_at(kind: Any, steps: list[str]) -> Any:
    """Return the type of a field inside a type, None if it is unknown."""
    for step in steps:
        if step.isdigit() or step == "...":
            continue
        fields = [field for struct in structs_in(kind) for field in msgspec.structs.fields(struct)]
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
    return [struct for inner in get_args(kind) for struct in structs_in(inner)]


def _names_below(kind: Any) -> list[str]:
    """Return the field names of all structs in a type, for suggestions."""
    return [
        field.encode_name for struct in structs_in(kind) for field in msgspec.structs.fields(struct)
    ]


def _json_name(value: Any) -> str:
    names = {dict: "an object", list: "an array", str: "a string", bool: "a boolean"}
    return names.get(type(value), "null" if value is None else "a number")
