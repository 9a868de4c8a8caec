"""The Django application: registers the jobs after ``migrate``."""

import asyncio
import sys
from typing import Any

from django.apps import AppConfig
from django.core import checks
from django.core.management.base import CommandError
from django.db.models.signals import post_migrate

from everbell.django.checks import check_jobs
from everbell.django.under_test import temporary_database
from everbell.domain.errors import EverbellError
from everbell.domain.messages import Text
lazy from everbell.cli.advice import as_typed
lazy from everbell.django.registry import project_jobs
lazy from everbell.integrations.host import Report


class EverbellConfig(AppConfig):
    """``INSTALLED_APPS = [..., "everbell.django"]``."""

    name = "everbell.django"
    label = "everbell"
    verbose_name = "Scheduled jobs"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        """Connect the signal, and register the system checks."""
        checks.register(check_jobs, "everbell")
        post_migrate.connect(register_jobs, sender=self)

    async def store_jobs(self) -> Report:
        """Store the jobs of the code; the database is created if needed."""
        return await project_jobs().register()


def register_jobs(using: str, verbosity: int, stdout: Any = sys.stdout, **_: Any) -> None:
    """Store the jobs after ``manage.py migrate``, and print what has changed."""
    if using != "default":
        return
    if temporary_database() is not None:
        return  # most tests never need the jobs' database, so it is created on first use

    try:
        # Before the event loop starts, so that Celery's imports run in the main thread.
        project_jobs().read_celery()
        report = asyncio.run(project_jobs().register(_print_warning))
    except EverbellError as error:
        raise command_error(error, "the scheduled jobs can't be stored: ") from error
    if verbosity:
        for change in ("created", "changed", "retired"):
            if names := getattr(report, change):
                stdout.write(f"  Scheduled jobs {change}: {', '.join(names)}\n")
        # While a runner sends Celery's periodic tasks, its own settings decide their schedule. So
        # `migrate` has left those jobs as they are.
        if pending := ", ".join(project_jobs().pending):
            stdout.write(f"  Celery's jobs that follow at the runner's restart: {pending}\n")


def _print_warning(text: Text) -> None:
    """Print a warning: the project's ``LOGGING`` may send the log to a file."""
    sys.stderr.write(f"  Warning: {text}\n")


def command_error(error: EverbellError, prefix: str = "") -> CommandError:
    """Return an error that ``manage.py`` prints without a traceback."""
    message = prefix + as_typed(error.statement)
    if error.hint:
        message += f"\nhint: {as_typed(error.advice)}"
    return CommandError(message)
