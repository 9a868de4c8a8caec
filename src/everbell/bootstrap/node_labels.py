"""The labels that a node gives itself from its settings."""

from __future__ import annotations

from everbell.config.schema import Settings


def user_labels(settings: Settings) -> tuple[str, ...]:
    """Return the labels that say which user runs commands on a node with these settings.

    This is here for the command line, which may not import executors.
    """
    from everbell.executors.process import users

    return users.user_labels(settings.execution)
