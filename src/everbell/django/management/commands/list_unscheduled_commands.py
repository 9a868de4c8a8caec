"""``manage.py list_unscheduled_commands``: the commands that people start."""

from typing import Any

from django.core.management import load_command_class
from django.core.management.base import BaseCommand

from everbell.django.registry import project_jobs
from everbell.django.sources import commands


class Command(BaseCommand):
    """Lists commands by application."""

    help = "List the project's commands that are not scheduled jobs"

    def handle(self, **_: Any) -> None:
        """Print each command with its help text."""
        scheduled = project_jobs().commands
        names_by_app: dict[str, list[str]] = {}
        for app, name in commands():
            if name not in scheduled:
                names_by_app.setdefault(app, []).append(name)
        for app, names in names_by_app.items():
            self.stdout.write(f"* {app}")
            for name in names:
                self.stdout.write(f"   {name} -- {_describe(app, name)}")
            self.stdout.write("")


def _describe(app: str, name: str) -> str:
    try:
        return str(load_command_class(app, name).help)
    except Exception as error:  # noqa: BLE001  (the project's own code may raise anything)
        return f"can't be imported: {error}"
