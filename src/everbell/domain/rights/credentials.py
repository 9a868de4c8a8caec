"""What callers prove their identity with: API keys, people's passwords, sessions and agents."""

from typing import Literal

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


class _Identity(Record, frozen=True):
    """What all credentials have. A secret is shown once, and only its keyed hash is stored.

    ``api_key`` is the public half, by which a request names the credential. ``project_id`` None =
    all projects. ``archived`` = revoked, removed or ended.
    """

    id: int
    uuid: str
    name: str
    api_key: str
    secret_hash: str
    scopes: tuple[Scope, ...]
    project_id: int | None
    created_us: int
    expires_us: int | None = None
    archived: bool = False


class ApiKey(_Identity, frozen=True, kw_only=True):
    """A key for programs. After a rotation, ``old_hash`` is valid until ``old_until_us``."""

    kind: Literal["key"] = "key"
    old_hash: str = ""
    old_until_us: int = 0
    creator: Creator = Creator()


class PersonCredential(_Identity, frozen=True, kw_only=True):
    """A person who signs in to the dashboard with a name and a password. No API accepts it.

    ``api_key`` is a keyed hash of the name, so the database keeps names unique. ``secret_hash`` is
    that of the password, or of an invitation.
    """

    kind: Literal["person"] = "person"
    session_stamp: str = ""
    """A value that changes with the person's password or role, which ends their sessions."""
    invitation_expires_us: int = 0
    """0 once they have chosen a password."""
    creator: Creator = Creator()
    """Who made their latest invitation."""


class SessionCredential(_Identity, frozen=True, kw_only=True):
    """A session of the dashboard, or a link that starts one once. No API accepts it."""

    kind: Literal["session", "link"] = "session"
    origin: str = ""
    """How its holder signed in, as the JSON of ``usecases.rights.origins.Origin``."""


class AgentCredential(_Identity, frozen=True, kw_only=True):
    """An agent. Until it joins, its secret is a token that expires."""

    kind: Literal["agent"] = "agent"
    labels: tuple[str, ...] = ()
    """The labels that it was added with."""


Credential = ApiKey | PersonCredential | SessionCredential | AgentCredential
