"""Turns a Python function into the action, or the check, of a job, for ``Everbell.add``.

The database stores only the name of a function. The process keeps the function itself under that
name in its ``Functions``, where the executor finds it. A name is ``module:function``, with a suffix
where that isn't unique: ``#check`` for a check, and ``#JOB`` if another function has the name.
"""

import logging
from collections.abc import Callable, Mapping
from typing import Any

from everbell.core.attempts.functions import describe, is_child_of_run
from everbell.core.attempts.routes import DECLARED
from everbell.domain.errors import FieldProblem, ValidationError
from everbell.domain.jobs.actions import PythonAction
from everbell.integrations.declare import function_name
from everbell.integrations.host import Host
from everbell.integrations.routes import route_to

log = logging.getLogger(__name__)


def register_action(
    app: Host, job: str, function: Callable[..., Any], call_fields: Mapping[str, Any]
) -> dict[str, Any]:
    """Register the function of a job, and return the job's field ``action``.

    ``call_fields`` are ``args``, ``kwargs`` and ``mode``. Raises ValidationError if the mode needs
    an importable function, and this one isn't.
    """
    name = function_name(function)
    if call_fields["mode"] == "subprocess":
        _require_importable(name)
    name = _unique_name(app, job, function, name)
    described = describe(name, function)
    if described.is_async and call_fields["mode"] == "thread":
        text = 'job %s is async, so it runs on the event loop despite mode="thread"; %s'
        log.warning(text, job, 'if it blocks, declare it with `def`, or use mode="subprocess"')
    app.functions.add(app.name, described, job)
    if call_fields["mode"] == "subprocess":
        _note_route(app, job, function, name)
    return {"kind": "python", "function": name, "app": app.name, **call_fields}


def register_check(app: Host, job: str, function: Callable[..., Any]) -> dict[str, Any]:
    """Register the function that can skip a planned run, and return the job's field ``check``."""
    name = _unique_name(app, job, function, f"{function_name(function)}#check")
    app.functions.add(app.name, describe(name, function, check=True), job)
    return {"kind": "python", "function": name, "app": app.name}


def _note_route(app: Host, job: str, function: Callable[..., Any], name: str) -> None:
    """Note how the new process of a run (its child) finds a function with ``mode="subprocess"``.

    The node works out a route: what the child must import. A problem with it is only logged,
    because it must not stop the other jobs.
    """
    if is_child_of_run():
        # The child's import is declaring the job again. It picks the function up from this list.
        DECLARED[app.name, job].append(function)
        return
    route = route_to(function, app.name, job)
    app.functions.routes[app.name, name] = route
    if route.problem:
        log.warning("%s", route.problem)


def _unique_name(app: Host, job: str, function: Callable[..., Any], name: str) -> str:
    """Add the job to a name that another function has, as happens with lambdas and partials."""
    registered = app.functions.find(PythonAction(function=name, app=app.name))
    if registered is None or registered.call is function:
        return name
    return f"{name}#{job}"


def _require_importable(name: str) -> None:
    is_nested = "<" in name  # Python writes `<lambda>` and `<locals>` in such names
    if is_nested or name.startswith("__main__:"):
        hint = "define it at the top level of a module"
        message = f"another process can't import {name}"
        problem = FieldProblem("/action/mode", message, hint=hint)
        raise ValidationError(message, hint=hint, problems=(problem,))
