"""Finds out whether a file exists, without taking "Permission denied" for "missing".

``Path.exists``, ``is_file`` and ``is_dir`` return False for every error. A user who forgot ``sudo``
would then be told that the database is lost. So use this module where "missing" leads to a default,
a new file, a removal or advice. Those methods remain right for a place that is only searched on the
off chance. All functions follow links.
"""

import os
import stat
from pathlib import Path


def _status(path: str | Path) -> os.stat_result | None:
    """Return the status of a path; None = it is missing. Raises OSError if that is unknown."""
    try:
        return Path(path).stat()
    except FileNotFoundError, NotADirectoryError:
        return None


def exists(path: str | Path) -> bool:
    """Return whether a path exists. Raises OSError if that is unknown."""
    return _status(path) is not None


def is_file(path: str | Path) -> bool:
    """Return whether a path is a regular file. Raises OSError if that is unknown."""
    status = _status(path)
    return status is not None and stat.S_ISREG(status.st_mode)


def is_dir(path: str | Path) -> bool:
    """Return whether a path is a directory. Raises OSError if that is unknown."""
    status = _status(path)
    return status is not None and stat.S_ISDIR(status.st_mode)


def is_unknown(path: str | Path) -> bool:
    """Return whether an error, such as a lack of permission, hides whether a path exists."""
    try:
        _status(path)
    except OSError:
        return True
    return False


def has_file(directory: Path, name: str) -> bool:
    """Return whether a search of a directory finds a file, such as the configuration.

    A link that the user can't follow counts, so reading it reports the error. A directory that the
    user can't enter has no files: after ``sudo -u``, the working directory is often such a one.
    """
    path = directory / name
    return path.is_file() or (path.is_symlink() and is_unknown(path))
