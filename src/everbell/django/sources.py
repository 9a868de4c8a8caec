"""Finds the places where a Django project declares jobs, and turns each declaration into a job.

A *source* is one such place:

- a management command with a nested ``class ScheduledJob``, such as ``schedule = "0 3 * * *"``;
- a function with the decorator ``scheduled``, or a module whose import may declare such functions;
- an entry of the setting ``SCHEDULED_JOBS``.

``registry.ProjectJobs`` calls each source's ``declare``, and notes an exception as a problem.
"""

import difflib
import functools
import inspect
from collections.abc import Callable, Collection, Iterable, Iterator
from datetime import time, timedelta
from importlib import import_module
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from django.apps import apps
from django.core.management import get_commands, load_command_class
from django.utils import translation
from django.utils.module_loading import import_string, module_has_submodule

from everbell.compat import pgeu
from everbell.core.attempts.functions import describe
from everbell.core.attempts.routes import is_inside
from everbell.django import calls, conf
from everbell.django.declared import DECLARED
from everbell.domain import start_advice
from everbell.domain.errors import ValidationError
from everbell.domain.fields import MAX_TEXT
from everbell.domain.jobs.policies import Expect
from everbell.domain.jobs.tags import OUTPUT_TAG
from everbell.domain.schedule.builder import When
from everbell.integrations.declare import default_name, first_paragraph, function_name, policies
from everbell.integrations.periods import with_misfire_for
from everbell.integrations.problems import Problem
from everbell.shapes.forms import public_name
from everbell.shapes.job import to_draft
lazy from everbell.django.backend import run_with_context

MODULES = ("schedules", "tasks")
"""The modules of an application that can declare functions."""
TIMEOUT_MINUTES = 2
"""The default time limit in pgeu-system, where ``ScheduledJob`` comes from."""
ATTRIBUTES: dict[str, tuple[Callable[[Any], bool], str]] = {
    "schedule": (lambda value: isinstance(value, str | When), 'a string such as "0 3 * * *"'),
    "scheduled_interval": (lambda value: isinstance(value, timedelta), "a timedelta"),
    "scheduled_times": (lambda value: _has_only(time, value), "a list of datetime.time"),
    "internal": (lambda value: isinstance(value, int), "True or False"),
    "should_run": (callable, "a class method"),
    "trigger_next_jobs": (lambda value: _has_only(str, value), "a string or a list of strings"),
    "needs": (lambda value: _has_only(str, value), "a string or a list of strings"),
    "expect": (lambda _: True, "anything, see `_expect`"),
    "misfire": (lambda _: True, "anything, see `_misfire`"),
    "default_notify_on_success": (lambda value: isinstance(value, int), "True or False"),
    "timeout": (lambda value: isinstance(value, int | float), "a number of minutes"),
}
"""The attributes of ``ScheduledJob``: a test of the value, and what it expects."""


class Project(Protocol):
    """The part of ``ProjectJobs`` that the sources fill in."""

    problems: list[Problem]
    callables: dict[str, Callable[..., Any]]
    guarded_entries: dict[str, str]
    unloadable_commands: dict[str, Problem]

    @property
    def add(self) -> Callable[..., object]:
        """``Everbell.add``, which turns a function into a job."""
        ...


class Source(NamedTuple):
    """A place in the code, and the name of the job that it declares; None = any number of jobs.

    ``declare`` adds the job. It may raise anything, because it runs code of the project.
    """

    place: str
    job: str | None
    declare: Callable[[Project], object]
    how_to_start: str = start_advice.IN_PYTHON
    """The advice for a schedule that lacks its start."""
    is_entry: bool = False
    """Whether it is an entry of ``SCHEDULED_JOBS``."""


def all_sources() -> Iterator[Source]:
    """Return the project's sources. Declare each one before taking the next.

    The decorated functions are only known once the modules and commands have been imported.
    """
    return chain(_modules(), _commands(), _functions(), _settings())


