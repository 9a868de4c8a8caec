"""Starts, retries, cancels and lists runs."""

from everbell.usecases.runs.runs import (
    TRIES_READ,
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
