"""The labels that a node gives itself from its settings."""

from everbell.config.schema import Settings
lazy from everbell.executors.process import users


def user_labels(settings: Settings) -> tuple[str, ...]:
    """Return the labels that say which user runs commands on a node with these settings.

    This is here for the command line, which may not import executors.
    """
    return users.user_labels(settings.execution)
