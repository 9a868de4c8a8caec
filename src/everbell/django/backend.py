"""The backend for ``django.tasks``, and for its backport ``django_tasks``.

    TASKS = {"default": {"BACKEND": "everbell.django.backend.EverbellBackend"}}

Each task has a job of the same name, without a schedule. ``enqueue`` requests a run of it in the
caller's transaction (``outbox``), the runner calls ``run_task``, and ``get_result`` reads the run.
``OPTIONS`` are fields of these jobs, such as ``{"retry": 3, "timeout": 60}``.

The id of a task's result is that of its request, ``TIME-RANDOM``, with the time in microseconds.
The id of its run has the job in front: ``JOB-TIME-RANDOM``.
"""

import asyncio
import dataclasses
import functools
import json
import logging
from datetime import datetime
from traceback import format_exception
from typing import Any, NamedTuple

import django
import msgspec
from django.apps import apps
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured, SuspiciousOperation
from django.db import router
from django.utils import timezone
from django.utils.module_loading import import_string

from everbell.core.attempts.functions import (
    CAPTURES_LOGS,
    Failure,
    context,
    instant,
    refuse_unstarted,
)
from everbell.django import conf
from everbell.django.calls import run_function
from everbell.django.client import services
from everbell.django.connections import fresh_connections
from everbell.django.triggers import request_run
from everbell.domain.errors import NotFoundError, UserError
from everbell.domain.record import Record
from everbell.domain.run import Attempt, Run
from everbell.domain.run_input import RunInput, decode_input, encode_input
from everbell.domain.runs.states import FINAL
from everbell.ports.store import Store
lazy from everbell.core.work.runs import read_work
lazy from everbell.django.models import RequestedRun, as_us
lazy from everbell.django.waiting import find_run
lazy from everbell.integrations import declare
lazy from everbell.integrations.job import read_result
lazy from everbell.shapes.job_draft import Draft

try:
    from django.tasks import Task, TaskContext, TaskResult, TaskResultStatus, task_backends
    from django.tasks.backends.base import BaseTaskBackend
    from django.tasks.base import TaskError
    from django.tasks.exceptions import TaskResultDoesNotExist
    from django.tasks.signals import task_enqueued, task_finished, task_started
    from django.utils.json import normalize_json
except ImportError:  # Django 5.2
    from django_tasks import TaskContext, TaskResult, TaskResultStatus, task_backends
    from django_tasks.backends.base import BaseTaskBackend
    from django_tasks.base import Task, TaskError
    from django_tasks.exceptions import TaskResultDoesNotExist
    from django_tasks.signals import task_enqueued, task_finished, task_started
    from django_tasks.utils import normalize_json


log = logging.getLogger(__name__)

NOT_STORED = "everbell.result_not_stored"
"""The only key of the value that replaces a result that can't be stored; it has the reason.

Without it, the stored run would look like that of a task that returned None.
"""
TRACE_CHARS = 20_000
"""Maximum length of a stored traceback; its end says what happened."""
_ERRORS = {
    "timed_out": "builtins.TimeoutError",
    "cancelled": "concurrent.futures.CancelledError",
}
"""Exceptions for runs that ended without raising one."""
_ERROR_KEYS = {field.name for field in dataclasses.fields(TaskError)}
"""The keys of the result that ``run_task`` stores for an exception."""
_NO_HANDLER = logging.NullHandler()


class Call(Record, frozen=True):
    """A task and its arguments, as stored with the run. ``path`` is ``module.function``."""

    path: str
    backend: str
    queue: str
    priority: int
    enqueued_us: int
    run_after_us: int | None
    args: list[Any]
    kwargs: dict[str, Any]

    def encode(self) -> str:
        """Return the input of the run. Raises LimitError, and ValueError for NaN or infinity."""
        json.dumps((self.args, self.kwargs), allow_nan=False)  # msgspec would store None
        return encode_input(RunInput(args=(self,)))

    @classmethod
    def decode(cls, text: str) -> Call:
        """Return the call from the input of a run."""
        return msgspec.convert(decode_input(text).args[0], cls)


