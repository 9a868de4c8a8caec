"""The *grace* of a rotation: the time in which the replaced secret stays valid.

An API key and a project's signing secret each have room for one replaced secret. During its grace,
either secret may be the one in use: the new one may be deployed, or may never have arrived. So
another rotation with a grace is refused, and only one without a grace ends both secrets.
"""

from everbell.domain.errors import ConflictError
from everbell.domain.hint_codes import HintCode, coded_hint
from everbell.domain.messages import Message, Text
from everbell.domain.times import duration_text, iso


def still_running(until_us: int, if_lost: Text) -> ConflictError:
    """Return the refusal of a second rotation. ``if_lost``: what to do without the new secret."""
    message = (
        f"the secret that the last rotation replaced is valid until {iso(until_us)},"
        " and another rotation would end it"
    )
    hint = Message(
        t"if the new secret was lost, {if_lost}; otherwise rotate after that time, or end both"
        t" secrets at once with a grace of 0"
    )
    return ConflictError(message, hint=coded_hint(HintCode.NONE_ON_PAGES, hint))


def audit_reason(given: str, grace_s: float) -> str:
    """Return the reason of a rotation for the audit log: the ``given`` one, and the grace.

    The entry's ``what`` is the same for each grace, because a restore looks for it.
    """
    fate = f"stays valid for {duration_text(grace_s)}" if grace_s else "expired at once"
    return "; ".join(filter(None, (given, f"the old secret {fate}")))
