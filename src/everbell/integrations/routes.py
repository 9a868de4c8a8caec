"""Works out how the child of a run can find a job's callable; see ``core.attempts.routes``."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Iterator
from functools import partial
from operator import attrgetter
from types import ModuleType
from typing import Any, NamedTuple

from everbell.core.attempts.routes import Route, calling_module, importing_module, outline_of
from everbell.integrations.declare import function_name, module_name


class _Place(NamedTuple):
    module: ModuleType
    attribute: str


def route_to(function: Callable[..., Any], app: str, job: str) -> Route:
    """Return the way to the callable of a job that is being declared."""
    own_module, _, own_attribute = function_name(function).partition(":")
    route = Route(own_module, own_attribute, app, job, outline_of(function))
    for place in _places(function):
        name = module_name(place.module.__name__)
        if name != "__main__" and _gives(place, function):
            return route._replace(module=name, attribute=place.attribute)
    importing = importing_module()
    if importing:  # so another import declares the job again
        return route._replace(module=importing)
    if _has_no_name_yet(function):
        return route
    if _replaces_another(function):
        return route._replace(attribute="")  # under a main guard, the name keeps giving the other
    problem = (
        f'job {job} can\'t run with mode="subprocess": in a new process, the name'
        f" {own_module}:{own_attribute} wouldn't give the callable that was declared, such as a"
        " wrapper or an object; assign that to a variable at the top level of a module that the"
        " script imports, and add the variable"
    )
    return route._replace(problem=problem)


def _places(function: Callable[..., Any]) -> Iterator[_Place]:
    """Yield the places that may have a callable, the one of its own name first."""
    own_module = _module_of(function)
    if own_module is not None and hasattr(function, "__qualname__"):
        # A Celery task has the name of its function, and keeps that as `run`.
        for inner in ("", ".__wrapped__", ".run"):
            yield _Place(own_module, f"{function.__qualname__}{inner}")
    is_method = inspect.ismethod(function)
    wanted = function.__self__ if inspect.ismethod(function) else function
    suffix = f".{function.__name__}" if is_method else ""
    owners_module = _module_of(wanted.func if isinstance(wanted, partial) else wanted)
    if isinstance(wanted, type) and owners_module is not None:
        yield _Place(owners_module, wanted.__qualname__ + suffix)
    for module in filter(None, (owners_module, calling_module())):
        if module.__name__ == "__main__":
            continue  # under its main guard, a script may give a variable another value
        # Only identities are compared: reading an attribute of a lazy object could fail.
        for name in [name for name, value in vars(module).copy().items() if value is wanted]:
            yield _Place(module, name + suffix)


def _module_of(value: object) -> ModuleType | None:
    return sys.modules.get(getattr(value, "__module__", None) or "")


def _gives(place: _Place, function: Callable[..., Any]) -> bool:
    try:
        named = attrgetter(place.attribute)(place.module)
    except AttributeError:
        return False
    if inspect.ismethod(function):  # each access creates a new method object
        return bool(named == function)
    return named is function or getattr(named, "function", None) is function


def _has_no_name_yet(function: Callable[..., Any]) -> bool:
    """Return whether a function is being defined and decorated right now."""
    if not hasattr(function, "__qualname__") or inspect.ismethod(function):
        return False
    outermost_name = function.__qualname__.partition(".")[0]
    return not hasattr(_module_of(function), outermost_name)


def _replaces_another(function: Callable[..., Any]) -> bool:
    """Return whether a function is being defined with a name that gives another function."""
    named = getattr(_module_of(function), getattr(function, "__qualname__", ""), None)
    if named is None or inspect.ismethod(function):
        return False
    # A wrapper, in contrast, is around what its name gives.
    earlier = getattr(named, "function", named)
    return inspect.unwrap(earlier) is not inspect.unwrap(function)
