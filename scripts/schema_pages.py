"""Turns the OpenAPI description into Markdown: a job's nested fields, and the routes."""

import json
from pathlib import Path
from typing import Any

OPENAPI = Path(__file__).resolve().parents[1] / "docs/reference/openapi.json"
Schema = dict[str, Any]

JOB_FIELDS_INTRO = """\
# Nested fields of a job

These fields of a job are objects, in files and in the API. [Jobs and actions](actions.md) has the
other fields. A duration is a number of seconds, or a string such as `5m` or `1h30m`.
"""
ROUTES_INTRO = """\
# Routes and their parameters

Paths are below `/api/v1`. [HTTP API](http-api.md) explains authentication, paging and errors.
"""


def one_line(text: str) -> str:
    """Return a docstring as one line of Markdown."""
    return " ".join(text.split()).replace("``", "`")


def table(head: list[str], rows: list[list[str]]) -> str:
    """Return a Markdown table; bars inside cells are escaped."""
    lines = [head, ["---"] * len(head), *rows]
    return "".join(" | ".join(c.replace("|", "\\|") for c in row) + "\n" for row in lines)


def job_fields_page() -> str:
    """Return the page with the type, range and default of each nested field."""
    schemas = json.loads(OPENAPI.read_text())["components"]["schemas"]
    parts = [JOB_FIELDS_INTRO]
    for name, field in schemas["JobIn"]["properties"].items():
        record_names = _record_names(field)
        if len(record_names) != 1:  # a plain value, or an action with its many kinds
            continue
        record = schemas[record_names[0]]
        as_list = " The field is a list of these." if field.get("type") == "array" else ""
        rows = [
            [f"`{key}`", _type_text(value), _default_text(record, key)]
            for key, value in record["properties"].items()
        ]
        parts.append(f"## {name}\n\n{one_line(record['description'])}{as_list}\n")
        parts.append(table(["field", "value", "default"], rows))
    return "\n".join(parts)


def routes_page() -> str:
    """Return the page with the parameters of each route, and the fields of its body."""
    description = json.loads(OPENAPI.read_text())
    parts = [ROUTES_INTRO]
    for path, operations in sorted(description["paths"].items()):
        for method, operation in operations.items():
            parts.append(f"## `{method.upper()} {path}`\n\n{_meaning(operation)}\n")
            rows = _parameter_rows(operation) + _body_rows(operation, description["components"])
            if rows:
                parts.append(table(["name", "in", "value", "default", "meaning"], rows))
    return "\n".join(parts)


def _parameter_rows(operation: Schema) -> list[list[str]]:
    rows = []
    for parameter in operation.get("parameters", ()):
        schema = parameter["schema"]
        default = "required" if parameter.get("required") else _default_value(schema)
        name = f"`{parameter['name']}`"
        rows.append([name, parameter["in"], _type_text(schema), default, _meaning(parameter)])
    return rows


def _body_rows(operation: Schema, components: Schema) -> list[list[str]]:
    contents = operation.get("requestBody", {}).get("content", {})
    body = next(iter(contents.values()), {}).get("schema", {})
    names = _record_names(body)
    record = components["schemas"][names[0]] if names else body
    return [
        [f"`{key}`", "body", _type_text(field), _default_text(record, key), _meaning(field)]
        for key, field in record.get("properties", {}).items()
    ]


def _meaning(described: Schema) -> str:
    return one_line(described.get("description", ""))


def _record_names(schema: Schema) -> list[str]:
    """Return the names of the records that a value can be, or can be a list of."""
    if "$ref" in schema:
        return [schema["$ref"].rpartition("/")[2]]
    inner = [schema["items"]] if schema.get("items") else schema.get("anyOf", ())
    return [name for choice in inner for name in _record_names(choice)]


def _type_text(schema: Schema) -> str:
    if "anyOf" in schema:
        choices = (_type_text(choice) for choice in schema["anyOf"] if choice.get("type") != "null")
        return " or ".join(dict.fromkeys(choices))
    if "enum" in schema:
        return ", ".join(f"`{choice}`" for choice in schema["enum"])
    if schema.get("items"):
        limit = f" of up to {schema['maxItems']:,}" if "maxItems" in schema else ""
        return f"list{limit}: {_type_text(schema['items'])}"
    is_duration = schema.get("format") == "everbell-duration"
    kind = (
        "duration" if is_duration else schema.get("type", "object" if "$ref" in schema else "any")
    )
    text = kind if isinstance(kind, str) else " or ".join(kind)
    if "maximum" in schema:
        lowest = f"{schema['minimum']:,.0f}" if "minimum" in schema else "up"
        text += f", {lowest} to {schema['maximum']:,.0f}{' s' if is_duration else ''}"
    return text


def _default_text(record: Schema, key: str) -> str:
    is_required = key in record.get("required", ())
    return "required" if is_required else _default_value(record["properties"][key])


def _default_value(schema: Schema) -> str:
    default = schema.get("default", schema.get("x-default"))
    return "-" if default is None else f"`{json.dumps(default).removesuffix('.0')}`"
