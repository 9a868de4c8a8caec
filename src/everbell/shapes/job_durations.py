"""Converts the durations in a job's JSON, such as ``"timeout": "5m"``, into seconds."""

from typing import Any

import msgspec

from everbell.domain.errors import FieldProblem, ValidationError
from everbell.domain.times import parse_duration
from everbell.shapes.job_forms import JobIn
from everbell.shapes.reading import structs_in


def _durations(kind: type[msgspec.Struct]) -> dict[str, tuple[str, ...]]:
    """Return the fields that are or contain durations, each with the names of those inside.

    For example, ``timeout`` has ``()``, and ``retry`` has ``("delay", "cap")``.
    """
    durations: dict[str, tuple[str, ...]] = {}
    for field in msgspec.structs.fields(kind):
        names = [name for part in structs_in(field.type) for name in _durations(part)]
        if names or field.name.endswith("_s"):
            durations[field.encode_name] = tuple(names)
    return durations


_DURATIONS = _durations(JobIn)


def in_seconds(body: dict[str, Any], pointer: str) -> dict[str, Any]:
    """Return a job with durations such as ``5m`` in seconds. Raises ValidationError."""
    problems: list[FieldProblem] = []

    def seconds(at: str, value: Any) -> Any:
        try:
            return parse_duration(value) if isinstance(value, str) else value
        except ValueError as error:
            problems.append(FieldProblem(at, f"`{value[:40]}` {error}"))
            return value

    def inside(at: str, value: Any, names: tuple[str, ...]) -> Any:
        if isinstance(value, list):
            return [in_table(f"{at}/{index}", member, names) for index, member in enumerate(value)]
        return in_table(at, value, names)

    def in_table(at: str, value: Any, names: tuple[str, ...]) -> Any:
        if not isinstance(value, dict):
            return value
        return {
            key: seconds(f"{at}/{key}", member) if key in names else member
            for key, member in value.items()
        }

    converted = dict(body)
    for name, value in body.items():
        if name not in _DURATIONS:
            continue
        at = f"{pointer}/{name}"
        names = _DURATIONS[name]
        converted[name] = inside(at, value, names) if names else seconds(at, value)
    if problems:
        first = problems[0]
        raise ValidationError(t"{first.pointer} {first.message}", problems=tuple(problems))
    return converted
