"""Asks Git whether a file with secrets is in a repository, or could be committed by mistake."""

from __future__ import annotations

import logging
from pathlib import Path
from typing import TYPE_CHECKING

from everbell.config.service import SECRETS

if TYPE_CHECKING:
    from subprocess import CompletedProcess

log = logging.getLogger(__name__)

IGNORE_PATTERN = f"*{SECRETS}*"
"""Also matches the old secrets, the copy beside a backup, and the credential of an agent."""
_NOT_IGNORED = 1
"""The exit code of `git check-ignore`; errors have 128."""
_TIMEOUT_S = 10
"""Git needs milliseconds. If it hangs, a node must still start."""


def warn_unless_ignored(path: Path) -> None:
    """Log what to put into `.gitignore`, if `git add` would take this file.

    In a command or a program that hasn't set up logging, Python prints the warning to stderr.
    """
    result = _run_git("check-ignore", path)
    if result is not None and result.returncode == _NOT_IGNORED:
        text = "%s contains secrets, and Git doesn't ignore it; add the line `%s` to .gitignore"
        log.warning(text, path, IGNORE_PATTERN)


def is_tracked(path: Path) -> bool:
    """Return whether a file is committed or staged; False if Git can't say."""
    result = _run_git("ls-files", path)
    return result is not None and bool(result.stdout)


def _run_git(command: str, path: Path) -> CompletedProcess[bytes] | None:
    """Run a Git command on a file. None = it is outside a work tree, or Git can't be run."""
    import subprocess  # most commands never call Git, and start faster without it

    try:
        file = path.resolve()
        if not any((directory / ".git").exists() for directory in file.parents):
            return None
        # With fsmonitor, Git would start a daemon, or a program that the repository names.
        words = ["git", "-c", "core.fsmonitor=", command, "--", file.name]
        return subprocess.run(
            words,
            cwd=file.parent,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired):
        return None
