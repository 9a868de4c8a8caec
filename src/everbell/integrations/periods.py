"""Lets each slot count for a declared function that reads the time before its slot.

``export(context.day_before)`` does one day's work, like a command with ``$EVERBELL_DAY_BEFORE``. A
node stores only the function's name, so the declaration sets the misfire policy ``all`` for it.
"""

import dis
import inspect
from collections.abc import Callable, Mapping
from functools import partial
from types import CodeType
from typing import Any

_ATTRIBUTES = frozenset({"day_before", "previous_slot"})
"""``date`` isn't among them: a backup puts it into a file's name, and each datetime has one too."""


def with_misfire_for(function: Callable[..., Any], options: Mapping[str, Any]) -> dict[str, Any]:
    """Return a job's options with ``all`` in place of ``latest``, if its function needs that."""
    misfire = options.get("misfire") or {}
    if isinstance(misfire, str):
        misfire = {"policy": misfire}
    is_latest = isinstance(misfire, Mapping) and misfire.get("policy", "latest") == "latest"
    code = _code_of(function)
    if is_latest and code is not None and _reads_period(code):
        return {**options, "misfire": {**misfire, "policy": "all"}}
    return dict(options)


def _code_of(function: Callable[..., Any]) -> CodeType | None:
    """Return the code inside decorators and partials, or that of a callable object."""
    function = inspect.unwrap(function)
    if isinstance(function, partial):
        return _code_of(getattr(function.func, "function", function.func))  # it may be a job
    return getattr(function, "__code__", None) or getattr(function.__call__, "__code__", None)


def _reads_period(code: CodeType) -> bool:
    """Return whether some code, or a function inside it, reads one of the attributes."""
    # `co_names` also has globals, such as the program's own helper `day_before()`.
    if not _ATTRIBUTES.isdisjoint(code.co_names):
        for instruction in dis.get_instructions(code):
            if instruction.opname == "LOAD_ATTR" and instruction.argval in _ATTRIBUTES:
                return True
    return any(_reads_period(inner) for inner in code.co_consts if isinstance(inner, CodeType))
