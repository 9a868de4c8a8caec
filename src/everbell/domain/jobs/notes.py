"""Prepares notes for people: joins those that say the same, and picks out the warnings."""

from __future__ import annotations

import re
from collections.abc import Iterable

_SEVERAL = "each of the jobs "
# The second form is that of a joined note, so the notes of several requests can be joined again.
_ABOUT_JOBS = re.compile(rf"(?:job |{_SEVERAL})?(`[^`]+`(?:, `[^`]+`)*)( .*)", re.DOTALL)
_ABOUT_GAP = re.compile(r"` (?:has run for|loses (?:a run|[0-9]{1,2} runs),) |^the hold will skip ")


def is_warning(note: str) -> bool:
    """Return whether a note says that a change or a hold doubles or drops a run.

    The API's notes are plain strings without a code, so use this only to choose a label.
    """
    return _ABOUT_GAP.search(note) is not None


def joined_notes(notes: Iterable[str]) -> list[str]:
    """Return the notes in their order, with one for all that differ only in the job at their start.

    "Each of the jobs" takes a singular verb, so the rest of the sentence stays as it is.
    """
    first_notes: dict[str, str] = {}
    subjects: dict[str, list[str]] = {}
    for note in dict.fromkeys(notes):
        about = _ABOUT_JOBS.fullmatch(note)
        statement = about[2] if about else note
        first_notes.setdefault(statement, note)
        if about:
            subjects.setdefault(statement, []).append(about[1])
    joined = []
    for statement, note in first_notes.items():
        names = subjects.get(statement, [])
        joined.append(f"{_SEVERAL}{', '.join(names)}{statement}" if len(names) > 1 else note)
    return joined
