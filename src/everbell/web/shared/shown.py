"""Keeps a form from acting on anything but what its page showed.

A page can stay open for days. So a form sends a digest of the *facts* that it named, such as the id
of a key or the holds that it releases. If they have changed, the form is shown again.
"""

import hashlib
from collections.abc import Sequence

import msgspec

from everbell.domain.errors import ConflictError
from everbell.web.shared.visit import Visit

FIELD = "shown"
Facts = Sequence[object]
"""Values that JSON can hold. With a count that keeps growing, the form would never act."""


def digest(facts: Facts) -> str:
    """Return the value of the hidden field for a form that shows these facts."""
    return hashlib.blake2b(msgspec.json.encode(facts, enc_hook=str), digest_size=8).hexdigest()


def has_seen(visit: Visit, facts: Facts) -> bool:
    """Return whether the sent form showed these facts. If it is shown again, it carries them."""
    sent = visit.form.get(FIELD)
    visit.form[FIELD] = digest(facts)
    return bool(sent == visit.form[FIELD])


def require(visit: Visit, facts: Facts) -> None:
    """Raise ConflictError unless the sent form showed these facts."""
    if not has_seen(visit, facts):
        raise ConflictError(
            "nothing was done, because this has changed since the page was opened",
            hint="check what the form says now, and send it again",
        )
