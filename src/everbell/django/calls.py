"""What the jobs of a Django project call: management commands and functions.

These run either in a thread of the runner, or in a new process, where Django isn't set up yet.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import queue
import sys
import threading
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from importlib import import_module
from queue import Empty
from typing import Any

import django
from asgiref.sync import async_to_sync
from django.apps import apps
from django.core.management import call_command, get_commands, load_command_class
from django.db import connections
from django.db.models import QuerySet
from django.utils.module_loading import import_string

from everbell.compat import celery_beat
from everbell.core.attempts.functions import Skip, Target, ThreadGroup, context, describe, imported
from everbell.core.attempts.routes import is_inside
from everbell.django import celery_rows
from everbell.django.connections import fresh_connections
from everbell.django.declared import DECLARED, Declared
from everbell.domain.job import PythonAction
from everbell.domain.jobs.celery_sends import only_sends
from everbell.domain.run import PLANNED

DECLARED_AS = ":#"
"""In a path, this comes before the name of a job; see ``function_at``."""
_should_run_locks: defaultdict[str, threading.Lock] = defaultdict(threading.Lock)
"""For each job: held while its command's ``should_run`` is running."""


def run_command(name: str, *args: str) -> None:
    """Run a management command, if its ``should_run`` finds something to do.

    For planned runs, the node has asked ``should_run`` already.
    """
    if not apps.ready:
        django.setup()
    with fresh_connections():
        if context().trigger not in PLANNED and not _may_run(name, context().job):
            raise Skip
        try:
            call_command(name, *args, no_color=True)
        except SystemExit as end:
            if end.code:
                raise


def _may_run(name: str, job: str) -> bool:
    """Return whether a command has work to do; True if ``should_run`` fails or hangs."""
    command = load_command_class(get_commands()[name], name)
    declared = getattr(command, "ScheduledJob", None)
    should_run = getattr(declared, "should_run", None)
    if should_run is None:
        return True
    from everbell.domain.attempts.retries import CHECK_TIMEOUT_S

    answers: queue.SimpleQueue[bool | str] = queue.SimpleQueue()

    def ask() -> None:
        try:
            answers.put(has_work(job, should_run))
        except (Exception, SystemExit) as error:  # noqa: BLE001  (the project's own code)
            answers.put(repr(error))
        finally:
            connections.close_all()

    threading.Thread(target=copy_context().run, args=(ask,), daemon=True).start()
    try:
        answer = answers.get(timeout=CHECK_TIMEOUT_S)
    except Empty:
        answer = f"no answer after {CHECK_TIMEOUT_S:g} s"
    if isinstance(answer, bool):
        return answer
    print(f"should_run failed, so the job runs: {answer}", file=sys.stderr)  # noqa: T201
    return True


def run_function(
    path: str, args: list[Any], kwargs: dict[str, Any], context_name: str = "", /, **more: Any
) -> Any:
    """Call the ``function_at`` a path; its parameter ``context_name`` gets the context of the run.

    ``more`` are the keyword arguments of one run, or of a schedule from run time.
    """
    if not apps.ready:
        django.setup()
    function = function_at(path)
    kwargs = kwargs | more
    if context_name:
        kwargs = {context_name: context(), **kwargs}
    with fresh_connections():
        result = function(*args, **kwargs)
        return async_to_sync(_wait)(result) if inspect.isawaitable(result) else result


async def _wait(result: Awaitable[Any]) -> Any:
    return await result


def run_celery_task(
    name: str, args: list[Any], kwargs: dict[str, Any], routing: dict[str, Any] | None = None
) -> Any:
    """Call a Celery task in this process; with ``routing``, send it to Celery's workers instead."""
    if not apps.ready:
        django.setup()
    with fresh_connections():
        if routing is not None:
            return celery_rows.send(name, args, kwargs, routing)
        celery = celery_rows.application()
        celery.loader.import_default_modules()
        args, kwargs = celery_rows.with_types([args, kwargs])
        result = celery.tasks[name].apply(args, kwargs)
        return result.get(disable_sync_subtasks=False)


def celery_task(name: str) -> Any:
    """Return the Celery task with this name, or None."""
    try:
        celery = celery_rows.application()
    except ImportError:
        return None
    if name not in celery.tasks:
        celery.loader.import_default_modules()
    return celery.tasks.get(name)


def function_at(path: str) -> Callable[..., Any]:
    """Return the function ``module:name``, or for ``module:#JOB`` the one of that declared job.

    The second form is for a callable that no name gives, such as a wrapper. Importing the module,
    if there is one, declares the job. Raises LookupError, AttributeError, and as the import does.
    """
    module, is_declared, job = path.partition(DECLARED_AS)
    if not is_declared:
        return target(imported(path))
    if module:
        import_module(module)
    for declared in DECLARED:
        if declared.module == module and job_name(declared) == job:
            return target(declared.function)
    raise LookupError(f"job {job} isn't declared here; declare it at the top level of a module")