def close_to(name: str, names: Iterable[str]) -> str:
    """Return a hint with the most similar name, or an empty string."""
    near = difflib.get_close_matches(name, list(names), n=1)
    return f"did you mean {near[0]!r}?" if near else ""


def _description(text: object) -> str:
    """Return a docstring or a help text, which may be a lazy translation, as a description."""
    with translation.override(None):  # all processes must store the same text
        return str(text or "")[:MAX_TEXT]


# --- management commands -------------------------------------------------------------------------


def commands() -> Iterator[tuple[str, str]]:
    """Yield application and name of the project's management commands, without Django's own."""
    app_commands = [(app, name) for name, app in get_commands().items() if isinstance(app, str)]
    for app, name in sorted(app_commands):
        if not app.startswith(("django.", "everbell.")):
            yield app, name


def _commands() -> Iterator[Source]:
    for app, name in commands():
        add = functools.partial(_add_command, app, name)
        yield Source(f"{app}.{name}", name, add, start_advice.IN_COMMAND_CLASS)


def _mentions_scheduled_job(app: str, name: str) -> bool:
    """Return whether the source of a command contains "ScheduledJob", or can't be read."""
    directory = apps.get_containing_app_config(app).path
    try:
        source = Path(directory, "management", "commands", f"{name}.py").read_bytes()
    except OSError:
        return True
    return b"ScheduledJob" in source


def _add_command(app: str, name: str, project: Project) -> None:
    try:
        command = load_command_class(app, name)
    except (Exception, SystemExit) as error:  # the project's own code
        if _mentions_scheduled_job(app, name):
            raise
        # This is probably harmless: installed packages have commands that need an optional
        # dependency.
        message = f"{type(error).__name__}: {error}"
        project.unloadable_commands[name] = Problem(source=f"{app}.{name}", message=message)
        return
    declared = getattr(command, "ScheduledJob", None)
    if declared is None:
        return

    # The class may have attributes of its own, so only those that look like a typo are reported.
    for attribute in vars(declared):
        if attribute in ATTRIBUTES:
            continue
        if hint := close_to(attribute, ATTRIBUTES):
            message = f"ScheduledJob has an unknown attribute {attribute!r}"
            project.problems.append(Problem(source=f"{app}.{name}", message=message, hint=hint))
    for attribute, (is_valid, expected) in ATTRIBUTES.items():
        value = getattr(declared, attribute, None)
        if value is not None and not is_valid(value):
            raise ValidationError(f"ScheduledJob.{attribute} must be {expected}, not {value!r}")

    # An `internal` command runs in a thread of the runner, without a timeout.
    is_internal = getattr(declared, "internal", False)
    # A class without our `schedule` may be written for pgeu-system, and rely on its limit.
    default_minutes = None if getattr(declared, "schedule", None) else TIMEOUT_MINUTES
    minutes = getattr(declared, "timeout", default_minutes)
    followers = _job_names(declared, "trigger_next_jobs")
    project.add(
        calls.run_command,
        _schedule(declared),
        name=name,
        args=(name,),
        mode="thread" if is_internal else "subprocess",
        check=_check(declared, name),
        description=_description(command.help),
        timeout=None if is_internal or minutes is None else minutes * 60,
        then=[{"job": follower, "on": "always"} for follower in followers],
        needs=_job_names(declared, "needs"),
        expect=_expect(declared, f"{app}.{name}", project),
        tags=[OUTPUT_TAG] if getattr(declared, "default_notify_on_success", False) else [],
        **with_misfire_for(command.handle, _misfire(declared, f"{app}.{name}", project)),
    )


def _misfire(declared: Any, source: str, project: Project) -> dict[str, Any]:
    """Return the option ``misfire``; no option unless the attribute is a valid policy.

    Before 1.9, the name had no meaning, so the attribute may be the project's own. A string or a
    dict is reported, because it may be meant as a policy.
    """
    value = getattr(declared, "misfire", None)
    if not value or not isinstance(value, str | dict):
        return {}
    option = {"misfire": value}
    any_job = {"name": "job", "action": {"kind": "command", "argv": ["true"]}}
    try:
        to_draft(any_job | policies(option))
    except ValidationError:
        message = f"ScheduledJob.misfire is ignored, because {value!r:.80} is not a valid policy"
        hint = 'write "all", "latest" or "skip", or rename the attribute'
        project.problems.append(Problem(source=source, message=message, hint=hint))
        return {}
    return option


