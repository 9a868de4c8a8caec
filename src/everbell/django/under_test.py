"""Keeps the tests of a Django project away from its real jobs.

Django gives tests their own database, but it doesn't know Everbell's. So each process that runs
tests gets a temporary SQLite file, which has the jobs of the code and nothing else.
"""

from __future__ import annotations

import functools
import os
import shutil
import sys
import tempfile
from dataclasses import dataclass
from multiprocessing.util import Finalize
from pathlib import Path

from django.conf import settings

from everbell.domain.errors import ConfigError, ConflictError

SETTING = "EVERBELL_TEST_DATABASE_URL"
"""The Django setting that names a database for tests, instead of the temporary one."""
_INHERITED = "_EVERBELL_TEST_DATABASE_URL"
"""The environment variable that gives the database of a test to the child process of a run."""
_PROGRAMS = ("manage.py", "django-admin", "django/__main__.py")


@dataclass
class TemporaryDatabase:
    """The place of one process's database. The file is created when a test first needs it."""

    directory: Path
    has_jobs: bool = False

    @property
    def url(self) -> str:
        """The value of ``database.url``."""
        return f"sqlite:///{self.directory / 'everbell.sqlite3'}"


def django_command() -> str | None:
    """Return the command of ``manage.py`` that this process runs; None = it is another program."""
    program, *words = sys.argv or [""]
    is_django = any(Path(program).match(name) for name in _PROGRAMS)
    return words[0] if is_django and words else None


def is_under_test() -> bool:
    """Return whether this process runs the project's tests."""
    # These two are known from the start, so they also cover code that runs during an import.
    if django_command() == "test" or "pytest_django.plugin" in sys.modules:
        return True
    # Any other runner calls `setup_test_environment`. Its public trace, `mail.outbox`, proves
    # nothing: the mail backend `locmem` creates that too, such as on a staging server.
    state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    return hasattr(state, "saved_data")


def temporary_database() -> TemporaryDatabase | None:
    """Return the database of this process; None = it runs no tests, or they name a database."""
    if not is_under_test() or _named_url():
        return None
    return _database_of(os.getpid())


def database_url() -> str:
    """Return the database that replaces the real one; empty = this process runs no tests.

    Raises ConfigError.
    """
    from everbell.core.attempts.functions import is_child_of_run

    if is_child_of_run():
        return os.environ.get(_INHERITED, "")
    if not is_under_test():
        return ""
    url = _named_url() or _database_of(os.getpid()).url
    os.environ[_INHERITED] = url
    return url


def clear_test_database() -> None:
    """Drop all that tests have stored in Everbell, such as schedules, holds and runs.

    Afterwards, the database has the jobs of the code, as after ``migrate``. Raises ConflictError
    if this process doesn't use a temporary database.
    """
    if not is_under_test():
        hint = "call it in a test, under `manage.py test` or pytest-django"
        raise ConflictError("this process runs no tests, so nothing was cleared", hint=hint)
    database = temporary_database()
    if database is None:
        message = f"{SETTING} names a database, and only a temporary one can be cleared"
        raise ConflictError(message, hint="remove that setting, or remove what each test adds")
    # The next call gets a new directory, so an open connection can't write to the new database.
    _database_of.cache_clear()
    shutil.rmtree(database.directory, ignore_errors=True)


def _named_url() -> str:
    url = getattr(settings, SETTING, None) or ""
    if not isinstance(url, str):
        raise ConfigError(f"the setting {SETTING} must be a string, not {type(url).__name__}")
    return url


@functools.cache
def _database_of(pid: int) -> TemporaryDatabase:
    """Return the database of a process. With ``--parallel``, workers inherit this cache."""
    directory = tempfile.mkdtemp(prefix=f"everbell-test-{pid}-")
    # Not `atexit`: Django's workers are processes of `multiprocessing`, which end without it.
    Finalize(None, shutil.rmtree, (directory,), {"ignore_errors": True}, exitpriority=0)
    return TemporaryDatabase(Path(directory))
