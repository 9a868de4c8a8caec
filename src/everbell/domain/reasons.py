"""Reads and writes the ``reason`` of a run, which holds a code, a person's note, or both.

The forms are ``CODE``, ``CODE: NOTE`` and ``NOTE``. A note that would be read as a code is stored
after ``note: ``, so that no reader mistakes it: neither SQL nor a node of an earlier release.

This module also has the sentences that are stored and later compared.
"""

from __future__ import annotations

from typing import NamedTuple

SEPARATOR = ": "
START_URL = "start URL"
"""A request to the job's start URL added the run."""
BY_HAND = "by_hand"
"""A user skipped the slot, possibly in advance."""
NEEDS = "needs"
"""The run waits for others, gave up, or was skipped with them."""
NEEDS_MET = "needs_met"
"""The run ran after it had waited."""
NO_CONTACT = "no_contact"
"""The run is repeated because its agent was out of contact; the first command may be running."""
EXPECT = "expect"
"""The attempt broke a rule in its job's ``expect``."""
_OTHERS = """backlog cancelled crash_limit disabled fenced held job_deleted job_unreadable limit
    no_ping node_died node_stopped nothing_else nothing_to_do overlap project_limit quarantined
    queue queue_full refused replaced rescheduled superseded worker"""
CODES = frozenset({START_URL, BY_HAND, NEEDS, NEEDS_MET, NO_CONTACT, EXPECT, *_OTHERS.split()})
_ESCAPE = f"note{SEPARATOR}"

# Never reword these sentences: databases contain them, and nodes of other releases compare them.
RESTORE_REASON = "restored from a backup"
"""How the reason of the hold of ``restore`` begins, in every version."""
MACHINE_GONE = "its machine was removed, or no longer has the label of the job"
"""The error of a run that was still waiting for its machine."""
RETIRED = "the job is no longer in the code of its program"
RETIRED_WHILE_DISABLED = f"{RETIRED}, and was disabled before"
RETIRED_WHILE_ENABLED = f"{RETIRED}, and was enabled before"
"""The values of an action's ``retired``. Only releases up to 1.4 store the first. It doesn't say
whether the job was enabled, because those before 1.4 store it for disabled jobs too."""
RESENT_NOTE = b"everbell: the connection closed without a response; sending the request again\n"
"""A line in the stream ``err`` that is only for people: followers and ``expect`` don't get it."""
OWN_LINE_PREFIX = "everbell: "
"""How a line begins that a node has added to the output of a run."""
RETRY_OF = "retry of"
"""In the note of a manual retry, in front of the id of the run that it repeats."""
RUNS_INSTEAD = "runs instead"
"""In the note of a skipped slot, after the id of the run that replaces it."""
PARKED_AFTER_ONE = "1 failed runs in a row"
"""The ``parked`` of a job that an SQL statement has parked after its first failure."""


class Reason(NamedTuple):
    """A reason in its parts; each may be empty."""

    code: str = ""
    note: str = ""

    @property
    def text(self) -> str:
        """The reason as people and the API see it."""
        return SEPARATOR.join(filter(None, self))

    @property
    def stored(self) -> str:
        """The reason as a run stores it."""
        if not self.code and _is_like_code(self.note):
            return _ESCAPE + self.note
        return self.text


_NONE = Reason()
"""That of nearly every run, and read for each."""


def read_reason(stored: str) -> Reason:
    """Return the parts of a stored reason."""
    if not stored:
        return _NONE
    code, _, note = stored.partition(SEPARATOR)
    if code in CODES:
        return Reason(code, note)
    if _is_like_code(stored):  # an escaped note, whose first part is the escape
        return Reason(note=note)
    return Reason(note=stored)


def of_function(text: str) -> str:
    """Return the reason to store for a function that has skipped its run with this text."""
    return text if text == "nothing_to_do" else Reason(note=text[:200]).stored


def _is_like_code(note: str) -> bool:
    while note.startswith(_ESCAPE):
        note = note.removeprefix(_ESCAPE)
    return note.partition(SEPARATOR)[0] in CODES
