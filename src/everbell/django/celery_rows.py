"""Sends the task of a row that was imported from django-celery-beat."""

import contextlib
import functools
import json
import sys
import threading
from typing import Any

from django.conf import settings
from django.utils.module_loading import import_string
lazy from celery import current_app
lazy from celery.app.task import extract_exec_options
lazy from kombu.exceptions import EncodeError, SerializerNotInstalled
lazy from kombu.serialization import dumps
lazy from kombu.utils.json import loads

lazy from everbell.integrations.celery.schedule import loggers_kept

SETTING = "SCHEDULED_JOBS_CELERY"
_importing = threading.Lock()


def application() -> Any:
    """Return the project's Celery application, as this thread's current one. Raises ImportError.

    Without the setting, a job's thread in ``manage.py scheduled_jobs_runner`` has Celery's default:
    the first application that the process created.
    """
    if path := getattr(settings, SETTING, None):
        # The runner reports a broken setting, which must not stop jobs that worked without it.
        with contextlib.suppress(Exception):
            import_string(path.replace(":", ".")).set_current()
    return current_app._get_current_object()  # noqa: SLF001 - the documented way past the proxy


def with_types(stored: Any) -> Any:
    """Return a JSON value with the dates, decimals and UUIDs that Kombu has marked in it."""
    try:
        return loads(json.dumps(stored))  # type: ignore[no-untyped-call]
    except ValueError:  # perhaps only the workers have registered the type
        return stored


def send(name: str, args: Any, kwargs: Any, row_options: dict[str, Any]) -> str | None:
    """Send a task, and return its id. The row's options win over the task's own.

    Unlike beat, this also sends a task that is eager, or that this process can't import or call.
    Raises Celery's and Kombu's errors.
    """
    celery = application()
    task = _find_task(celery, name)
    args, kwargs, options = with_types([args, kwargs, row_options])
    options["headers"] = {**options.get("headers", {}), "celery_beat_task": True}
    if task is not None and not _can_serialize(task, args, kwargs):
        options.setdefault("serializer", celery.conf.task_serializer)
    if task is None:
        result = celery.send_task(name, args, kwargs, **options)
    elif celery.conf.task_always_eager or _would_refuse(task, args, kwargs):
        options = {**extract_exec_options(task), "ignore_result": task.ignore_result, **options}
        result = celery.send_task(name, args, kwargs, task_type=task, **options)
    else:
        result = task.apply_async(args, kwargs, **options)
    return getattr(result, "id", None)  # a task's own class may return anything


def _find_task(celery: Any, name: str) -> Any:
    try:
        with _importing:
            _import_tasks(celery)
    except (Exception, SystemExit) as error:  # noqa: BLE001  (the project's own code)
        warning = f"Celery's tasks can't be imported, so {name} may lack its own options"
        print(f"{warning}: {error!r}", file=sys.stderr)  # noqa: T201
    try:
        return celery.tasks.get(name)
    except RuntimeError:  # it has `autofinalize=False`, and isn't finalized
        return None


@functools.cache  # without the cache, Celery would set Django up and run its checks for each send
def _import_tasks(celery: Any) -> None:
    with loggers_kept():
        celery.loader.import_default_modules()
        celery.finalize()


def _can_serialize(task: Any, args: Any, kwargs: Any) -> bool:
    """Return whether this process has the task's own serializer, and that takes the arguments."""
    try:
        dumps([args, kwargs], serializer=task.serializer)  # type: ignore[no-untyped-call]
    except EncodeError, SerializerNotInstalled:
        return False
    return True


def _would_refuse(task: Any, args: Any, kwargs: Any) -> bool:
    """Return whether the checks in Celery's ``apply_async`` would fail."""
    if task.soft_time_limit and task.time_limit and task.soft_time_limit > task.time_limit:
        return True
    if task.typing and hasattr(task, "__header__"):
        try:
            task.__header__(*(args or ()), **(kwargs or {}))
        except TypeError:
            return True
    return False
