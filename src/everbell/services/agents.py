"""Adds, lists and removes agents, and checks their credentials."""

from everbell.usecases.agents import (
    MIN_SECRET,
    AgentState,
    AgentStatus,
    add,
    authenticate,
    join,
    list_all,
    refuse_unsupported,
    remove,
)

__all__ = [
    "MIN_SECRET",
    "AgentState",
    "AgentStatus",
    "add",
    "authenticate",
    "join",
    "list_all",
    "refuse_unsupported",
    "remove",
]
