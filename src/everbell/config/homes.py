"""Decides whether a job may start in its user's home."""

import os
from pathlib import Path

from everbell.config.agent_file import FILE_NAME as AGENT_FILE
from everbell.config.service import SECRETS

_OWN_FILES = (SECRETS, AGENT_FILE, "everbell.db")


def usable_home(home: str, uid: int) -> str | None:
    """Return a user's home; None = it isn't that user's own, or holds a node's or agent's files.

    The service's home is such a one. A job that cleans up its directory would delete the database.
    """
    if not home.startswith(os.sep) or home == os.sep:
        return None
    try:
        is_own = Path(home).stat().st_uid == uid
    except OSError:
        return None
    return home if is_own and not has_own_files(Path(home)) else None


def has_own_files(directory: Path) -> bool:
    """Return whether a directory is that of a node or an agent."""
    return any(os.path.lexists(directory / name) for name in _OWN_FILES)
