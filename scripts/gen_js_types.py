"""Generates parts of the JavaScript client.

``schemas.d.ts`` comes from ``docs/reference/openapi.json``, and the table of operations in
``everbell.js`` from the Python client. ``--check`` only reports outdated files (exit code 1).
"""

import json
import re
import sys
from pathlib import Path
from typing import Any

from everbell.client.operations import OPERATIONS, Repeat

ROOT = Path(__file__).resolve().parents[1]
TARGET = ROOT / "clients" / "javascript" / "schemas.d.ts"
CLIENT = TARGET.with_name("everbell.js")
REPEAT_WORDS = {
    Repeat.READS: "again",
    Repeat.WITH_KEY: "key",
    Repeat.SETS_STATE: "state",
    Repeat.NEVER: "never",
}
NOTE = "// Generated from docs/reference/openapi.json by scripts/gen_js_types.py.\n"
WORDS = {
    "string": "string", "integer": "number", "number": "number", "boolean": "boolean",
    "null": "null",
}  # fmt: skip


def type_of(schema: dict[str, Any]) -> str:
    """Return a JSON schema as a type."""
    if "$ref" in schema:
        return str(schema["$ref"].rpartition("/")[2])
    if "enum" in schema:
        return " | ".join(json.dumps(word) for word in schema["enum"])
    if "const" in schema:
        return json.dumps(schema["const"])
    kind = schema.get("type")
    if kind == ["number", "string"]:
        return "Duration"
    if schema.get("format") == "everbell-time":
        return "string | Date"  # a time in a request
    if "anyOf" in schema and kind not in WORDS:
        words = " | ".join(map(type_of, schema["anyOf"])).split(" | ")
        return " | ".join(dict.fromkeys(words))
    if isinstance(kind, list):
        return " | ".join(type_of({**schema, "type": one}) for one in kind)
    if kind == "array":
        return f"Array<{type_of(schema.get('items', {}))}>"
    if kind == "object":
        more = schema.get("additionalProperties")
        return f"Record<string, {type_of(more) if isinstance(more, dict) else 'any'}>"
    return WORDS.get(kind, "any")


def interface(name: str, schema: dict[str, Any], timed: set[str]) -> str:
    """Return a component as an interface; optional fields may be left out.

    The components in ``timed`` have durations. Requests may write these as text, such as "5m", but
    responses always have numbers.
    """
    lines = []
    if text := schema.get("description"):
        lines.append("/** {} */".format(" ".join(text.split()).replace("``", "`")))
    parameter = "<Duration = number | string>" if name in timed else ""
    lines.append(f"export interface {name}{parameter} {{")
    required = set(schema.get("required", ()))
    spellings = {
        key.strip("^$"): shape for key, shape in schema.get("patternProperties", {}).items()
    }
    for field, shape in (schema["properties"] | spellings).items():
        if text := shape.get("description"):
            lines.append(f"  /** {text} */")
        kind = type_of(shape)
        if name.endswith("Out"):
            kind = re.sub(rf"\b({'|'.join(timed)})\b", r"\1<number>", kind).replace(
                "Duration", "number"
            )
        lines.append(f"  {field}{'' if field in required else '?'}: {kind}")
    return "\n".join([*lines, "}"])


def client_source() -> str:
    """Return ``everbell.js`` with the current table of operations."""
    rows = [
        f"  {name}: ['{operation.method}', '{operation.path}', '{REPEAT_WORDS[operation.repeat]}']"
        for name, operation in OPERATIONS.items()
    ]
    source = CLIENT.read_text()
    opening = "export const OPERATIONS = {\n"
    start = source.index(opening) + len(opening)
    end = source.index("\n}\n", start)
    return source[:start] + ",\n".join(rows) + source[end:]


def types_source() -> str:
    """Return ``schemas.d.ts``."""
    spec = json.loads((ROOT / "docs" / "reference" / "openapi.json").read_text())
    shapes = spec["components"]["schemas"]
    timed = {
        name
        for name, shape in shapes.items()
        if "everbell-duration" in json.dumps(shape) and not name.endswith("Out")
    }
    parts = [interface(name, shape, timed) for name, shape in shapes.items()]
    return NOTE + "\n" + "\n\n".join(parts) + "\n"


def main() -> int:
    """Write the files, or compare them."""
    exit_code = 0
    for target, wanted in {TARGET: types_source(), CLIENT: client_source()}.items():
        if target.exists() and target.read_text() == wanted:
            continue
        if "--check" in sys.argv[1:]:
            print(f"{target.relative_to(ROOT)} is out of date; run scripts/gen_js_types.py")
            exit_code = 1
        else:
            target.write_text(wanted)
    return exit_code


if __name__ == "__main__":
    sys.exit(main())
