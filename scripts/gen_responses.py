"""Generates the command line's `responses.pyi` from `docs/reference/openapi.json`.

`--check` only reports whether it is outdated (exit code 1).
"""

import json
import keyword
import re
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

from generated_file import formatted, write_or_check

Schema = dict[str, Any]

ROOT = Path(__file__).resolve().parents[1]
TARGET = ROOT / "src" / "everbell" / "shapes" / "responses.pyi"
HEAD = '''# Generated from docs/reference/openapi.json by scripts/gen_responses.py.
"""The API's responses as types, so that mypy finds a misspelt field or operation.

This is only a stub, which costs a command nothing: import it under ``TYPE_CHECKING``.

A field is required if the API's description requires it. If such a field is new in this release, a
server of the previous release doesn't send it yet, so read it with ``get``.

States and other words are plain strings, because a newer server may have more of them. The classes
are closed, so that ``get`` with an unknown field has the type None, and mypy reports the code that
depends on it.
"""

from collections.abc import Generator, Mapping
from typing import Any, Literal, NotRequired, Protocol, ReadOnly, TypedDict, overload


class Response[Data](TypedDict, closed=True):
    """The envelope of every response."""

    data: Data
    success: bool
    notes: NotRequired[list[str]]
    note_codes: NotRequired[list[str | None]]
    page: NotRequired[PageJson]


class NamedJob(TypedDict):
    """The fields that identify a job. It has no id if only an application's outbox knows it."""

    name: ReadOnly[str]
    project: ReadOnly[str | None]
    id: ReadOnly[NotRequired[int]]
'''
ENVELOPE = {"data", "success", "notes", "note_codes", "parts", "page"}
TYPES = {"string": "str", "integer": "int", "number": "float", "boolean": "bool", "null": "None"}
CALL_PARAMETERS = "key: object = None, *, body: Any = ..., query: Mapping[str, Any] | None = None"
PAGES_PARAMETERS = "query: Mapping[str, Any], limit: int = ..., *, key: object = None"


def class_name(component: str) -> str:
    """Return the class for a component of the API, such as ``JobJson`` for ``JobOut``."""
    return component.removesuffix("Out").removesuffix("In") + "Json"


def union(types: list[str]) -> str:
    """Return the union of types, each once, with ``None`` last."""
    members = dict.fromkeys(member for text in types for member in text.split(" | "))
    return " | ".join(sorted(members, key=lambda member: member == "None"))


class Classes:
    """Collects the classes that the translated schemas refer to."""

    def __init__(self, components: dict[str, Schema]) -> None:
        self._components = components
        self._fields: dict[str, dict[str, str]] = {}

    def type_of(self, schema: Schema) -> str:
        """Return a JSON schema as a type."""
        if "discriminator" in schema:
            # One class has the fields of all kinds, so that a command needs no narrowing.
            return self._add("ActionJson", [self._resolve(kind) for kind in schema["anyOf"]])
        if "$ref" in schema:
            name = class_name(schema["$ref"].rpartition("/")[2])
            return self._add(name, [self._resolve(schema)])
        kind = schema.get("type")
        if isinstance(kind, list):
            # A request may write a duration as text, but a response has it in seconds.
            is_duration = kind == ["number", "string"]
            return "float" if is_duration else union([TYPES[word] for word in kind])
        if kind in TYPES:
            return TYPES[kind]
        if "anyOf" in schema:
            return union([self.type_of(choice) for choice in schema["anyOf"]])
        if kind == "array":
            return f"list[{self.type_of(schema.get('items', {}))}]"
        if kind == "object":
            return f"dict[str, {self.type_of(schema.get('additionalProperties') or {})}]"
        return "Any"

    def source(self) -> list[str]:
        """Return the definition of each collected class."""
        return [class_source(name, fields) for name, fields in sorted(self._fields.items())]

    def _resolve(self, reference: Schema) -> Schema:
        return self._components[reference["$ref"].rpartition("/")[2]]

    def _add(self, name: str, schemas: list[Schema]) -> str:
        if name in self._fields:
            return name
        self._fields[name] = {}  # a class may refer to itself
        types_of_field = defaultdict(list)
        for schema in schemas:
            for field, shape in schema["properties"].items():
                types_of_field[field].append(self.type_of(shape))
        for field, types in types_of_field.items():
            is_required = all(field in schema.get("required", ()) for schema in schemas)
            kind = union(types)
            self._fields[name][field] = kind if is_required else f"NotRequired[{kind}]"
        return name