class Result(TaskResult):
    """The result of a task, which may have succeeded without a stored value."""

    __slots__ = ()

    @property
    def return_value(self) -> Any:
        """What the task returned. Raises ValueError unless it succeeded and the value is stored."""
        value = super().return_value
        if isinstance(value, dict) and value.keys() == {NOT_STORED}:
            message = f"the task succeeded, but its result is not stored: {value[NOT_STORED]}"
            raise ValueError(message)
        return value


class EverbellBackend(BaseTaskBackend):
    """Runs tasks as jobs of Everbell."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        if not self.options:
            return
        try:
            self.job("task")  # builds the job of a made-up task, only to check the options
        except UserError as error:
            message = f"TASKS[{alias!r}]['OPTIONS']: {error.message}"
            raise ImproperlyConfigured(message) from error

    def check(self, **_: Any) -> list[checks.CheckMessage]:
        """Return the problems that ``manage.py check`` shows."""
        if apps.is_installed("everbell.django"):
            return []
        message = f"TASKS[{self.alias!r}] needs the application everbell.django"
        hint = 'add "everbell.django" to INSTALLED_APPS'
        return [checks.Error(message, hint=hint, id="everbell.E004")]

    def job_name(self, path: str) -> str:
        """Return the name of a task's job. Each backend has its own options, so its own jobs."""
        return path if self.alias == "default" else f"{path} ({self.alias})"

    def job(self, path: str, stored_zone: str = "") -> Draft:
        """Return the job of a task. Raises UserError for invalid options.

        Unless the options name a time zone, a job keeps its ``stored_zone``.
        """
        names = conf.named()
        options = {"overlap": "allow", "run_on": names.label, **self.options}
        action = {
            "kind": "python",
            "function": TASK,
            "kwargs": {"task": path, "backend": self.alias},
            "app": names.task_app,
            "mode": options.pop("mode", "thread"),
        }
        body = declare.job_body(self.job_name(path), {"action": action}, options)
        zone = stored_zone or settings.TIME_ZONE or "UTC"
        return declare.checked_draft(body, names.project, zone)

    def enqueue(self, task: Task, args: Any, kwargs: Any) -> TaskResult:
        """Request a run as part of the current transaction."""
        self.validate_task(task)
        now = timezone.now()
        call = Call(
            path=task.module_path,
            backend=self.alias,
            queue=task.queue_name,
            priority=task.priority,
            enqueued_us=as_us(now),
            run_after_us=None if task.run_after is None else as_us(task.run_after),
            args=normalize_json(args),
            kwargs=normalize_json(kwargs),
        )
        due = max(now, task.run_after or now)
        request_id = request_run(self.job_name(call.path), due, call.encode(), task.priority)
        result = _result(call, request_id)
        task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        """Return a result. Raises TaskResultDoesNotExist."""
        # A replica could lack a new request, or still have one that the runner has passed on.
        primary = router.db_for_write(RequestedRun)
        request = RequestedRun.objects.using(primary).filter(id=result_id).first()
        if request is not None:
            return _result(Call.decode(request.input), result_id)
        recorded = asyncio.run(_read(result_id))
        if recorded is None:
            raise TaskResultDoesNotExist(result_id)
        return _recorded(recorded, result_id)


# --- in the runner -------------------------------------------------------------------------------


def job_of(request: str, stored_zone: str = "") -> Draft:
    """Return the job that has the runs of a task, from the input of one of them.

    Raises NotFoundError if the settings of this process don't have its backend.
    """
    call = Call.decode(request)
    backend = task_backends[call.backend] if call.backend in task_backends.settings else None
    if not isinstance(backend, EverbellBackend):
        raise NotFoundError(f"TASKS has no backend {call.backend!r} that uses Everbell")
    return backend.job(call.path, stored_zone)


def run_with_context(path: str, args: list[Any], kwargs: dict[str, Any], /, **more: Any) -> Any:
    """Call the task ``module:function``, which takes a context, as a scheduled job.

    This is the action of such a task with ``@scheduled``, or in ``SCHEDULED_JOBS``. No request
    exists, so the result in its context has the id of the run. ``more`` are keyword arguments that
    were given for this one run, or in ``schedules(function).set(...)``.
    """
    if not apps.ready:
        django.setup()
    task = import_string(path.replace(":", "."))
    kwargs = kwargs | more
    run = context()
    now = timezone.now()
    result = _result(_without_arguments(task.module_path, task.backend), run.run_id)
    _set(
        result,
        status=TaskResultStatus.RUNNING,
        started_at=now,
        last_attempted_at=now,
        args=args,
        kwargs=kwargs,
        worker_ids=[run.node] * run.attempt,
    )
    return run_function(path, [TaskContext(task_result=result), *args], kwargs)


