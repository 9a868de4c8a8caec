"""Starts, retries, cancels and lists runs."""

from everbell.core.runs import UNLINKED_MAX as TRIES_READ
from everbell.usecases.runs.runs import (
    Repaired,
    attempts,
    cancel,
    find,
    get,
    list_all,
    output,
    retry,
    retry_downstream,
    trigger,
    with_wait,
)

__all__ = [
    "TRIES_READ",
    "Repaired",
    "attempts",
    "cancel",
    "find",
    "get",
    "list_all",
    "output",
    "retry",
    "retry_downstream",
    "trigger",
    "with_wait",
]
