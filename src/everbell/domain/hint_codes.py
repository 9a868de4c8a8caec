"""Hints with a code, so that each interface can word them for its own controls.

A hint's own text is for the command line and the API, such as "cancel it with `everbell run cancel
7-1`". The dashboard has a button for that, and finds its wording by the code.
"""

from __future__ import annotations

from enum import Enum, auto


class HintCode(Enum):
    """What a hint advises. The comments name the subjects that each code takes."""

    NONE_ON_PAGES = auto()  # a page already shows what the hint leads to
    CANCEL_RUN = auto()  # run
    CANCEL_FUTURE_RUNS = auto()
    DISMISS_RUN = auto()  # run
    OPEN_RUN = auto()  # run
    RETRY_SCHEDULED_RUN = auto()  # run
    RUN_LATER = auto()  # job
    UNDO_SKIP = auto()  # job, slot (us)
    BACKFILL = auto()  # job
    CHOOSE_MACHINE = auto()  # job
    RUN_HELD_SLOTS = auto()
    PAUSE_RETRIES = auto()
    CHOOSE_FOR_OLDER_NODE = auto()
    CHOOSE_AT_RELEASE = auto()  # cause
    LIST_MISSED_RUNS = auto()
    LIST_NEXT_RUNS = auto()


class Hinted(str):
    """A hint, or a statement followed by one. A string that is built from it has no code.

    msgspec and YAML refuse a subclass of ``str``, so convert it with ``str()`` for a response.
    """

    __slots__ = ("code", "statement", "subjects")
    code: HintCode
    statement: str
    """What comes before the hint, and is the same in every interface; "" = nothing."""
    subjects: tuple[int | str, ...]
    """The ids of what the hint is about."""


def coded_hint(code: HintCode, text: str, *subjects: int | str) -> Hinted:
    """Return a hint for an error, or for ``with_hint``."""
    return _hinted(text, code, "", subjects)


def with_hint(statement: str, hint: Hinted) -> Hinted:
    """Return a statement and its hint as one text, for a warning or an explanation."""
    return _hinted(f"{statement}; {hint}", hint.code, statement, hint.subjects)


def see_run(run_id: str) -> Hinted:
    """Return the hint to look at a run."""
    return coded_hint(HintCode.OPEN_RUN, f"see `everbell run get {run_id}`", run_id)


def _hinted(text: str, code: HintCode, statement: str, subjects: tuple[int | str, ...]) -> Hinted:
    hinted = Hinted(text)
    hinted.code = code
    hinted.statement = statement
    hinted.subjects = subjects
    return hinted
