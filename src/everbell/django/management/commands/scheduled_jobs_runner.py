"""``manage.py scheduled_jobs_runner``: runs the project's jobs."""

import asyncio
import logging
import os
import sys
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.management.base import BaseCommand
from django.utils import autoreload

from everbell.bootstrap.supervised_program import supervision
from everbell.django.apps import command_error
from everbell.django.registry import project_jobs
from everbell.django.sources import MODULES
from everbell.domain.errors import EverbellError
from everbell.telemetry.logs import set_up

log = logging.getLogger(__name__)


class Command(BaseCommand):
    """Runs until SIGTERM or Ctrl-C, or until its runs have ended after SIGUSR2."""

    help = "Run the scheduled jobs. Several runners share the work."

    def handle(self, **_: Any) -> None:
        """Run a node; with DEBUG, restart it when the code changes."""
        try:
            jobs = project_jobs()
            loaded = jobs.load()
            if not logging.getLogger().handlers:  # the project's LOGGING has none
                set_up(loaded.settings.log, loaded.directory)
                logging.getLogger("django").propagate = not settings.DEBUG  # it has a handler
            # A supervisor waits for a message from this process, but the reloader starts another.
            if not settings.DEBUG or supervision() or "NOTIFY_SOCKET" in os.environ:
                _log_problems()
                jobs.read_celery()
                sys.exit(jobs.run())
            # Django's reloader runs this command again in a child process, which has this variable.
            if autoreload.DJANGO_AUTORELOAD_ENV in os.environ:
                _log_problems()
                jobs.read_celery()
                # Only to fail here if, say, the database is missing. The node starts in a
                # background thread, where an error couldn't end the command.
                asyncio.run(jobs.read_secrets(loaded))
            autoreload.autoreload_started.connect(_watch_jobs)
            autoreload.run_with_reloader(jobs.run_in_thread)
        except EverbellError as error:
            raise command_error(error) from error


def _log_problems() -> None:
    for problem in project_jobs().problems:
        log.warning("%s: %s", problem.source, problem.message)


def _watch_jobs(sender: autoreload.BaseReloader, **_: Any) -> None:
    """Also watch files that are new or can't be imported; Django only watches imported ones."""
    for app in apps.get_app_configs():
        for name in (*MODULES, "management/commands/*"):
            sender.watch_dir(app.path, f"{name}.py")
