"""What a run receives in addition to its job's definition: parameters, and its parent run."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from everbell.domain.errors import FieldProblem, LimitError, ValidationError
from everbell.domain.job import (
    Definition,
    Record,
)
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.run import State

MAX_BYTES = 262_144
"""Maximum length of a run's input, as JSON."""


class RunInput(
    msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True
):
    """Parameters for one run. ``data`` replaces the job's data.

    ``args`` are added after the job's own arguments. ``kwargs`` (Python functions) and ``env``
    (commands, scripts and containers) override the job's.
    """

    data: Any = msgspec.UNSET
    args: tuple[Any, ...] = ()
    kwargs: dict[str, Any] = {}
    env: dict[str, str] = {}


class Parent(Record, frozen=True):
    """The previous run in a chain.

    ``output`` is the end of its last attempt's output. ``result`` is the return value of its Python
    function. If the run is no longer stored, only its ``id`` is known.
    """

    id: str
    job: str = ""
    state: State | None = None
    code: int | None = None
    error: str = ""
    output: str = ""
    result: Any = None


class Received(NamedTuple):
    """Everything that a run receives."""

    input: RunInput
    parent: Parent | None


NO_INPUT = RunInput()
NOTHING = Received(NO_INPUT, None)


def encode_input(given: RunInput) -> str:
    """Return the stored form of the input, "" if there is none.

    Raises ValidationError (not JSON values), LimitError (too long).
    """
    if given == NO_INPUT:
        return ""
    try:
        data = msgspec.json.encode(given)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        message = f"the parameters can't be stored: {error}"
        raise ValidationError(message, problems=(FieldProblem("", message),)) from None
    if len(data) > MAX_BYTES:
        hint = "pass the name of a file or a row instead"
        raise LimitError(f"the parameters are {len(data)} bytes, at most {MAX_BYTES}", hint=hint)
    return data.decode()


def decode_input(text: str) -> RunInput:
    """Return a stored input."""
    return msgspec.json.decode(text, type=RunInput) if text else NO_INPUT


def with_input(definition: Definition, given: RunInput) -> Definition:
    """Return the definition with these parameters. ``input_problems`` checks them."""
    if given == NO_INPUT:
        return definition
    action = definition.action
    for name, field in kind_of(action).parameters.items():
        own, more = getattr(action, field), getattr(given, name)
        action = replace(action, **{field: own | more if isinstance(own, dict) else own + more})
    if given.data is msgspec.UNSET:
        return replace(definition, action=action)
    if hasattr(action, "data"):
        action = replace(action, data=None)  # it would override the job's data
    return replace(definition, action=action, data=given.data)


def input_problems(definition: Definition, given: RunInput) -> Iterator[FieldProblem]:
    """Yield the parameters that the job's action doesn't accept, by pointer."""
    kind = kind_of(definition.action)
    for name in ("args", "kwargs", "env"):
        if getattr(given, name) and name not in kind.parameters:
            hint = "give " + " or ".join(("data", *kind.parameters))
            yield FieldProblem(f"/{name}", f"can't be used with {kind.name} jobs", hint=hint)
    if given.args and getattr(definition.action, "argv", None) == ():
        # They would become the command.
        yield FieldProblem(
            "/args", "can't be used with a job that has no command", hint="remove them"
        )
    if "env" in kind.parameters:  # a process, which only takes text
        for index, word in enumerate(given.args):
            if not isinstance(word, str):
                hint = "put it in quotes"
                yield FieldProblem(f"/args/{index}", "is not a string", hint=hint)
