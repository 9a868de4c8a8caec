"""What callers prove their identity with."""

from __future__ import annotations

from typing import Literal

from msgspec.structs import replace

from everbell.domain.record import Record
from everbell.domain.rights.levels import Scope

ROTATION_GRACE_S = 86_400.0
"""How long a credential's old secret stays valid after a rotation, by default."""

CredentialKind = Literal["key", "session", "link", "agent", "person"]
"""An API key; a session of the dashboard; a link that signs in once; an agent; a person."""


CreatorKind = Literal["person", "key", "local", "unknown"]
"""A person; an API key; a command or program that opens the database itself; not recorded."""


class Creator(Record, frozen=True, kw_only=True):
    """Who created an API key, with the ``name`` that they had at that time.

    A key is identified by ``key_id``. A person is identified by the ``issuer`` that signed them in,
    and their ``subject`` there.
    """

    kind: CreatorKind = "unknown"
    name: str = ""
    key_id: int | None = None
    issuer: str = ""
    subject: str = ""


class Credential(Record, frozen=True):
    """An API key. The secret is shown once; only its keyed hash is stored.

    ``project_id`` None = all projects. ``old_hash`` is valid until ``old_until_us`` after a
    rotation. ``archived`` = revoked. ``origin``: how a session began, see
    ``usecases.rights.origins``. ``creator``: who created an API key, or the latest link of a
    person.

    People and agents store other values in some of these fields. The properties name those values.
    """

    id: int
    uuid: str
    name: str
    api_key: str
    secret_hash: str  # for a person: of their password, or of their invitation link
    scopes: tuple[Scope, ...]
    project_id: int | None
    created_us: int
    expires_us: int | None = None
    archived: bool = False
    old_hash: str = ""  # for a person: `session_stamp`
    old_until_us: int = 0  # for a person: `invitation_expires_us`
    kind: CredentialKind = "key"
    origin: str = ""  # for an agent: `agent_labels`
    creator: Creator = Creator()

    @property
    def session_stamp(self) -> str:
        """A value that changes with a person's password or role, which ends their sessions."""
        return self.old_hash

    @property
    def invitation_expires_us(self) -> int:
        """When a person's invitation expires; 0 once they have chosen a password."""
        return self.old_until_us

    @property
    def agent_labels(self) -> list[str]:
        """The labels that an agent was added with."""
        return self.origin.split()

    def with_session_stamp(self, stamp: str) -> Credential:
        """Return a person with another ``session_stamp``."""
        return replace(self, old_hash=stamp)

    def with_invitation(self, link_hash: str, expires_us: int) -> Credential:
        """Return a person who has an invitation instead of a password."""
        return replace(self, secret_hash=link_hash, old_until_us=expires_us)

    def with_password(self, password_hash: str) -> Credential:
        """Return a person who has this password, and no invitation."""
        return replace(self, secret_hash=password_hash, old_until_us=0)
