"""The facts that are stored as English sentences, and the only code that reads those sentences.

Never reword one: databases contain them, and nodes of the previous release compare them. Rules use
the functions here, or the properties of records that call them. Give a new fact a field instead.
"""

import re
from enum import StrEnum

# --- restoring a backup ---

RESTORE_REASON = "restored from a backup"
"""Restoring a backup holds all jobs. In every version, that hold's reason begins with this."""
FROM_BEFORE_RESTORE = "from before a restore"
"""The reason of the nodes that a restored backup lists."""


def is_restore_reason(hold_reason: str) -> bool:
    """Return whether ``restore --hold`` has written this reason of a hold."""
    return hold_reason.startswith(RESTORE_REASON)


def is_from_before_restore(node_reason: str) -> bool:
    """Return whether a node with this reason was in a backup that has been restored."""
    return node_reason == FROM_BEFORE_RESTORE


# --- machines ---

MACHINE_GONE = "its machine was removed, or no longer has the label of the job"
"""The error of a run that was still waiting for its machine."""
LOST_LABEL = "its machine no longer has the label"
"""How the error of a run begins if its machine has refused it. The label follows."""


def was_left_waiting(error: str) -> bool:
    """Return whether a run with this error was still waiting when its machine left the job."""
    return error == MACHINE_GONE


def is_machine_gone(error: str) -> bool:
    """Return whether a run with this error failed because its machine is no longer the job's."""
    return was_left_waiting(error) or error.startswith(LOST_LABEL)


# --- jobs ---

PARKED_AFTER_ONE = "1 failed runs in a row"
"""What SQL stores in ``Job.parked`` when it switches a job off after its first failure. The
statements write the plural for every number, and ``stores.rows`` corrects it when reading."""


class Retirement(StrEnum):
    """The values of ``PythonAction.retired``: a program's job was disabled as its code is gone."""

    WHILE_ENABLED = "the job is no longer in the code of its program, and was enabled before"
    WHILE_DISABLED = "the job is no longer in the code of its program, and was disabled before"
    UNKNOWN = "the job is no longer in the code of its program"
    """Releases up to 1.4 didn't record whether the job was enabled."""


def read_retirement(retired: str) -> Retirement | None:
    """Return the meaning of ``PythonAction.retired``; None = the job isn't retired."""
    if not retired:
        return None
    return next((one for one in Retirement if one == retired), Retirement.UNKNOWN)


# --- the errors of callbacks ---

CONNECTION_REFUSED = "connection refused by"
NO_ADDRESS = "no address found for host"
LOOKUP_FAILED = "the DNS lookup of"
CERTIFICATE_REFUSED = "the certificate of"
NO_TLS = "no TLS connection to"
"""How the error of an attempt begins if it got no connection. The host follows."""


def had_no_connection(error: str) -> bool:
    """Return whether a call with this error has failed before its request was sent."""
    return error.startswith(
        (CONNECTION_REFUSED, NO_ADDRESS, LOOKUP_FAILED, CERTIFICATE_REFUSED, NO_TLS)
    )


# --- the notes of runs ---

STARTED_ELSEWHERE = "started elsewhere"
"""The note of a run that a ping has added, because no slot was waiting for it."""
RETRY_OF = "retry of"
"""In the note of a manual retry, in front of the id of the run that it repeats."""
RUNS_INSTEAD = "runs instead"
"""In the note of a skipped slot, after the id of the run that replaces it."""

_RUN_ID = "([0-9]{1,18}-[0-9]{1,18}(?:-[0-9a-z-]{1,64})?)"
_RETRY_NOTE = re.compile(f"{RETRY_OF} {_RUN_ID}$")
_MOVED_NOTE = re.compile(f"{_RUN_ID} {RUNS_INSTEAD}")


def is_added_by_ping(note: str) -> bool:
    """Return whether a ping has added the run with this note."""
    return note == STARTED_ELSEWHERE


def retried_run_id(note: str) -> str | None:
    """Return the id of the run that the note of a manual retry names."""
    match = _RETRY_NOTE.match(note)
    return match[1] if match else None


def replacing_run_id(note: str) -> str | None:
    """Return the id of the run that the note of a moved slot names."""
    match = _MOVED_NOTE.match(note)
    return match[1] if match else None


def without_replacing_run(note: str) -> str:
    """Return what a person has written in the note of a moved slot."""
    match = _MOVED_NOTE.match(note)
    return note[match.end() :].removeprefix(": ") if match else note


# --- lines in the output of runs ---

RESENT_NOTE = b"everbell: the connection closed without a response; sending the request again\n"
NEW_TOKEN_NOTE = b"everbell: the response was about the login; sending the request again\n"
RESEND_NOTES = (RESENT_NOTE, NEW_TOKEN_NOTE)
"""Lines in the stream ``err`` that are only for people: followers and ``expect`` don't get them."""
OWN_LINE_PREFIX = "everbell: "
"""How a line begins that a node has added to the output of a run."""
