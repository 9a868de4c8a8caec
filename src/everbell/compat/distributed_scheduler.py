"""Translates the flags, job fields and routes of another product, the Distributed Scheduler.

Its README names ``/jobs``, but its server listens below ``/scheduler``, so its clients call paths
such as ``POST /scheduler/jobs``. They send a job as JSON or as a form:
``name=ping&frequency=60&repeat=true&script=...``. The ordinary routes for jobs in ``api``
serve them, and use this module for what differs.
"""

import contextlib
import math
import re
from collections.abc import Mapping
from typing import Any

from everbell.compat.names import JobField
from everbell.domain import form_text
from everbell.domain.attempts.shebang import read_shebang
from everbell.domain.errors import ConfigError, ConflictError, FieldProblem, ValidationError
from everbell.domain.jobs.definition import Definition
from everbell.domain.machines.machines import MAX_PORT
from everbell.domain.times import parse_duration

# --- flags ---------------------------------------------------------------------------------------

FLAGS = {
    "PGHOST": ("database.addr", "PostgreSQL: host"),
    "PGPORT": ("database.addr", "PostgreSQL: port"),
    "PGUSER": ("database.username", "PostgreSQL: user"),
    "PGPASSWORD": ("database.password", "PostgreSQL: password"),
    "PGDATABASE": ("database.name", "PostgreSQL: database"),
    "PORT": ("server.port", "port of the REST API"),
    "REDISPORT": ("redis.addr", "Redis: port"),
    "REDISHOST": ("redis.addr", "Redis: host"),
    "PROCESS_STORE": ("redis.process_store", "set of live nodes"),
    "JOB_STORE": ("redis.job_store", "runs that wait for a worker"),
    "JOB_PROCESSED": ("redis.job_processed", "runs that a worker node has taken"),
    "CHANNEL": ("redis.channel", "notifications between nodes"),
}
"""Each flag with our setting and its meaning."""

_ADDRESSES = (("PGHOST", "PGPORT", "5432"), ("REDISHOST", "REDISPORT", "6379"))


def settings_from_flags(flags: Mapping[str, str]) -> dict[str, str]:
    """Return our settings, as text, for the flags that are given. Raises ConfigError."""
    if empty := next((name for name, text in flags.items() if not text), ""):
        raise _refused(f"--{empty} is empty", "give it a value, or leave it out")
    settings = {FLAGS[name][0]: text for name, text in flags.items()}
    # A host and its port share one setting, so replace that value with HOST:PORT.
    for host_flag, port_flag, default_port in _ADDRESSES:
        if host_flag not in flags and port_flag not in flags:
            continue
        host = flags.get(host_flag, "127.0.0.1")
        port = flags.get(port_flag, default_port)
        # The slice keeps `int` from raising an error for thousands of digits.
        if not (port.isascii() and port.isdigit() and 0 < int(port[:9]) <= MAX_PORT):
            raise _refused(
                f"--{port_flag} is not a port: `{port[:80]}`", f"a number up to {MAX_PORT}"
            )
        if ":" in host and not host.startswith(("/", "[")):
            host = f"[{host}]"
        settings[FLAGS[host_flag][0]] = f"{host}:{port}"
    return settings


def _refused(message: str, hint: str) -> ConfigError:
    problem = FieldProblem("", message, hint=hint, code="invalid_config")
    return ConfigError(message, hint=hint, problems=(problem,))


# --- fields of a job -----------------------------------------------------------------------------


def _every(seconds: Any) -> str:
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise ValueError("must be a number of seconds")  # noqa: TRY004
    if not (math.isfinite(seconds) and 0 < seconds <= 1e9):
        raise ValueError("must be more than 0 and at most 1000000000 seconds")
    return f"@every {seconds:.6f}".rstrip("0").rstrip(".") + "s"


def _script_action(text: Any) -> dict[str, Any]:
    if not isinstance(text, str):
        raise ValueError("must be a string: the text of the script")  # noqa: TRY004
    # Its scripts are JavaScript; a script with a `#!` line names its own interpreter.
    return {"kind": "script", "text": text, "interpreter": "" if read_shebang(text) else "node"}