def leads_to(path: str, function: Callable[..., Any]) -> bool:
    """Return whether a path gives a function, perhaps inside decorators above ``@scheduled``."""
    try:
        return is_inside(function, function_at(path))
    except Exception:  # noqa: BLE001  (an import runs the project's own code)
        return False


def is_another_job(path: str, function: Callable[..., Any]) -> bool:
    """Return whether a path gives a wrapper of a function that was declared as a job itself."""
    function_of_path = function_at(path)
    return function_of_path != function and any(
        declared.function is function_of_path for declared in DECLARED
    )


def job_name(declared: Declared) -> str:
    """Return the name of a declared function's job."""
    from everbell.integrations.declare import default_name

    return str(declared.options.get("name", default_name(target(declared.function))))


def _find_celery_task(name: str) -> None:
    if name and celery_task(name) is None:
        raise LookupError(f"Celery has no task {name}")


def _find_command(name: str) -> None:
    if name not in get_commands():
        raise LookupError(f"there is no command {name}")


def _celery_target(action: PythonAction) -> Target:
    # With a routing, only Celery's workers need the task.
    task_name = "" if only_sends(action.args) else action.args[0]
    return Target(_find_celery_task, task_name)


TARGETS: dict[str, Callable[[PythonAction], Target]] = {
    f"{__name__}:run_command": lambda action: Target(_find_command, action.args[0]),
    f"{__name__}:run_function": lambda action: Target(function_at, action.args[0]),
    f"{__name__}:run_celery_task": _celery_target,
    "everbell.django.backend:run_with_context": lambda action: Target(imported, action.args[0]),
    "everbell.django.backend:run_task": lambda action: Target(import_string, action.kwargs["task"]),
}
"""What a runner needs for each function that many jobs share."""


_SENDERS_OF_ROWS = ThreadGroup(celery_beat.SENDING_THREADS)
THREAD_GROUPS: dict[str, Callable[[PythonAction], ThreadGroup | None]] = {
    f"{__name__}:run_celery_task": (
        lambda action: _SENDERS_OF_ROWS if only_sends(action.args) else None
    )
}
"""Imported rows that are sent to Celery's workers share a few threads, as entries do."""


def has_function(path: str) -> bool:
    """Return whether this process can import ``module:function``."""
    try:
        imported(path)
    except (Exception, SystemExit):  # noqa: BLE001  (the project's own code)
        return False
    return True


def target(function: Any) -> Callable[..., Any]:
    """Return the function of a task of ``django.tasks``; other functions are returned unchanged."""
    plain_function: Callable[..., Any] = function.func if hasattr(function, "enqueue") else function
    return plain_function


def with_connections(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a synchronous function that treats database connections as a request does."""

    @functools.wraps(function)
    def call(*args: Any, **kwargs: Any) -> Any:
        with fresh_connections():
            return function(*args, **kwargs)

    # Together with its module, this names the job's action. A partial or an object has none.
    call.__qualname__ = getattr(function, "__qualname__", type(function).__qualname__)
    return call


def as_check(function: Callable[..., Any]) -> Callable[..., bool]:
    """Return a check that can use the database; for a queryset, it reads only the first row."""

    @functools.wraps(function)
    def check(**kwargs: Any) -> bool:
        with fresh_connections():
            work = function(**kwargs)
            if inspect.isawaitable(work):
                work = async_to_sync(_wait)(work)
            return bool(work.exists() if isinstance(work, QuerySet) else work)

    return check


def both_checks(check: Callable[..., Any], should_run: Callable[[], bool]) -> Callable[..., Any]:
    """Return a check that asks a job's own ``check``, and then its command's ``should_run``."""

    @functools.wraps(check)
    def both(**kwargs: Any) -> bool:
        return bool(check(**kwargs)) and should_run()

    @functools.wraps(check)
    async def both_async(**kwargs: Any) -> bool:
        return bool(await check(**kwargs)) and await asyncio.to_thread(should_run)

    return both_async if describe("", check).is_async else both


def has_work(job: str, should_run: Callable[[], Any]) -> bool:
    """Return whether a job's command has something to do. Raises what ``should_run`` raises."""
    # A thread can't be killed. Without this, a query that hangs would use up all threads.
    if not _should_run_locks[job].acquire(blocking=False):
        raise RuntimeError("an earlier call of should_run has not returned yet")
    try:
        return as_check(should_run)()
    finally:
        _should_run_locks[job].release()
