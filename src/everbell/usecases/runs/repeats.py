"""Keeps clients from repeating a request that has already queued or skipped a run."""

from collections.abc import Iterator
from contextlib import contextmanager

from everbell.domain.errors import StoreError, StoreUnknownOutcome


@contextmanager
def after_storing() -> Iterator[None]:
    """Raise StoreUnknownOutcome if the store fails, because clients retry after other errors."""
    try:
        yield
    except StoreError as error:
        hint = "check the runs before you repeat the request"
        raise StoreUnknownOutcome(error.statement, hint=hint) from error