def run_task(stored: dict[str, Any] | None = None, *, task: str, backend: str) -> Any:
    """Call a task, and return its result. ``stored`` is the Call; None = a person runs the job."""
    if not apps.ready:
        django.setup()
    run = context()
    call = _without_arguments(task, backend) if stored is None else msgspec.convert(stored, Call)
    result_id = run.run_id.partition("-")[2]
    with fresh_connections():
        result = _result(call, result_id)
        task_backend = result.task.get_backend()
        if run.attempt > 1 and stored is not None:
            result = task_backend.get_result(result_id)
        now = timezone.now()
        _set(
            result,
            status=TaskResultStatus.RUNNING,
            started_at=result.started_at or now,
            last_attempted_at=now,
            worker_ids=[*result.worker_ids[: run.attempt - 1], run.node],
        )
        task_started.send_robust(type(task_backend), task_result=result)
        context_args = (TaskContext(task_result=result),) if result.task.takes_context else ()
        try:
            returned = refuse_unstarted(
                result.task.call(*context_args, *result.args, **result.kwargs)
            )
        except BaseException as error:
            kind = type(error)
            task_error = TaskError(
                exception_class_path=f"{kind.__module__}.{kind.__qualname__}",
                traceback="".join(format_exception(error))[-TRACE_CHARS:],
            )
            errors = [*result.errors, task_error]
            _set(result, status=TaskResultStatus.FAILED, finished_at=timezone.now(), errors=errors)
            _signal_failure(type(task_backend), result)
            raise Failure(dataclasses.asdict(task_error)) from error
        value = _storable(returned)
        _set(
            result,
            status=TaskResultStatus.SUCCESSFUL,
            finished_at=timezone.now(),
            _return_value=value,
        )
        task_finished.send_robust(type(task_backend), task_result=result)
        return value


def _signal_failure(sender: type, result: TaskResult) -> None:
    """Send ``task_finished``. Django then logs the traceback, which the output gets anyway."""
    # In a subprocess, a logger without handlers would write to the run's output.
    logging.getLogger("django_tasks").addHandler(_NO_HANDLER)
    token = CAPTURES_LOGS.set(False)
    try:
        task_finished.send_robust(sender, task_result=result)
    finally:
        CAPTURES_LOGS.reset(token)


def _without_arguments(path: str, backend: str) -> Call:
    task = import_string(path)
    return Call(
        path=path,
        backend=backend,
        queue=task.queue_name,
        priority=task.priority,
        enqueued_us=as_us(context().slot),
        run_after_us=None,
        args=[],
        kwargs={},
    )


TASK = f"{__name__}:{run_task.__name__}"


def _storable(returned: Any) -> Any:
    """Return a task's result as JSON values, or else the reason under ``NOT_STORED``.

    It never raises: the task has done its work, and a retry would do it again.
    """
    try:
        value = normalize_json(returned)
        size = len(msgspec.json.encode(value))
    except Exception as error:  # noqa: BLE001  (reading a lazy value runs the project's code)
        reason = f"{error!s:.200}".encode(errors="replace").decode()
    else:
        if size <= _max_bytes():
            return value
        reason = f"{size} bytes, at most {_max_bytes()} (python.result_bytes)"
    log.warning("the result is not stored: %s", reason)  # the run's output gets it too
    return {NOT_STORED: reason}


@functools.cache
def _max_bytes() -> int:
    return conf.load().settings.python.result_bytes


# --- results -------------------------------------------------------------------------------------


class Recorded(NamedTuple):
    """A run of a task, its earlier attempts, and what each attempt has returned or raised."""

    call: Call
    run: Run
    attempts: list[Attempt | Run]
    results: list[Any]