JOB_FIELDS = {
    "frequency": JobField(
        "schedule",
        _every,
        {
            "type": "number",
            "minimum": 1,
            "maximum": 1_000_000_000,
            "description": "Seconds between runs.",
        },
    ),
    "script": JobField(
        "action", _script_action, {"type": "string", "pattern": "\\S", "maxLength": 100_000}
    ),
    # "" = no field of ours gets the value, so it is ignored with this note.
    "startdate": JobField("", note="it is the time at which a job was created"),
}


def with_typed_values(body: Mapping[str, Any]) -> dict[str, Any]:
    """Return a job's body with ``repeat`` as a boolean, and ``frequency`` as a number.

    In a form they are strings, and clients that build their JSON from a form send those too. Any
    other string stays, so that the job's validation names it.
    """
    fields = dict(body)
    repeat = fields.get("repeat")
    if isinstance(repeat, str):
        fields["repeat"] = {"true": True, "false": False}.get(repeat.lower(), repeat)
    frequency = fields.get("frequency")
    if isinstance(frequency, str):
        with contextlib.suppress(ValueError):
            fields["frequency"] = float(frequency)
    if not fields.get("interpreter"):  # a form's empty input, so the script is JavaScript
        fields.pop("interpreter", None)
    return fields


def shown_fields(definition: Definition, created_at: str) -> dict[str, Any]:
    """Return the fields of a job's row that Everbell has under other names."""
    word, _, interval = (definition.schedule or "").partition(" ")
    try:
        frequency = {"frequency": parse_duration(interval)} if word == "@every" else {}
    except ValueError:
        frequency = {}
    return {"startdate": created_at, **frequency}


# --- routes --------------------------------------------------------------------------------------

PATHS = {
    "/jobs": ("/scheduler/jobs",),
    "/jobs/{id}": ("/scheduler/jobs/{id}", "/scheduler/job/{id}"),
}
"""Its paths for each of our routes."""
FORM = "application/x-www-form-urlencoded"
MAX_FIELDS = 100
_OWN_PATH = re.compile(r"(/api/v1|/v1)?/scheduler/jobs?(/|\Z)")


def is_own_path(path: str) -> bool:
    """Return whether a path is one of these routes. There, PUT changes only the given fields."""
    return _OWN_PATH.match(path) is not None


def form_fields(raw: bytes, headers: Mapping[str, str]) -> dict[str, Any] | None:
    """Return the fields of a job that was sent as a form. Raises ValidationError.

    None = it isn't such a form, and the caller decodes the body as usual. Only a form with the
    field ``frequency``, the seconds between runs, counts as a job.
    """
    if headers.get("content-type", "").partition(";")[0].strip().lower() != FORM:
        return None

    # Any web page can make a browser send a form, with the login that the browser remembers. So
    # ignore a form that a page of another origin may have sent. Programs send neither header.
    site = headers.get("sec-fetch-site", "cross-site" if "origin" in headers else "none")
    if site not in {"none", "same-origin"}:
        return None

    try:
        pairs = form_text.form_fields(raw, MAX_FIELDS, is_strict=True)
    except ValueError:
        return None
    fields: dict[str, Any] = {}
    for name, value in pairs:
        if name in fields:
            raise ValidationError.of(FieldProblem(f"/{name[:80]}", "is given twice"))
        fields[name] = value
    return fields if "frequency" in fields else None


def created_fields(job_id: int) -> dict[str, Any]:
    """Return the fields that these routes add to the usual response for a new job."""
    return {"info": f"Record has been successfully created with id {job_id}"}


def location(job_id: int) -> str:
    """Return the path of a job in these routes."""
    return f"/scheduler/jobs/{job_id}"


def name_taken(error: ConflictError) -> ValidationError:
    """Return a conflict of names with the status of these routes, 422."""
    problem = FieldProblem("/name", error.statement, hint=error.advice, code="conflict")
    return ValidationError(error.statement, hint=error.advice, problems=(problem,))