def class_source(name: str, fields: dict[str, str]) -> str:
    """Return a TypedDict. A field such as ``from`` requires the functional syntax."""
    if any(keyword.iskeyword(field) for field in fields):
        return f'{name} = TypedDict("{name}", {fields!r}, closed=True)\n'
    lines = [f"    {field}: {kind}\n" for field, kind in fields.items()]
    return f"class {name}(TypedDict, closed=True):\n{''.join(lines)}"


def data_schemas(description: Schema) -> dict[str, Schema | None]:
    """Return the schema of ``data`` for each operation; None if its response has no body."""
    schemas: dict[str, Schema | None] = {}
    for methods in description["paths"].values():
        for operation in methods.values():
            responses = operation["responses"]
            success = responses[min(responses)]
            body = success.get("content", {}).get("application/json", {}).get("schema", {})
            if "content" not in success:
                schemas[operation["operationId"]] = None
            elif "data" in body.get("properties", {}):
                assert body["properties"].keys() <= ENVELOPE, operation["operationId"]
                schemas[operation["operationId"]] = body["properties"]["data"]
    return schemas


def signatures(parameters: str, result: str) -> list[str]:
    """Return one signature, or two if the response has a list exactly when the body is one."""
    one_or_many = re.fullmatch(r"Response\[list\[(\w+)\] \| \1\]", result)
    if one_or_many is None:
        return [f"({parameters}) -> {result}"]
    item = one_or_many[1]
    return [
        f"({parameters.replace('Any = ...', body)}) -> Response[{data}]"
        for body, data in (("Mapping[str, Any]", item), ("list[Any]", f"list[{item}]"))
    ]


def protocol(name: str, method: str, parameters: str, operations: dict[str, list[str]]) -> str:
    """Return the overloads of a method of ``Api``. ``operations`` are grouped by their result."""
    lines = [f"class {name}(Protocol):", f'    """The type of ``Api.{method}``."""', ""]
    for result, names in operations.items():
        signature = f"self, operation: Literal{names!r}, {parameters}"
        for overload in signatures(signature, result):
            lines.append("    @overload")
            lines.append(f"    def __call__{overload}: ...")
    return "\n".join(lines) + "\n"


def generated(description: Schema) -> str:
    """Return the module."""
    classes = Classes(description["components"]["schemas"])
    classes.type_of({"$ref": "PageOut"})
    calls = defaultdict(list)
    for operation, schema in data_schemas(description).items():
        data = "None" if schema is None else classes.type_of(schema)
        calls[f"Response[{data}]"].append(operation)
    lists = {result: names for result, names in calls.items() if result.endswith("]]")}
    streams = {f"Generator[{result}]": names for result, names in lists.items()}
    protocols = [
        protocol("Call", "call", CALL_PARAMETERS, calls),
        protocol("Pages", "pages", PAGES_PARAMETERS, lists),
        protocol("EachPage", "each_page", PAGES_PARAMETERS, streams),
    ]
    return formatted("\n".join([HEAD, *classes.source(), *protocols]), TARGET)


def main() -> int:
    """Write the module, or compare it."""
    description = json.loads((ROOT / "docs" / "reference" / "openapi.json").read_text())
    return write_or_check(TARGET, generated(description))


if __name__ == "__main__":
    sys.exit(main())
