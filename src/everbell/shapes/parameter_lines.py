"""A run's parameters as lines for people, for the terminal and the dashboard."""

import json
import shlex
from collections.abc import Iterator, Mapping
from typing import Any

MAX_DEPTH = 4
"""Deeper values stay JSON, because their paths would be harder to read than that."""
MAX_PATH = 200
"""A value with a longer path stays JSON too, because each of its lines would repeat the path."""


def parameter_lines(parameters: Mapping[str, Any]) -> list[str]:
    """Return ``name: value`` for each parameter of a run's ``input``, as the API sends it.

    Arguments that are all text form a command line. The lines aren't escaped for any output.
    """
    lines = []
    arguments = parameters.get("args", ())
    if len(arguments) == 1 and _is_task_call(arguments[0]):
        call = arguments[0]
        lines.append(f"task: {call['path']}")
        if call["args"]:
            lines.extend(_lines("arguments", call["args"]))
        lines.extend(parameter_lines({"kwargs": call["kwargs"]}))
    elif not all(isinstance(argument, str) for argument in arguments):
        lines.extend(_lines("arguments", arguments))
    elif arguments:
        lines.append(f"arguments: {shlex.join(arguments)}")
    for name, value in parameters.get("kwargs", {}).items():
        lines.extend(_lines(name, value))
    if "data" in parameters:  # null is a value too: it replaces the job's data
        lines.extend(_lines("data", parameters["data"]))
    if variables := parameters.get("env"):
        lines.append(f"variables: {', '.join(variables)}")
    return lines


def _is_task_call(argument: Any) -> bool:
    """Return whether an argument is the stored call of a Django task, which wraps the real ones."""
    if not isinstance(argument, dict):
        return False
    has_fields = argument.keys() >= {"path", "backend", "enqueued_us", "args", "kwargs"}
    return has_fields and isinstance(argument["kwargs"], dict)


def _lines(path: str, value: Any, depth: int = 0) -> Iterator[str]:
    """Yield a line for each plain value, and one for each list of plain values."""
    if not _is_nested(value) or depth == MAX_DEPTH or len(path) > MAX_PATH:
        yield f"{path}: {_literal(value)}"
    elif isinstance(value, dict):
        for key, member in value.items():
            yield from _lines(f"{path}.{key}", member, depth + 1)
    elif any(_is_nested(member) for member in value):
        for index, member in enumerate(value):
            yield from _lines(f"{path}[{index}]", member, depth + 1)
    else:
        yield f"{path}: {', '.join(map(_literal, value))}"


def _is_nested(value: Any) -> bool:
    return isinstance(value, dict | list | tuple) and bool(value)


def _literal(value: Any) -> str:
    """Return a value with quotes around text, so that 7 and "7" differ."""
    return json.dumps(value, ensure_ascii=False)
