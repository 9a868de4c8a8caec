"""Adapts Everbell's command line to a Django project, for ``manage.py everbell``.

The ordinary commands call hooks on their ``State`` (``cli.base``). ``ProjectState`` overrides
those, so that the commands take their settings and keys from Django, and so that the Django
project's tests can't reach the real jobs.

An Everbell project is a namespace of jobs. A Django project has its jobs in the one that
``EVERBELL["project"]`` names, or else in `default`.
"""

import asyncio
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from django.apps import apps

from everbell.bootstrap.assembly import Program
from everbell.cli.messages import note, say
from everbell.cli.runs.outbox import OutboxState
from everbell.config.passwords import without_password
from everbell.django import conf, under_test
from everbell.django.cli_outbox import ProjectOutbox
from everbell.domain.errors import ConflictError, UsageError
from everbell.domain.messages import Do
lazy from everbell.bootstrap.known_databases import database_exists
lazy from everbell.cli.server.init import set_up_admin
lazy from everbell.django.mail import MAIL

_NOT_IN_TESTS = frozenset({"ping", "service", "stop"})
"""Commands that reach a server or a process without the API, whichever database is in use."""
_PROJECT_IN_QUERY = frozenset(
    {"limits_set", "limits_delete", "secrets_set", "secrets_rotate", "secrets_delete"}
)
"""Operations that write to the project `default`, unless their query names another."""


class ProjectState(OutboxState):
    """The state of a command of ``manage.py everbell``. Raises as ``conf.load``."""

    def __init__(self) -> None:
        # The outbox has the runs that Django code has requested, and that no runner has queued yet.
        super().__init__(conf.load(), ProjectOutbox())
        self._is_under_test = under_test.is_under_test()
        self._has_noted_project = False

    @property
    def server_url(self) -> str | None:
        """The server to use. Tests ignore EVERBELL_SERVER, as they ignore ``database.url``."""
        return self.server if self._is_under_test else super().server_url

    def program(self) -> Program:
        """Return a ``Program`` that only sends mail through Django. It imports no jobs."""

        async def prepare(_: object) -> None:
            """Do nothing, because a command starts no node."""

        return Program(None, prepare, mail=MAIL)

    def encryption_keys(self) -> tuple[str, ...]:
        """Return the keys that are derived from ``SECRET_KEY`` and its fallbacks."""
        return conf.encryption_keys()

    def check_server(self, url: str) -> None:
        """Raise UsageError in a test, because any server may have the real jobs."""
        self._refuse_in_test(f"connect to the server {url}")

    def on_command(self, name: str) -> None:
        """Read the database's secrets before a command starts.

        Raises UsageError, ConfigError, StoreError.
        """
        if name in _NOT_IN_TESTS:
            self._refuse_in_test(f"use `{name}`")

        # Reading the secrets fails without a database, so skip it for the commands that may create
        # one: `init`, `migrate` and `restore`. In a test, the last two still read them, because
        # that creates the test's temporary database, which `migrate` may need for its move.
        fills_database = name in {"migrate", "restore"}
        may_lack_database = name == "init" or (fills_database and not self._is_under_test)
        if not may_lack_database:
            self.secrets = asyncio.run(conf.read_secrets(self.load()))

    def on_call(self, operation: str, body: Any, query: Mapping[str, Any]) -> None:
        """Warn once if the command has written to `default`, but the Django jobs are elsewhere.

        The command can't default to the Django jobs' project instead, because scripts that were
        written for earlier versions have their data in `default`.
        """
        project = self.outbox.project
        if project == "default" or self._has_noted_project:
            return
        if _writes_to_default(operation, body, query):
            self._has_noted_project = True
            note(
                f"this command wrote to the project `default`, but the jobs of this Django project "
                f"are in `{project}`; to write there, add --project {project}"
            )

    def set_up_program(self, home: Path, *, new: bool) -> bool:
        """For `init`, create the jobs' database as `manage.py migrate` does, and a credential.

        False = ``home`` is neither the working directory nor the Django project's, so the ordinary
        `init` sets it up.

        It writes no files: a new key in `.everbell` would lock the project out of its database.
        Raises ConflictError (``new``, but there is a database), ConfigError, StoreError.
        """
        loaded = self.load()
        if home.resolve() not in {Path.cwd(), Path(loaded.directory).resolve()}:
            self._refuse_in_test("set up another directory")
            return False

        url = without_password(loaded.settings.database.url)
        has_existed = database_exists(loaded)
        if new and has_existed:
            hint = (
                "leave out --new to keep it; to start without its jobs, stop the runners and"
                " name an empty database in the setting EVERBELL"
            )
            raise ConflictError(f"there is a database at {url}", hint=hint)

        asyncio.run(apps.get_app_config("everbell").store_jobs())
        say(f"{'kept' if has_existed else 'created'} the database {url}")
        if url != "memory:":
            self.secrets = asyncio.run(conf.read_secrets(loaded))
            # `create` is about the database, which exists by now.
            set_up_admin(loaded, self.secrets, create=False)
        say(t"next: {Do('scheduled_jobs_runner', 'manage.py')}")
        return True

    def _refuse_in_test(self, action: str) -> None:
        if self._is_under_test:
            hint = "in tests, `manage.py everbell` works only on the database of the tests"
            raise UsageError(f"a test can't {action}", hint=hint)


def _writes_to_default(operation: str, body: Any, query: Mapping[str, Any]) -> bool:
    """Return whether an operation writes to the project `default` because it names none."""
    if operation in _PROJECT_IN_QUERY:
        return not query.get("project")
    if operation == "jobs_create":
        jobs = body if isinstance(body, list) else [body]
    elif operation == "jobs_apply" and not body.get("plan") and not body.get("project"):
        jobs = body["jobs"]
    else:
        return False
    return not all(job.get("project") or job.get("project_id") for job in jobs)
