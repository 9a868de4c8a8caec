"""Words the commands in Everbell's messages as they are typed in a Django project."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from everbell.cli.advice import advising_for, as_typed, explanation_as_typed


@dataclass
class _Project:
    config: str | None = None
    server: str | None = None
    server_url: str | None = None
    manage_command: str = "manage.py"


def advised(text: str) -> str:
    """Return an error, a hint or a warning with ``manage.py`` in front of its commands."""
    return _reworded(text, as_typed)


def explained(text: str) -> str:
    """Like ``advised``, for why a run waits or has failed. That may quote a job's own words."""
    return _reworded(text, explanation_as_typed)


def _reworded(text: str, reword: Callable[[str], str]) -> str:
    if "everbell " not in text:
        return text
    from everbell.cli.main import COMMANDS  # every process of the project imports this module

    with advising_for(_Project(), COMMANDS):
        return reword(text)
