"""The people and sessions of the dashboard."""

from typing import Literal

from everbell.domain.rights.credentials import CredentialKind, SessionCredential
from everbell.shapes.forms import In, Out, Time, shows
from everbell.shapes.reading import Key
from everbell.shapes.records import Name

Role = Literal["viewer", "runner", "operator", "developer", "admin"]


# The named fields are left out.
@shows(SessionCredential, "api_key", "secret_hash", "archived", "origin")
class SessionOut(Out, frozen=True, kw_only=True):
    """A session of the dashboard, or a link that can start one.

    ``method``: how the person was identified: ``password``, ``key``, ``local``, ``oidc`` or
    ``proxy``.
    """

    method: str
    kind: CredentialKind


class SignInLinkOut(Out, frozen=True, kw_only=True):
    """A link that signs in once. ``path`` is the part of ``url`` after the server's address."""

    url: str
    path: str
    expires_at: Time


class PersonIn(In, frozen=True, kw_only=True):
    """A person to invite. Without ``project``, the role applies to all projects."""

    name: Name
    role: Role
    project: Key | None = None


class PersonPatch(In, frozen=True, kw_only=True):
    """The new role of a person."""

    role: Role


class PersonOut(Out, frozen=True, kw_only=True):
    """A person who signs in with a password.

    ``invited_until``: when their link expires, if they have no password yet. ``link`` is only in
    the answer that creates it.
    """

    id: int
    name: str
    role: str
    project_id: int | None
    created_at: Time
    invited_until: Time | None
    link: SignInLinkOut | None
