"""The checks of ``everbell doctor`` that need only the database and the nodes."""

from everbell.usecases.health.doctor import (
    BAD,
    NAMED,
    OK,
    WARN,
    Finding,
    check_nodes,
    check_work,
    examine,
    is_alive,
)

__all__ = [
    "BAD",
    "NAMED",
    "OK",
    "WARN",
    "Finding",
    "check_nodes",
    "check_work",
    "examine",
    "is_alive",
]
