"""Works out how a new process can find the callable of a job with ``mode="subprocess"``.

Each run of such a job starts a process, the *child* of the run, which has to import the callable.
Its own name may lead elsewhere: after ``safe_clean = locked(clean)``, the wrapper can still be
called ``shop:clean``, but only ``shop:safe_clean`` finds it.

So when the job is declared, we work out a ``Route``: a module to import, and an attribute to read.
If importing the module declares the job again, the child normally takes the callable from that
declaration, and needs no attribute. ``core.attempts.routes`` has the child's side.
"""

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
    """A dotted attribute of a module, where a callable may be found."""

    module: ModuleType
    attribute: str


def route_to(function: Callable[..., Any], app: str, job: str) -> Route:
    """Return the route to the callable of a job that is being declared.

    If there is none, the result has a ``problem``, with which the job's runs fail.
    """
    own_module, _, own_attribute = function_name(function).partition(":")
    route = Route(own_module, own_attribute, app, job, outline_of(function))

    # 1. An importable module already has this very callable under some name.
    for place in _places(function):
        name = module_name(place.module.__name__)
        if name != "__main__" and _gives(place, function):
            return route._replace(module=name, attribute=place.attribute)

    # 2. A module is declaring the job during its import, so the child's import will do that too.
    importing = importing_module()
    if importing:
        return route._replace(module=importing)

    # 3. Otherwise, a script or a later call declares the job. With `@app.job`, Python only assigns
    #    the function's name after the decorator has returned, so we rely on that name.
    if _has_no_name_yet(function):
        return route

    # 4. The function is about to replace another one of the same name. If it is defined under
    #    `if __name__ == "__main__"`, the child would find that other function. With an empty
    #    attribute, the child only accepts a callable that its import declares.
    if _replaces_another(function):
        return route._replace(attribute="")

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

    # Then search the modules' variables for the callable or, if it is a method, for its object.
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
    """Return whether reading a place finds this callable."""
    try:
        named = attrgetter(place.attribute)(place.module)
    except AttributeError:
        return False
    if inspect.ismethod(function):  # each access creates a new method object
        return bool(named == function)
    # `@app.job` replaces a function by a job object, which keeps it as `function`.
    return named is function or getattr(named, "function", None) is function


def _has_no_name_yet(function: Callable[..., Any]) -> bool:
    """Return whether a function is being defined and decorated right now."""
    if not hasattr(function, "__qualname__") or inspect.ismethod(function):
        return False
    outermost_name = function.__qualname__.partition(".")[0]
    return not hasattr(_module_of(function), outermost_name)


def _replaces_another(function: Callable[..., Any]) -> bool:
    """Return whether a function's name still belongs to an unrelated function of its module."""
    named = getattr(_module_of(function), getattr(function, "__qualname__", ""), None)
    if named is None or inspect.ismethod(function):
        return False
    # A wrapper also has the name of another function, but both unwrap to the same one. The name may
    # belong to a job object, which keeps its function as `function`.
    earlier = getattr(named, "function", named)
    return inspect.unwrap(earlier) is not inspect.unwrap(function)
