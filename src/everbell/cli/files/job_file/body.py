"""Turns a file of jobs into the body of a request: checks its keys and fills in its defaults."""

from __future__ import annotations

import difflib
import re
from datetime import date, time
from itertools import product
from pathlib import Path
from typing import Any, NamedTuple, get_args

import msgspec

from everbell.cli.files.job_file.lines import Keys, Lines
from everbell.cli.files.job_file.syntax import Fraction, parse
from everbell.cli.jobs.holidays import CalendarFiles
from everbell.cli.messages import UsageError
from everbell.domain.fields import FILE_FORMAT
from everbell.domain.finite import non_finite_places
from everbell.domain.job import Action

KEYS = ("format_version", "project", "owner", "defaults", "jobs")
EXAMPLE = 'begin with owner = "shop", then add [[jobs]] with name, schedule and action'
_ACTIONS = ("action", "check")
_TEXT_TABLES = ("env", "headers")
_KIND_FIELDS: dict[str, set[str]] = {
    kind.__struct_config__.tag: set(kind.__struct_encode_fields__) for kind in get_args(Action)
}
_ACTION_FIELDS = {name for names in _KIND_FIELDS.values() for name in names}


class JobFile(NamedTuple):
    """A file that was read: its ``name`` in messages, the request, and warnings.

    ``is_export``: it has a ``format_version``, which ``everbell export`` writes.
    """

    name: str
    body: dict[str, Any]
    lines: Lines
    warnings: list[str]
    is_export: bool = False

    def where(self, *keys: str) -> str:
        """Return the file's name, with the line of a key if it is known."""
        return f"{self.name}, line {self.lines[keys]}" if keys in self.lines else self.name

    def place(self, index: int, field: Keys) -> str:
        """Return the file, the line closest to a field of a job, and the job's name."""
        job = self.body["jobs"][index]
        name = job.get("name") if isinstance(job, dict) else None
        job_keys = ("jobs", str(index)) if ("jobs",) in self.lines else (str(index),)
        near = (
            (*table, *field[:length])
            for length in range(len(field), 0, -1)
            for table in (job_keys, ("defaults",))
        )
        where = self.where(*next((keys for keys in near if keys in self.lines), job_keys))
        return f"{where}: job " + (f"`{name}`" if isinstance(name, str) else str(index + 1))


def read_job_file(file: str) -> JobFile:
    """Read a file, or stdin (``-``). Raises UsageError."""
    tree, lines, warnings = parse(file)
    name = "stdin" if file == "-" else Path(file).name
    if isinstance(tree, list):
        tree = {"jobs": tree}
    if not isinstance(tree, dict) or not tree:
        raise UsageError(f"{name} contains no jobs", hint=EXAMPLE)
    read = JobFile(name, tree, lines, warnings, "format_version" in tree)
    _check(read)
    defaults = _in_full(tree.pop("defaults", None) or {})
    if tree.get("format_version") == FILE_FORMAT:
        del tree["format_version"]  # older servers don't know the field
        defaults = {"timezone": "UTC", **defaults}  # what an export omits, on every server
    tree["jobs"] = [_with_defaults(_in_full(job), defaults) for job in tree["jobs"]]
    if _has_args(defaults) and not any(_has_args(job) for job in tree["jobs"]):
        where = read.where("defaults", "action", "args")
        warnings.append(f"{where}: no job gets the default `args`; a command has them in `argv`")
    read = read._replace(body=_json_value(tree))
    try:
        msgspec.json.encode(read.body)
    except UnicodeEncodeError:
        message = f"{name} has an escape for half a character, such as \\ud83d"
        raise UsageError(message, hint="write the character itself") from None
    calendars = CalendarFiles(Path(file).parent)
    for index, job in enumerate(read.body["jobs"]):
        calendars.fill(job)
        if field := next(non_finite_places(job), ()):
            message = f"{read.place(index, field)}: {'.'.join(field)} must be a finite number"
            raise UsageError(message, hint="NaN and infinity can't be stored; write a number")
        if field := _not_text(job):
            message = f"{read.place(index, field)}: {'.'.join(field)} must be text or a number"
            raise UsageError(message, hint='put it in quotes; an empty value is ""')
    return read


def _not_text(job: Any) -> Keys:
    """Return the first variable or header that isn't text, which the server would not name."""
    for name, key in product(_ACTIONS, _TEXT_TABLES):
        action = job.get(name) if isinstance(job, dict) else None
        table = action.get(key) if isinstance(action, dict) else None
        if not isinstance(table, dict):
            continue
        for inner, value in table.items():
            if not isinstance(value, str):
                return (name, key, inner)
    return ()


