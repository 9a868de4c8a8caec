"""``everbell apply --schema``: the JSON Schema of a job file, for editors.

It is derived from the API's job, and then widened. A file has short forms, and ``defaults`` can
supply any field of a job but its name, so few fields are required. ``--check`` finds the rest.
"""

from typing import Any

import msgspec

from everbell import compat
from everbell.domain.fields import FILE_FORMAT
from everbell.shapes.job_forms import JobIn

Schema = dict[str, Any]
_TEXT = {"type": "string"}
_NAMES = {"type": "array", "items": _TEXT}
_NULL = {"type": "null"}


def job_file_schema() -> Schema:
    """Return the schema of a whole file."""
    _, records = msgspec.json.schema_components([JobIn], ref_template="#/$defs/{name}")
    _widen_types(records)
    job = records.pop(JobIn.__name__)
    fields = job["properties"]
    _add_short_forms(fields, records)
    del fields["owner"]  # a file has one for all jobs
    del fields["timezone"]["default"]  # the server's zone applies
    name = fields.pop("name")
    for record in (job, *records.values()):
        _allow_defaults(record)

    of_other_schedulers = {alias: {"deprecated": True} for alias in compat.JOB_FIELDS}
    fields = of_other_schedulers | job["properties"]
    renamed_from = _TEXT | {"description": "The job's earlier name. It keeps its history."}
    own_fields = {"name": name, "renamed_from": renamed_from}
    records["Defaults"] = _table("Fields for every job of the file.", fields)
    records["Job"] = _table("A job.", own_fields | fields) | {"required": ["name"]}

    jobs = {"type": "array", "items": {"$ref": "#/$defs/Job"}}
    keys = {
        "format_version": {"type": "integer", "minimum": 0, "maximum": FILE_FORMAT},
        "project": _TEXT | {"description": "The project of all jobs."},
        "owner": _TEXT | {"description": "Marks the jobs. The owner's other jobs are removed."},
        "other_jobs": _NAMES | {"description": "Jobs outside of the files; they aren't typos."},
        "defaults": {"anyOf": [{"$ref": "#/$defs/Defaults"}, _NULL]},
        "jobs": jobs,
    }
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "Everbell job file",
        "anyOf": [_table("Jobs and their settings.", keys) | {"required": ["jobs"]}, jobs],
        "$defs": records,
    }


def _table(description: str, fields: Schema) -> Schema:
    return {
        "description": description,
        "type": "object",
        "properties": fields,
        "additionalProperties": False,
    }


def _widen_types(schema: Any) -> None:
    """Let durations be text, and times be words. Remove what only the API's own tools know."""
    if isinstance(schema, list):
        for part in schema:
            _widen_types(part)
    elif isinstance(schema, dict):
        schema.pop("discriminator", None)
        if schema.pop("format", None) == "everbell-duration":
            schema["type"] = ["number", "string"]
        if schema.get("type") == "string":
            schema.pop("anyOf", None)
        for key, part in schema.items():
            if key != "default":
                _widen_types([*part.values()] if key == "properties" else part)


def _add_short_forms(fields: Schema, records: Schema) -> None:
    def inner(field: str, name: str) -> Schema:
        choices = fields[field].get("anyOf", [fields[field]])
        reference = next(choice["$ref"] for choice in choices if "$ref" in choice)
        return dict(records[reference.rpartition("/")[2]]["properties"][name])

    needed: dict[str, Any] = inner("needs", "jobs") | {"minItems": 0}
    fields["retry"] = _either(fields["retry"], inner("retry", "max"))
    fields["misfire"] = _either(fields["misfire"], inner("misfire", "policy"))
    fields["needs"] = _either(fields["needs"], needed, needed["items"])
    for record in records.values():
        for name in {"env", "headers"} & record["properties"].keys():
            values = {"type": ["string", "number", "boolean", "null"]}
            record["properties"][name]["additionalProperties"] = values


def _allow_defaults(record: Schema) -> None:
    """Make each field optional, and let null remove its default."""
    record.pop("required", None)
    fields = record["properties"]
    record["properties"] = {name: _either(field, _NULL) for name, field in fields.items()}


def _either(field: Schema, *others: Schema) -> Schema:
    """Return a field that also allows ``others``, with its description where editors show it."""
    notes = {key: field[key] for key in ("description", "default") if key in field}
    shape = {key: part for key, part in field.items() if key not in notes}
    choices = shape["anyOf"] if shape.keys() == {"anyOf"} else [shape]
    return notes | {"anyOf": [*choices, *(other for other in others if other not in choices)]}
