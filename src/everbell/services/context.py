"""What every use case needs, and the actor that it works for."""

from everbell.usecases.context import (
    LOCAL,
    MACHINES,
    Actor,
    AgentDesk,
    NoHints,
    Services,
    VersionMismatch,
    as_key,
    missing,
)

__all__ = [
    "LOCAL",
    "MACHINES",
    "Actor",
    "AgentDesk",
    "NoHints",
    "Services",
    "VersionMismatch",
    "as_key",
    "missing",
]
