"""System checks: ``manage.py check`` explains problems of jobs and settings.

Every process of the project loads this module, so it imports little.
"""

from collections.abc import Iterator
from typing import Any

from django.core import checks
from django.core.management import get_commands

from everbell.django.under_test import RUNNER, django_command
from everbell.domain.errors import ConfigError, EverbellError
lazy from everbell.django import conf
lazy from everbell.django.registry import project_jobs
lazy from everbell.domain.jobs.action_rules import MAIL

COMMANDS = ("check", "migrate", "runserver", "test")


def check_jobs(**_: Any) -> list[checks.CheckMessage]:
    """Check the settings, the runner and every job.

    Django runs its checks before each command. This one is slow, because it imports all commands of
    the project. So ``manage.py`` only does it for ``COMMANDS``, which developers and deployments
    run anyway.
    """
    command = django_command()
    if command is not None and command not in COMMANDS:
        return []
    if settings_errors := list(_settings()):
        return settings_errors
    return [*_runner(), *_jobs()]


def _settings() -> Iterator[checks.CheckMessage]:
    try:
        conf.load(may_connect=False)
        conf.read_dict("SCHEDULED_JOBS")
    except ConfigError as error:
        for problem in error.problems or (error,):
            yield checks.Error(str(problem.message), hint=str(problem.hint), id="everbell.E001")
        return
    for address in conf.mail_to():
        if not MAIL.fullmatch(address):
            message = f"SCHEDULED_JOBS_EMAIL contains {address!r}, which is not a mail address"
            yield checks.Error(
                message, hint="write only the address; use a list for several", id="everbell.E003"
            )


def _runner() -> Iterator[checks.CheckMessage]:
    owner = get_commands().get(RUNNER)
    if owner != "everbell.django":
        message = f"`manage.py {RUNNER}` starts the command of {owner}, not Everbell's"
        hint = f'put "everbell.django" before {owner!r} in INSTALLED_APPS, or remove that command'
        yield checks.Warning(message, hint=hint, id="everbell.W001")


def _jobs() -> Iterator[checks.CheckMessage]:
    try:
        project = project_jobs()
    except EverbellError as error:
        yield checks.Error(error.message, hint=error.hint, id="everbell.E002")
        return
    # Loading Celery's schedule runs the project's code, so do it only for `check`. Celery's workers
    # run these checks too, and `migrate` runs them before the project's tables exist.
    celery_problems = project.read_celery() if django_command() == "check" else []
    for problem in (*project.problems, *celery_problems):
        message = f"{problem.source}: {problem.message}"
        yield checks.Warning(message, hint=problem.hint or None, id="everbell.W002")
    # Warn of the entries of SCHEDULED_JOBS that their command's `should_run` can skip. They are
    # valid, so only `migrate` warns: in `check`, they would fail `--fail-level WARNING`.
    if django_command() == "migrate":
        for entry, command in project.guarded_entries.items():
            yield _should_run_warning(entry, command)


def _should_run_warning(entry: str, command: str) -> checks.Warning:
    message = (
        f"SCHEDULED_JOBS[{entry!r}] is skipped whenever `should_run` of the command {command!r}"
        " finds nothing to do; before Everbell 1.5, its scheduled runs ignored `should_run`"
    )
    hint = (
        "if the entry must always run, schedule a function that uses `call_command`;"
        ' otherwise, add "everbell.W003" to SILENCED_SYSTEM_CHECKS'
    )
    return checks.Warning(message, hint=hint, id="everbell.W003")
