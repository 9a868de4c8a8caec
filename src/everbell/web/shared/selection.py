"""The limit on the jobs that one form changes."""

from collections.abc import Collection

from everbell.domain.errors import LimitError

MAX_JOBS = 100


def refuse_too_many(keys: Collection[str]) -> None:
    """Raise LimitError if more jobs are selected than one form may change."""
    if len(keys) > MAX_JOBS:
        raise LimitError(f"{len(keys)} jobs are selected", hint=f"select at most {MAX_JOBS}")