def _expect(declared: Any, source: str, project: Project) -> dict[str, Any] | None:
    """Return the rules for success; None if ``expect`` is the project's own attribute.

    Before 1.1, the name had no meaning. A string is reported, because it may be meant as a rule.
    """
    value = getattr(declared, "expect", None)
    if isinstance(value, dict):
        rules = [public_name(field) for field in Expect.__struct_fields__]
        return value if any(close_to(str(key), rules) for key in value) else None
    if value and _has_only(str, value):
        message = f"ScheduledJob.expect is ignored, because {value!r:.80} is not a dict"
        hint = 'write rules such as {"no_text": ["ERROR"]}, or rename the attribute'
        project.problems.append(Problem(source=source, message=message, hint=hint))
    return None


def _job_names(declared: Any, attribute: str) -> list[str]:
    """Return the jobs in an attribute, which names commands with or without their application."""
    names = getattr(declared, attribute, None) or ()
    if isinstance(names, str):
        names = [names]
    return [name.rpartition(".")[2] for name in names]


def _has_only(kind: type, value: Any) -> bool:
    return isinstance(value, Collection) and all(isinstance(member, kind) for member in value)


def _schedule(declared: Any) -> str | When | None:
    """Return the schedule of a ``ScheduledJob``; None = another job or a person starts it.

    Besides pgeu-system's attributes, there is ``schedule``, such as a cron expression.
    """
    schedule: str | When | None = getattr(declared, "schedule", None)
    if schedule:
        return schedule
    interval = getattr(declared, "scheduled_interval", None)
    times = getattr(declared, "scheduled_times", None)
    return pgeu.schedule(interval, times)


def _check(declared: Any, command: str, job: str = "") -> Callable[[], bool] | None:
    """Return a command's ``should_run`` as the check of its own job, or of another ``job``."""
    if getattr(declared, "should_run", None) is None:
        return None

    def should_run() -> bool:
        return calls.has_work(job or command, declared.should_run)

    # A job stores its check as `module:name`. Without this, every command's check would have the
    # name of this inner function.
    should_run.__module__ = declared.__module__
    should_run.__qualname__ = f"{command}.should_run"
    return should_run


# --- functions and settings ----------------------------------------------------------------------


def _modules() -> Iterator[Source]:
    """Yield the modules whose import declares functions."""
    for app in apps.get_app_configs():
        for name in MODULES:
            if app.module is not None and module_has_submodule(app.module, name):
                path = f"{app.name}.{name}"
                yield Source(path, None, functools.partial(_import, path))


def _import(path: str, _: Project) -> None:
    import_module(path)


def _functions() -> Iterator[Source]:
    for declared in DECLARED:
        function = calls.target(declared.function)
        job = calls.job_name(declared)
        path = f"{declared.module}{calls.DECLARED_AS}{job}"
        add = functools.partial(_add_function, function, path, declared.schedule, declared.options)
        yield Source(function_name(function).replace(":", "."), job, add)


