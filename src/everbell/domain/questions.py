"""Questions that stop a request before it doubles, drops or stops work.

A use case names its *doubts*. If a person can answer, it raises a ``Question`` before its first
write. The interface shows the doubts, and repeats the request with their tokens as accepted. A
script can't answer, so its request is done, and the doubts become warnings.
"""

import hashlib
from collections.abc import Sequence
from typing import NamedTuple

from everbell.domain.errors import ConflictError, FieldProblem
from everbell.domain.messages import Text

ACCEPTED_HEADER = "x-everbell-accepted"
"""Says that a person can answer. It has the accepted tokens with spaces between, or ``none``."""


class Doubt(NamedTuple):
    """A reason not to go ahead."""

    subject: str
    """Identifies the doubt, such as ``misses 7``. An answer holds while this stays the same, so it
    must not have a count or a time that grows while the person reads."""
    text: Text

    @property
    def token(self) -> str:
        """What a request sends to accept the doubt."""
        return hashlib.blake2b(self.subject.encode(), digest_size=4).hexdigest()


def undone_slot_doubt(job_id: int, text: Text = "") -> Doubt:
    """Return the doubt about a manual run that may be meant as the retry of a slot."""
    return Doubt(f"undone slot {job_id}", text)


class Question(ConflictError):
    """Nothing was done, because the change has warnings that need confirmation."""

    code = "confirmation_needed"

    def __init__(self, verb: str, what: str, doubts: Sequence[Doubt]) -> None:
        problems = tuple(FieldProblem("", doubt.text, code=doubt.token) for doubt in doubts)
        super().__init__(f"{verb} {what}?", problems=problems)
        self.verb = verb
        self.doubts = doubts

    @property
    def answer(self) -> str:
        """The tokens that accept all doubts."""
        return " ".join(dict.fromkeys(doubt.token for doubt in self.doubts))
