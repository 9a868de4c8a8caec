"""``manage.py everbell``: Everbell's own command line, for the database of this project."""

from __future__ import annotations

import asyncio
import sys
from argparse import REMAINDER, ArgumentParser
from typing import Any

from django.core.management.base import BaseCommand

from everbell.cli.main import run
from everbell.cli.messages import show_error
from everbell.cli.runs.outbox import OutboxState
from everbell.django import conf
from everbell.django.cli_outbox import ProjectOutbox
from everbell.domain.errors import EverbellError


class Command(BaseCommand):
    """Passes all arguments on."""

    help = "Use the everbell command line, such as `manage.py everbell why JOB`"

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Accept everything from ``call_command``."""
        parser.add_argument("args", nargs=REMAINDER)

    def run_from_argv(self, argv: list[str]) -> None:
        """Run an `everbell` command and exit with its code."""
        try:
            loaded = conf.load()
            secrets = asyncio.run(conf.read_secrets(loaded))
        except EverbellError as error:
            sys.exit(show_error(error))
        sys.exit(run(argv[2:], OutboxState(loaded, secrets, ProjectOutbox())))

    def handle(self, *args: str, **_: Any) -> None:
        """Do the same for ``call_command``."""
        self.run_from_argv(["manage.py", "everbell", *args])
