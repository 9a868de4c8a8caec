"""Exports jobs as files: like the API's answers without default values, or as a crontab."""

from collections.abc import Mapping
from functools import cache
from typing import Any

import msgspec

from everbell.domain.digits import whole_number

# Fields that a file sets once for all of its jobs.
_SET_BY_FILE = frozenset({"project", "owner"})
# Fields that hold the user's own JSON, in which a null is a value and must stay.
_FREE = frozenset({"data", "kwargs"})


class JobNames:
    """The names of a server's jobs. Ids and uuids mean other jobs, or none, on another server."""

    def __init__(self) -> None:
        # By project, and by each name, id and uuid.
        self._names: dict[tuple[int, str | int], str] = {}

    def add(self, job: Mapping[str, Any]) -> None:
        """Note a job in its public form."""
        project_id = job["project_id"]
        self._names[project_id, job["name"]] = job["name"]
        # If one job's name is another's id or uuid, the name wins, as it does when a link is run.
        self._names.setdefault((project_id, job["id"]), job["name"])
        self._names.setdefault((project_id, job["uuid"]), job["name"])

    def by_name(self, project_id: int, links: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Return the links of ``then`` with names. A link to a missing job stays as it is."""
        named: dict[tuple[str, str | None], dict[str, Any]] = {}
        for link in links:
            name = self._name(project_id, link["job"])
            # A job may be listed by its name and by its id, but a file can't list it twice.
            named.setdefault((name, link.get("on")), link | {"job": name})
        return list(named.values())

    def _name(self, project_id: int, key: str) -> str:
        job_id = whole_number(key)
        if job_id is None or (project_id, key) in self._names:
            return self._names.get((project_id, key), key)
        return self._names.get((project_id, job_id), key)


def without_defaults(shown: Mapping[str, Any], kind: type[msgspec.Struct]) -> dict[str, Any]:
    """Return the request body that creates a job from its public form; ``kind`` is the body's type.

    Project and owner are left out, because a file sets them once for all of its jobs.
    """
    names = _defaults(kind).keys() - _SET_BY_FILE
    fields = {name: value for name, value in shown.items() if name in names}
    try:
        body = _without_defaults(msgspec.convert(fields, kind))
    except msgspec.ValidationError:
        # A later server knows more fields or values than `kind`. We can't tell which of them are
        # defaults, so write all fields: the job is the same, and the file only gets longer.
        return _without_nulls(fields)
    if body["action"]["kind"] == "external":
        # An external job defaults to `allow`, unlike `kind`, so always write the value.
        body["overlap"] = fields["overlap"]
    if body["action"]["kind"] == "notify":
        # An alert without `on` gets more events than `kind` says, so always write them.
        body["action"]["on"] = list(fields["action"]["on"])
    misfire = body.get("misfire", {})
    is_restart = body["action"].get("restart")
    if is_restart or misfire.get("max_catch_up") == 1:
        # A restart can default to `skip`, unlike `kind`. And a limit of 1 stands for a chosen
        # `latest`, which a reader should see. So write the policy even if it is the default.
        body["misfire"] = {"policy": fields["misfire"]["policy"], **misfire}
    if is_restart and "check" in body:
        # The check may name a date, and `latest` alone would then be a choice.
        body["misfire"]["max_catch_up"] = fields["misfire"]["max_catch_up"]
    return body


def _without_defaults(value: msgspec.Struct) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    if value.__struct_config__.tag_field is not None:
        fields[str(value.__struct_config__.tag_field)] = value.__struct_config__.tag
    defaults = _defaults(type(value)).items()
    for (name, default), actual in zip(defaults, msgspec.structs.astuple(value), strict=True):
        if actual != default:
            fields[name] = _plain(actual)
    return fields


@cache
def _defaults(kind: type[msgspec.Struct]) -> dict[str, Any]:
    """Return the default of each field by its public name; NODEFAULT for a required one."""
    return {field.encode_name: _default(field) for field in msgspec.structs.fields(kind)}


def _default(field: msgspec.structs.FieldInfo) -> Any:
    if field.default_factory is not msgspec.NODEFAULT:
        return field.default_factory()
    return field.default


def _plain(value: Any) -> Any:
    if isinstance(value, msgspec.Struct):
        return _without_defaults(value)
    if isinstance(value, tuple):
        return [_plain(element) for element in value]
    return msgspec.to_builtins(value)


def _without_nulls(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Remove the fields that are null, which TOML can't write. Users' own values stay whole."""
    return {
        name: _without_nulls(value) if isinstance(value, dict) and name not in _FREE else value
        for name, value in fields.items()
        if value is not None
    }
