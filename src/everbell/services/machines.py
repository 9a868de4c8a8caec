"""Keeps a copy per machine of each job with ``run_on: each``."""

from everbell.usecases.machines.machines import (
    PERIOD_S,
    keep_copies,
    other_user,
    update_copies,
    wanted_copies,
    without_machine,
)

__all__ = [
    "PERIOD_S",
    "keep_copies",
    "other_user",
    "update_copies",
    "wanted_copies",
    "without_machine",
]
