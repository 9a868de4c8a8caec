"""The jobs of the Celery application that ``SCHEDULED_JOBS_CELERY`` names."""

import asyncio
from collections.abc import Callable
from typing import Any

from django.db import DatabaseError, connection, connections
from django.utils.module_loading import import_string

from everbell.compat import celery_beat
from everbell.core.attempts.functions import Functions
from everbell.django import calls, celery_rows, conf
from everbell.domain.amounts import count
from everbell.domain.messages import Do, Message, Text
from everbell.integrations.celery.jobs import CeleryJobs
from everbell.integrations.sync import StoredJobs
from everbell.usecases.context import Services

_NAMED_ROWS = 5


class ProjectCelery(CeleryJobs):
    """Adds to ``CeleryJobs`` the use of Django's database, and a warning about django-celery-beat.

    Each *entry* of the schedule in Celery's code becomes a job. A *row* in django-celery-beat's
    table doesn't, unless it is imported. ``path`` is the value of the setting, and ``add`` declares
    a job, as ``Everbell.add`` does.
    """

    command_line = "python manage.py everbell"

    def __init__(self, path: object, add: Callable[..., Any], functions: Functions) -> None:
        def load() -> Any:
            if not isinstance(path, str):
                raise TypeError('it must be a string such as "shop.celery.app"')
            return import_string(path.replace(":", "."))  # `celery -A` takes both forms

        def add_with_connections(send: Callable[[], object], **options: Any) -> Any:
            # A task's class, a router or a signal's handler may use the project's database.
            return add(calls.with_connections(send), **options)

        super().__init__(load, celery_rows.SETTING, add_with_connections, functions)

    async def warnings(self, services: Services) -> list[Text]:
        """Also name the enabled rows of django-celery-beat that no job covers."""
        warnings: list[Text] = await super().warnings(services)
        schedule = self.read()
        if schedule.problems:  # the rows may be those of the missing entries
            return warnings
        rows = await asyncio.to_thread(_enabled_rows)
        names = conf.named()
        jobs = await StoredJobs(services, names.app, names.project).named(rows)
        if missing := sorted(rows - {*schedule.entries, *jobs, celery_beat.CLEANUP}):
            examples = ", ".join(map(repr, missing[:_NAMED_ROWS]))
            warnings.append(
                Message(
                    t"no job sends {count(len(missing), 'enabled row')} of django-celery-beat, such"
                    t" as {examples}; disable obsolete rows, and import the others with"
                    t" `{Do('scheduled_jobs import celery-beat', 'python manage.py')}`"
                )
            )
        return warnings


def _enabled_rows() -> set[str]:
    """Return the names of the enabled periodic tasks. Call it in a thread of its own."""
    try:
        if celery_beat.TABLE not in connection.introspection.table_names():
            return set()
        with connection.cursor() as cursor:
            cursor.execute(f"SELECT name FROM {celery_beat.TABLE} WHERE enabled")  # noqa: S608
            return {name.strip() for (name,) in cursor.fetchall()}
    except DatabaseError:  # a mere warning must not keep the node from starting
        return set()
    finally:
        connections.close_all()