def _check(file: JobFile) -> None:
    tree = file.body
    version = tree.get("format_version", FILE_FORMAT)
    if type(version) is not int or not 0 <= version <= FILE_FORMAT:
        where = file.where("format_version")
        message = f"{where}: `format_version` is {version!r:.40}, but this Everbell reads 0 to"
        raise UsageError(f"{message} {FILE_FORMAT}", hint="use the Everbell that wrote the file")
    for name in tree:
        if name not in KEYS:
            raise UsageError(f"{file.where(name)}: unknown key `{name}`", hint=_key_hint(name))
    if not isinstance(tree.get("jobs"), list):
        raise UsageError(f"{file.where('jobs')}: `jobs` must be a list", hint=EXAMPLE)
    for name in ("project", "owner"):
        if not isinstance(tree.get(name, ""), str):
            raise UsageError(f"{file.where(name)}: `{name}` must be text", hint="put it in quotes")
    defaults = tree.get("defaults") or {}
    if not isinstance(defaults, dict):
        message = f"{file.where('defaults')}: `defaults` must contain fields of a job"
        raise UsageError(message, hint='[defaults], then timezone = "Europe/Berlin"')
    for name in ("name", "renamed_from"):
        if name in defaults:
            message = f"{file.where('defaults', name)}: `{name}` can't have a default"
            raise UsageError(message, hint="set it in the job")


def _key_hint(name: str) -> str:
    from everbell.shapes.job import JobIn

    if name in JobIn.__struct_encode_fields__:
        return "this is a field of a job; put it in `jobs`, or in `defaults` for all jobs"
    near = difflib.get_close_matches(name, KEYS, n=1)
    return f"did you mean `{near[0]}`?" if near else f"known keys: {', '.join(KEYS)}"


def _in_full(job: Any) -> Any:
    """Return a job with ``retry = 3`` as a table, and with numbers as text where it needs text."""
    if not isinstance(job, dict):
        return job
    full = dict(job)
    retry = job.get("retry")
    if type(retry) in {int, str} and re.fullmatch(r"-?\d{1,9}", str(retry)):
        full["retry"] = {"max": int(str(retry))}
    for name in _ACTIONS:
        if isinstance(action := job.get(name), dict):
            texts = {key: _as_text(action[key]) for key in action.keys() & _TEXT_TABLES}
            full[name] = action | texts
    return full


def _as_text(table: Any) -> Any:
    def text(value: Any) -> Any:
        if isinstance(value, Fraction):
            return value.typed
        return str(value).lower() if isinstance(value, int) else value

    return {key: text(value) for key, value in table.items()} if isinstance(table, dict) else table


def _with_defaults(job: Any, defaults: dict[str, Any]) -> Any:
    if not isinstance(job, dict):
        return job
    fitting = dict(defaults)
    if "data" in job:
        fitting.pop("data", None)
    for name in _ACTIONS:
        default = defaults.get(name)
        action = job.get(name)
        if isinstance(default, dict) and isinstance(action, dict):
            fitting[name] = _for_kind(default, str(action.get("kind", default.get("kind"))))
        elif isinstance(default, dict) and "kind" not in default:
            del fitting[name]
    return _merged(fitting, job)


def _has_args(job: Any) -> bool:
    action = job.get("action") if isinstance(job, dict) else None
    return isinstance(action, dict) and "args" in action


def _for_kind(default: dict[str, Any], kind: str) -> dict[str, Any]:
    """Return the defaults that an action of this kind has. Unknown keys stay, to be reported."""
    foreign = _ACTION_FIELDS - _KIND_FIELDS.get(kind, _ACTION_FIELDS)
    if default.get("kind", kind) != kind:
        return {}
    return {key: value for key, value in default.items() if key not in foreign}


def _merged(defaults: dict[str, Any], values: dict[str, Any]) -> dict[str, Any]:
    """Merge tables key by key. A null removes the default."""
    merged = defaults | values
    for key in defaults.keys() & values.keys():
        if values[key] is None:
            del merged[key]
        elif key != "data" and isinstance(values[key], dict) and isinstance(defaults[key], dict):
            merged[key] = _merged(defaults[key], values[key])
    return merged


def _json_value(value: Any) -> Any:
    """Convert the times that TOML knows to text, and fractions to plain numbers."""
    if isinstance(value, dict):
        return {name: _json_value(inner) for name, inner in value.items()}
    if isinstance(value, list):
        return [_json_value(inner) for inner in value]
    if isinstance(value, Fraction):
        return float(value)
    return value.isoformat() if isinstance(value, date | time) else value
