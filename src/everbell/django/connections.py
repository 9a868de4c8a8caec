"""Treats the database connections of a job as Django treats those of a request."""

from collections.abc import Iterator
from contextlib import contextmanager

from django.db import close_old_connections, connections

from everbell.django.under_test import note_run_of_thread


@contextmanager
def fresh_connections() -> Iterator[None]:
    """Drop connections of this thread that are broken or too old, before and after the block."""
    note_run_of_thread()  # each call of a job's code comes through here
    if any(connection.in_atomic_block for connection in connections.all(initialized_only=True)):
        yield  # a hook or a test has opened a transaction, which closing would end
        return
    close_old_connections()
    try:
        yield
    finally:
        close_old_connections()
