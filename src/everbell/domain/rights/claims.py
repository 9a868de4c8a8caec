"""Reads a person from the claims of an OpenID Connect provider. Pure.

Providers differ in how they say that an address is verified. One that isn't is never used.
"""

from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec

from everbell.domain.errors import AuthenticationError
from everbell.domain.rights.access import MAX_TEXT, Person, plain_groups

Claims = Mapping[str, Any]
GOOGLE = "https://accounts.google.com"
_GMAIL = ("@gmail.com", "@googlemail.com")
_SUBJECT_SHOWN = 8


class Identity(NamedTuple):
    """A person, their ``name`` for pages and the audit log, and why some claims didn't count."""

    person: Person
    name: str
    remarks: tuple[str, ...] = ()


def identity_of(
    token: Claims, userinfo: Claims, *, groups_claim: str, trusts_emails: bool
) -> Identity:
    """Return who the claims of an ID token and of userinfo describe. Raises AuthenticationError."""
    claims = {**userinfo, **token}
    email = claims.get("email") or ""
    groups = claims.get(groups_claim) or ()
    fields = {"subject": token["sub"], "email": email}
    try:
        listed = (groups,) if isinstance(groups, str) else groups
        arrived = msgspec.convert(fields | {"groups": listed}, Person)
    except msgspec.ValidationError as error:
        raise AuthenticationError(f"the provider's claims can't be read: {error}") from None
    doubt = "" if trusts_emails or not email else _doubt(email, token, userinfo)
    person = Person(
        subject=arrived.subject, email="" if doubt else email, groups=plain_groups(arrived.groups)
    )
    remarks = [f"the email `{_plain(email)}` arrived, but {doubt}"] if doubt else []
    # Instead of a long list of groups, a provider may send `hasgroups`, or say in `_claim_names`
    # that the list has to be fetched separately.
    elsewhere = claims.get("_claim_names")
    if claims.get("hasgroups") or (isinstance(elsewhere, dict) and groups_claim in elsewhere):
        remarks.append("the provider left the groups out, because the person has too many")
    return Identity(person, person.email or _name(claims, person.subject), tuple(remarks))


def _doubt(email: str, token: Claims, userinfo: Claims) -> str:
    """Return why an address doesn't count; "" = it does."""
    # A verification counts only for the address in the same answer. Entra ID's is `xms_edov`.
    answers = [answer for answer in (token, userinfo) if answer.get("email") == email]
    flags = [
        answer[name]
        for answer in answers
        for name in ("email_verified", "xms_edov")
        if name in answer
    ]
    # The first flag decides, so the ID token wins over userinfo.
    if not flags or flags[0] not in (True, "true", "1"):
        return "not verified"
    # A private account at Google can have any address, and keeps it after the mailbox is gone.
    # Google sends `hd` (hosted domain) only for an account that an organization manages.
    if token.get("iss") == GOOGLE and not (token.get("hd") or email.lower().endswith(_GMAIL)):
        return "from a private Google account"
    return ""


def _name(claims: Claims, subject: str) -> str:
    """Return a name to show for a person without a verified email, such as ``Ann (1234)``.

    People may choose any name at the provider, even another person's. So we add the subject, which
    is the provider's id for them, or its end if it is long.
    """
    names = (claims.get(claim) for claim in ("preferred_username", "email", "name"))
    name = next((_plain(text) for text in names if isinstance(text, str) and text.strip()), subject)
    if name == subject:
        return subject
    short = subject if len(subject) <= 2 * _SUBJECT_SHOWN else f"…{subject[-_SUBJECT_SHOWN:]}"
    return f"{name} ({short})"


def _plain(text: str) -> str:
    return "".join(char if char.isprintable() else " " for char in text[: MAX_TEXT // 2]).strip()
