"""Lets the workers of a job's process pool import the project's models.

``multiprocessing`` forks its workers from a *fork server*, which is a new Python process. Unless
Django is set up in them, each worker dies when it imports a model, and a ``Pool`` replaces its dead
workers forever. So we make that server load ``fork_server`` first.
"""

from multiprocessing import forkserver
from typing import Any

import django

from everbell.django.under_test import is_under_test

_SETUP_MODULE = "everbell.django.fork_server"


def prepare_pools() -> None:
    """Have Django set up in the workers of this process's fork server, unless that has started."""
    if is_under_test():
        return  # the workers would use the real database of the settings, not that of the tests
    # The project may preload its own modules, and there is no public way to read that list.
    server: Any = forkserver._forkserver  # noqa: SLF001
    preloaded = server._preload_modules  # noqa: SLF001
    if _SETUP_MODULE not in preloaded:
        forkserver.set_forkserver_preload([_SETUP_MODULE, *preloaded])


def set_up_child() -> None:
    """Prepare the process of a run with ``mode="subprocess"``."""
    django.setup()
    prepare_pools()
