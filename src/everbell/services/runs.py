"""Starts, retries, cancels and lists runs."""

from everbell.usecases.runs.runs import (
    attempts,
    cancel,
    get,
    list_all,
    output,
    retry,
    retry_downstream,
    trigger,
)

__all__ = [
    "attempts",
    "cancel",
    "get",
    "list_all",
    "output",
    "retry",
    "retry_downstream",
    "trigger",
]
