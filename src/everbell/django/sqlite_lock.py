"""A lock among the processes of a project on SQLite, which leaves the database writable.

SQLite's own lock stops all writers, and fails each transaction that has read and now wants to
write. So it must not be held during a call to Everbell's database.
"""

import fcntl
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from django.db import OperationalError

POLL_S = 0.005
TRIES = 1_000
"""Together about as long as Django waits for SQLite's own lock."""


@contextmanager
def directory_lock(connection: Any) -> Iterator[None]:
    """Lock the directory of a database. Raises OperationalError if that fails or takes too long.

    The file itself won't do: closing it would release SQLite's locks in this process.
    """
    with connection.cursor() as cursor:
        cursor.execute("SELECT file FROM pragma_database_list WHERE name = 'main'")
        (file,) = cursor.fetchone()
    directory = Path(file).parent  # for a database in memory, the current one

    with ExitStack() as stack:
        try:
            descriptor = os.open(directory, os.O_RDONLY)
            stack.callback(os.close, descriptor)
            _acquire(descriptor)
        except OSError as error:
            raise OperationalError(f"can't lock {directory}: {error.strerror}") from error
        # Closing isn't enough, because a forked child may have a copy of the descriptor.
        stack.callback(fcntl.flock, descriptor, fcntl.LOCK_UN)
        yield


def _acquire(descriptor: int) -> None:
    # Under gevent, a blocking call would also stop the greenlet that holds the lock.
    for tries_left in reversed(range(TRIES)):
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if not tries_left:
                raise
            time.sleep(POLL_S)  # noqa: TID251  (Django's code is synchronous)
        else:
            return