def _add_function(
    function: Callable[..., Any],
    declared_path: str,
    schedule: Any,
    options: dict[str, Any],
    project: Project,
) -> None:
    """Add the job of a function.

    ``declared_path`` is a path for ``calls.function_at`` that finds the function through its
    declaration. It is used if importing the function by its own name would find something else.
    """
    if isinstance(function, functools.partial):
        description = first_paragraph(function)
    else:
        description = _description(inspect.getdoc(function))
    options = {"name": default_name(function), "description": description, **options}
    options = with_misfire_for(function, options)  # `project.add` may only get a wrapper
    options["check"] = _own_check(options)
    args = _arguments(options.pop("args", ()))
    kwargs = dict(options.pop("kwargs", {}))
    own_path = function_name(function)
    described = describe(own_path, function)

    if _takes_task_context(function):
        project.add(run_with_context, schedule, args=(own_path, args, kwargs), **options)
    elif described.is_async or options.get("mode") == "subprocess":
        # These go through `run_function`, which sets Django up in a new process, and runs an async
        # function to its end. It finds the function by a path, so choose one that leads to it.
        if calls.leads_to(own_path, function) and not calls.is_another_job(own_path, function):
            path = own_path
        else:
            path = declared_path
        arguments = (path, args, kwargs, described.wants_context)
        # In a thread, an async function uses database connections as in a view.
        options.setdefault("mode", "thread")
        project.add(calls.run_function, schedule, args=arguments, **options)
    else:
        # A synchronous function in the runner's own process can be called directly.
        project.add(calls.with_connections(function), schedule, args=args, kwargs=kwargs, **options)
    project.callables[options["name"]] = function


def _own_check(options: dict[str, Any]) -> Any:
    """Return the option ``check``, prepared to use the database."""
    check = options.get("check")
    if callable(check) and not inspect.iscoroutinefunction(check):
        return calls.as_check(check)
    return check


def _arguments(args: Iterable[Any]) -> tuple[Any, ...]:
    """Return the option ``args``. Raises ValidationError if a string would be split up."""
    if isinstance(args, str) and len(args) > 1:
        raise ValidationError("`args` must be a list, not a string", hint=f"write [{args!r:.80}]")
    return tuple(args)


def _takes_task_context(function: Callable[..., Any]) -> bool:
    """Return whether a function belongs to a Django task with ``takes_context``.

    ``@task`` replaces the function in its module, so the task is found under the function's name.
    """
    task = getattr(inspect.getmodule(function), default_name(function), None)
    return getattr(task, "takes_context", False) and is_inside(function, calls.target(task))


def _settings() -> Iterator[Source]:
    for name, options in conf.read_dict("SCHEDULED_JOBS").items():
        job = options.get("name", name) if isinstance(options, dict) else name
        add = functools.partial(_add_setting, name, options)
        yield Source(f"SCHEDULED_JOBS[{name!r}]", job, add, start_advice.IN_SETTINGS, is_entry=True)


def _add_setting(name: str, options: Any, project: Project) -> None:
    if not isinstance(options, dict):
        hint = 'such as {"command": "clearsessions", "schedule": "@daily"}'
        raise ValidationError(f"it must be a dict, not {options!r}", hint=hint)
    options = {"name": name, **options}
    schedule = options.pop("schedule", None)
    command = options.pop("command", None)
    function = options.pop("function", None)
    if (command is None) == (function is None):
        message = "it needs a command or a function"
        raise ValidationError(message, hint='such as "command": "clearsessions"')
    if command is None:
        path = ":".join(function.rsplit(".", 1))
        _add_function(calls.target(import_string(function)), path, schedule, options, project)
        return

    apps_by_command = get_commands()
    if command not in apps_by_command:
        hint = close_to(command, apps_by_command)
        raise ValidationError(f"there is no command {command!r}", hint=hint)
    if options.get("kwargs"):
        hint = 'give its options as on the command line: "args": ["--days", "7"]'
        raise ValidationError("a command takes no `kwargs`", hint=hint)
    command_object = load_command_class(apps_by_command[command], command)
    options = {
        "mode": "subprocess",
        "description": _description(command_object.help),
        **options,
    }

    # The entry can have a `check`, and its command a `should_run`. A run needs both to agree.
    own_check = _own_check(options)
    options["check"] = own_check
    declared = getattr(command_object, "ScheduledJob", None)
    if should_run := _check(declared, command, options["name"]):
        options["check"] = calls.both_checks(own_check, should_run) if own_check else should_run
        project.guarded_entries[name] = command
    args = (command, *_arguments(options.pop("args", ())))
    options = with_misfire_for(command_object.handle, options)
    project.add(calls.run_command, schedule, args=args, **options)
