"""How a Python job with ``mode="subprocess"`` finds its callable again in the new process.

That process, the *child* of the run, has to import the callable. A name such as ``shop:clean``
isn't enough: a wrapper has the name of the function inside it, a method that of the class that
defines it, and an object that of its class. So the program works out a ``Route`` when it declares
the job (``integrations.routes``), and the child follows it.

The code on disk may be newer than the node's, as during a deployment. The child notices that by
comparing *outlines*: the names of a callable's layers, such as
``["logged.<locals>.wrapper", "clean"]`` for a function ``clean`` under ``@logged``.
"""

import contextlib
import importlib
import inspect
import sys
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from itertools import islice
from operator import attrgetter
from types import FrameType, ModuleType
from typing import Any, NamedTuple

MAX_WRAPPERS = 50
"""Ends the search in a proxy that has every attribute, also ``__wrapped__``."""

DECLARED: defaultdict[tuple[str, str], list[Callable[..., Any]]] = defaultdict(list)
"""In the child of a run: the callables of the jobs that its imports declare, by program and job.

A job has several if a factory builds programs with the same name.
"""


class Route(NamedTuple):
    """The way to the callable of one job.

    The child imports ``module``. If the import declares the job again, as ``@app.job`` does, the
    child uses that callable. Otherwise, it looks up ``attribute``.
    """

    module: str
    attribute: str
    """The callable's dotted name in the module; "" = no name gives it."""
    app: str
    """The name of the program that has declared the job."""
    job: str
    outline: list[str]
    """The layers that the node saw. If one is missing in the child, a callable that was declared
    again runs with a warning, and one that was looked up by name fails."""
    problem: str = ""
    """Why the child can't find the callable; the job's runs fail with this. "" = no problem."""


def outline_of(function: Any) -> list[str]:
    """Return the names of a callable's wrappers and code, which are the same in each process."""
    names = []
    if inspect.ismethod(function):
        owner = function.__self__
        owner_class = owner if isinstance(owner, type) else type(owner)
        names.append(owner_class.__qualname__)
    while function is not None and len(names) < MAX_WRAPPERS:
        # Unlike `__qualname__`, the name of the code isn't copied by `functools.wraps`.
        code = getattr(function, "__code__", None)
        names.append(getattr(code, "co_qualname", None) or type(function).__qualname__)
        function = getattr(function, "__wrapped__", None)
    return [str(name) for name in names]  # a Celery proxy's name can be a subclass of `str`


def is_inside(inner: object, outer: object) -> bool:
    """Return whether ``outer`` is ``inner`` or wraps it, also without ``functools.wraps``."""
    layers = [outer]
    for layer in islice(layers, MAX_WRAPPERS):  # the list grows meanwhile
        if layer == inner:  # not `is`: each access to a method creates a new object
            return True
        layers += filter(callable, _held_by(layer))
    return False


def _held_by(wrapper: object) -> Iterator[object]:
    """Yield what a wrapper may wrap: its ``__wrapped__``, its attributes and its closure."""
    yield getattr(wrapper, "__wrapped__", None)
    yield from getattr(wrapper, "__dict__", {}).values()
    for cell in getattr(wrapper, "__closure__", None) or ():
        with contextlib.suppress(ValueError):  # the variable has no value yet
            yield cell.cell_contents


def follow(route: Route) -> Callable[..., Any]:
    """Return a job's callable. Raises TypeError, and whatever the import raises."""
    module = importlib.import_module(route.module)
    named: Any = None
    with contextlib.suppress(AttributeError):
        named = attrgetter(route.attribute)(module)
    function = _find(route, named)
    return named if _wraps_job_of(named, function) else function


def _find(route: Route, named: Any) -> Callable[..., Any]:
    """Return the callable that the import has declared, or else ``named``. Raises TypeError.

    ``named`` is the value of the route's attribute; None = the module lacks it.
    """
    # `@app.job` replaces a function by a job object, which keeps it as `function`.
    candidates: list[Callable[..., Any]] = [named, getattr(named, "function", named)]
    unchanged = [function for function in candidates if outline_of(function) == route.outline]

    # 1. The import has declared exactly one callable for the job. Use it, even if it has changed.
    declared = DECLARED[route.app, route.job]
    if declared and all(function == declared[0] for function in declared):
        function = declared[0]
        has_changed = outline_of(function) != route.outline
        # The exception: the module still has a callable like the node's, and the declared one
        # neither looks like it nor wraps it. The declaration then comes from another program with
        # the same program and job names, so it must not run in this job's place.
        if has_changed and unchanged and not is_inside(unchanged[0], function):
            raise _not_found(route, function)
        _warn_of_missing_layers(route, function)
        return function

    # 2. There is no clear declaration, but the name gives a callable like the node's.
    if unchanged:
        return unchanged[0]

    # 3. The name gives something else. Accept an added decorator, but not a missing one: the
    #    application may add that wrapper when it starts, and the job would run without it.
    function = candidates[-1]
    if _missing_layers(route, function):
        raise _not_found(route, function)
    return function


def _missing_layers(route: Route, function: object) -> list[str]:
    """Return the names of the wrappers and code that the node saw, and that a callable lacks."""
    return list(Counter(route.outline) - Counter(outline_of(function)))


def _warn_of_missing_layers(route: Route, function: object) -> None:
    if missing := _missing_layers(route, function):
        sys.stderr.write(
            f"warning: job {route.job} runs without {', '.join(missing)}, which it had when the"
            f" node started; in a new process, importing {route.module} declares it that way\n"
        )


def _not_found(route: Route, found: object) -> TypeError:
    problem = (
        f"in a new process, importing {route.module} doesn't give the one callable that job"
        f" {route.job} was declared with"
    )
    missing = _missing_layers(route, found)
    if found is not None and missing:
        problem += f": it lacks {', '.join(missing)}"
    return TypeError(
        f"{problem}; restart the node if the code has changed, or else create the callable and its"
        " wrappers at the top level of a module"
    )


def _wraps_job_of(named: object, function: object) -> bool:
    """Return whether ``named`` is a wrapper from a decorator above ``@app.job``.

    With ``@locked`` above ``@app.job``, the job is declared with the bare function, but the name
    gives the wrapper. The child calls the wrapper, because existing jobs may rely on it, for
    example to take a lock.
    """
    if not inspect.isfunction(named) or hasattr(named, "function"):
        return False
    jobs = (held for held in _held_by(named) if callable(held))
    return any(getattr(job, "function", None) is function for job in jobs)


def importing_module() -> str:
    """Return the module whose import is running the caller; "" = there is none.

    A script doesn't count: its code may be under ``if __name__ == "__main__"``.
    """
    for frame in _frames():
        module = _module_of(frame)
        if frame.f_code.co_name == "<module>" and module is not None:
            return "" if module.__name__ == "__main__" else module.__name__
    return ""


def calling_module() -> ModuleType | None:
    """Return the module of the application's code that has called Everbell."""
    modules = filter(None, map(_module_of, _frames()))
    return next((module for module in modules if not module.__name__.startswith("everbell.")), None)


def _frames() -> Iterator[FrameType]:
    frame = inspect.currentframe()
    while frame is not None:
        yield frame
        frame = frame.f_back


def _module_of(frame: FrameType) -> ModuleType | None:
    """Return the module of a frame; None for code that ``exec`` runs with its own variables."""
    module = sys.modules.get(frame.f_globals.get("__name__", ""))
    return module if module is not None and vars(module) is frame.f_globals else None