async def _read(result_id: str) -> Recorded | None:
    """Read a run from Everbell's database, or return None if it isn't stored (any more)."""
    slot = result_id.partition("-")[0]
    if not (slot.isascii() and slot.isdigit() and len(slot) <= 18):
        return None
    async with services(changes=False) as opened:
        run = await find_run(opened, result_id)
        if run is None:
            return None
        run_input = await opened.store.read_input(run.key)
        if not run_input:
            return None  # without input, a person has run the job
        runs = await _with_retries(opened.store, run)
        attempts: list[Attempt | Run] = []
        results = []
        for each in runs:
            its_attempts: list[Attempt | Run] = [*await opened.store.attempts(each.key), each]
            for attempt in its_attempts:
                attempts.append(attempt)
                at_attempt = msgspec.structs.replace(each, attempt=attempt.attempt)
                results.append(await read_result(opened, at_attempt))
        return Recorded(Call.decode(run_input), runs[-1], attempts, results)


async def _with_retries(store: Store, run: Run) -> list[Run]:
    """Return the run of a task and its manual retries. The state of the last one is the task's."""
    if run.state == "succeeded" or run.state not in FINAL:
        return [run]
    work = await read_work(store, run)
    deciding = work.deciding
    earlier = [other for other in work.runs if other.state in FINAL and other.key != deciding.key]
    failed = [other for other in earlier if other.state != "succeeded"]
    return [*sorted(failed, key=lambda other: other.finished_us or 0), deciding]


def _recorded(recorded: Recorded, result_id: str) -> TaskResult:
    """Return the result of a run."""
    run = recorded.run
    result = _result(recorded.call, result_id)
    started = [attempt for attempt in recorded.attempts if attempt.started_us is not None]
    if started:
        _set(
            result,
            started_at=_time(started[0].started_us),
            last_attempted_at=_time(started[-1].started_us),
        )
    # Django counts attempts by their workers. A runner may die before it has stored a start.
    tried = [attempt for attempt in recorded.attempts if attempt is not run or attempt in started]
    _set(result, worker_ids=[attempt.node for attempt in tried])
    if run.state == "running":
        _set(result, status=TaskResultStatus.RUNNING)
    elif run.state == "succeeded":
        _set(result, status=TaskResultStatus.SUCCESSFUL, _return_value=recorded.results[-1])
    elif run.state in FINAL:
        _set(result, status=TaskResultStatus.FAILED)
    if run.state in FINAL:
        _set(result, finished_at=_time(run.finished_us))
    errors = []
    for attempt, raised in zip(recorded.attempts, recorded.results, strict=True):
        is_earlier_attempt = attempt is not run
        if is_earlier_attempt or result.status == TaskResultStatus.FAILED:
            errors.append(_error(attempt, raised))
    _set(result, errors=errors)
    return result


def _error(attempt: Attempt | Run, stored: Any) -> TaskError:
    """Return why an attempt failed. ``stored`` is what the task has raised or returned."""
    # An attempt can fail after the task has returned a value, for example because of ``expect``.
    is_exception = isinstance(stored, dict) and stored.keys() == _ERROR_KEYS
    if is_exception:
        return TaskError(**stored)
    path = _ERRORS.get(attempt.state, "builtins.RuntimeError")
    return TaskError(exception_class_path=path, traceback=attempt.error or attempt.state)


def _result(call: Call, result_id: str) -> TaskResult:
    """Return the result of a task that hasn't started."""
    task = import_string(call.path)
    if not isinstance(task, Task):
        message = f"{call.path} is not a task"
        raise SuspiciousOperation(message)
    run_after = None if call.run_after_us is None else _time(call.run_after_us)
    return Result(
        task=task.using(
            priority=call.priority,
            queue_name=call.queue,
            run_after=run_after,
            backend=call.backend,
        ),
        id=result_id,
        status=TaskResultStatus.READY,
        enqueued_at=_time(call.enqueued_us),
        started_at=None,
        last_attempted_at=None,
        finished_at=None,
        args=call.args,
        kwargs=call.kwargs,
        backend=call.backend,
        errors=[],
        worker_ids=[],
    )


def _set(result: TaskResult, **fields: Any) -> None:
    """Change a result, which is frozen for everyone but backends."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def _time(at_us: int | None) -> datetime | None:
    """Return a datetime as Django uses it: in UTC, or without a zone if ``USE_TZ`` is off."""
    if at_us is None:
        return None
    return instant(at_us) if settings.USE_TZ else timezone.make_naive(instant(at_us))
