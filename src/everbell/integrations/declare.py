"""Converts the Python arguments of a job to its fields in the HTTP API."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta, tzinfo
from functools import cache, partial
from pathlib import Path
from typing import Any

import msgspec

from everbell.core.attempts.functions import Function, missing_arguments
from everbell.domain.errors import FieldProblem, ScheduleError, ValidationError
from everbell.domain.fields import MAX_TEXT
from everbell.domain.finite import non_finite_places
from everbell.domain.jobs.job_rules import own_problems, read_schedule, schedule_field
from everbell.domain.schedule.builder import When, at, every, zone_name
from everbell.shapes.job import Draft

log = logging.getLogger(__name__)

ScheduleLike = When | str | timedelta | datetime | None

_TIMES = {"start": "start_at", "end": "end_at", "anchor": "anchor_at"}


def schedule_fields(schedule: ScheduleLike) -> dict[str, Any]:
    """Return the field ``schedule``, and ``timezone`` if the schedule has one.

    Raises ScheduleError, and ValidationError for what isn't a schedule.
    """
    if isinstance(schedule, timedelta):
        schedule = every(schedule).seconds
    elif isinstance(schedule, datetime):
        schedule = at(schedule)
    if isinstance(schedule, When):
        zone = {"timezone": schedule.timezone} if schedule.timezone else {}
        return {"schedule": schedule.text, **zone}
    if type(schedule).__module__ == When.__module__:
        hint = 'such as every(10).minutes, or on.monday.at("08:00")'
        raise ValidationError("the schedule lacks its unit or its time of day", hint=hint)
    return {"schedule": schedule}


def changed_types(value: Any, depth: int = 20) -> set[str]:
    """Return the names of the types in a value that JSON turns into something else."""
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list | tuple):
        return {name for inner in value if depth for name in changed_types(inner, depth - 1)}
    return set() if isinstance(value, str | int | float | None) else {type(value).__name__}


def warn_of_changed_types(job: str, arguments: Any) -> None:
    """Log, once for each job and type, that the function won't receive an argument as it is."""
    for name in changed_types(arguments):
        _warn_of_type(job, name)


@cache
def _warn_of_type(job: str, name: str) -> None:
    log.warning(
        "job %s: an argument of type %s arrives as a JSON value, such as a string;"
        " pass that value yourself, and convert it back in the function",
        job,
        name,
    )


def warn_of_non_finite(body: Mapping[str, Any]) -> None:
    """Log each NaN and infinity in a job. An error would keep a working program from starting."""
    for keys in non_finite_places(body):
        text = "job %s: %s is not a finite number, so it is stored as None"
        log.warning(text, body["name"], ".".join(keys))


def warn_of_missing_arguments(job: str, function: Function, called: Mapping[str, Any]) -> None:
    """Log that the planned runs of a job fail, if its function needs further arguments."""
    if missing := missing_arguments(function, called["args"], called["kwargs"]):
        text = "job %s has a schedule, but no value for %s, so its planned runs fail; set `kwargs`"
        log.warning(text, job, ", ".join(missing))


def policies(given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a job as the API takes them.

    Short forms: ``retry=3``, ``misfire="skip"``, ``on_failure=5`` (park after 5), ``then="other"``,
    ``needs=["one", other]``, ``expect={"text": "done"}``; ``start``, ``end`` and ``anchor`` for
    ``start_at`` and so on. Times may be datetimes and timedeltas.
    """
    body = {_TIMES.get(name, name): _plain(value) for name, value in given.items()}
    if isinstance(body.get("retry"), int):
        body["retry"] = {"max": body["retry"]}
    if isinstance(body.get("misfire"), str):
        body["misfire"] = {"policy": body["misfire"]}
    if isinstance(body.get("on_failure"), int):
        body["on_failure"] = {"park_after": body["on_failure"]}
    if "then" in body:
        body["then"] = [_follower(follower) for follower in _several(body["then"])]
    if needs := body.pop("needs", None):
        needs = dict(needs) if isinstance(needs, Mapping) else {"jobs": needs}
        names = [getattr(needed, "name", needed) for needed in _several(needs.get("jobs", ()))]
        body["needs"] = {**needs, "jobs": names}
    if isinstance(expect := body.get("expect"), dict):
        text_fields = expect.keys() & {"text", "no_text"}
        expect |= {name: [expect[name]] for name in text_fields if isinstance(expect[name], str)}
    for name in ("tags", "exclude", "limits"):
        if isinstance(body.get(name), str):
            body[name] = [body[name]]
    return body


def _several(value: Any) -> list[Any]:
    return list(value) if isinstance(value, (list, tuple)) else [value]


def _follower(value: Any) -> Any:
    if isinstance(value, Mapping):
        return value
    return {"job": getattr(value, "name", value)}


def _plain(value: Any) -> Any:
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, tzinfo):
        return zone_name(value)
    if isinstance(value, datetime):
        return value.isoformat()
    if isinstance(value, Mapping):
        return {key: _plain(inner) for key, inner in value.items()}
    if isinstance(value, (list, tuple, set, frozenset)):
        return [_plain(inner) for inner in value]
    return value


def check(draft: Draft) -> None:
    """Check a job before it is stored. Raises ScheduleError, ValidationError.

    The node checks the rest when it starts: whether an ``@at`` is in the past, and whether jobs
    form a cycle by ``then`` or ``needs``.
    """
    problems = [draft.at(problem) for problem in own_problems(draft.definition)]
    _, invalid = read_schedule(draft.definition, "", 0)
    if isinstance(invalid, ScheduleError) and not problems:
        raise invalid
    if invalid is not None:
        problems.append(
            draft.at(schedule_field(invalid) if isinstance(invalid, ScheduleError) else invalid)
        )
    if problems:
        raise refusal(draft, problems)


def refusal(draft: Draft, problems: Sequence[FieldProblem]) -> ValidationError:
    """Return an error whose message names the job and each of its problems."""
    details = "; ".join(f"{problem.pointer} {problem.message}" for problem in problems)
    message = f"job {draft.definition.name!r:.200}: {details}"
    return ValidationError(message, hint=problems[0].hint, problems=tuple(problems))


def as_json(body: dict[str, Any]) -> dict[str, Any]:
    """Return a body as JSON values, as the database returns it. Raises ValidationError."""
    try:
        plain: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(body))
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        message = f"args, kwargs and data must be JSON values: {error}"
        raise ValidationError(
            message,
            problems=(FieldProblem("/action", message),),
            hint="pass a name or an id instead",
        ) from None
    return plain


def function_name(function: Callable[..., Any]) -> str:
    """Return ``module:name`` of a function, even if its module was started as a script."""
    module = module_name(getattr(function, "__module__", None) or "__main__")
    name = getattr(function, "__qualname__", None) or type(function).__qualname__
    return f"{module}:{name}"


def module_name(module: str) -> str:
    """Return the importable name of a module; for a script, the name of its file."""
    if module != "__main__":
        return module
    main = sys.modules["__main__"]
    spec = getattr(main, "__spec__", None)
    if spec is not None:
        return str(spec.name).removesuffix(".__main__")
    file = getattr(main, "__file__", None)
    return Path(file).stem if file else "__main__"


def first_line(function: Callable[..., Any]) -> str:
    """Return the first paragraph of a function's docstring."""
    if isinstance(function, partial) and "__doc__" not in vars(function):
        function = function.func
    text = (getattr(function, "__doc__", None) or "").strip().partition("\n\n")[0]
    return " ".join(text.split())[:MAX_TEXT]
