"""The one stored form of all four kinds of credentials, which share their columns.

The table, the secrets file, the records of a restore and the audit log's digests all have this
form, so its fields and their order must never change. Other code uses the four records.
"""

from typing import Any

from msgspec.structs import asdict

from everbell.domain.record import Record
from everbell.domain.rights.credentials import (
    AgentCredential,
    ApiKey,
    Creator,
    Credential,
    CredentialKind,
    PersonCredential,
    SessionCredential,
)
from everbell.domain.rights.levels import Scope


class CredentialRow(Record, frozen=True):
    """A credential as it is stored."""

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
    old_hash: str = ""  # for a person: `session_stamp`
    old_until_us: int = 0  # for a person: `invitation_expires_us`
    kind: CredentialKind = "key"
    origin: str = ""  # for an agent: `labels`
    creator: Creator = Creator()


def to_row(credential: Credential) -> CredentialRow:
    """Return the stored form of a credential."""
    fields = asdict(credential)
    if credential.kind == "person":
        fields["old_hash"] = fields.pop("session_stamp")
        fields["old_until_us"] = fields.pop("invitation_expires_us")
    elif credential.kind == "agent":
        fields["origin"] = " ".join(fields.pop("labels"))
    return CredentialRow(**fields)


def from_row(row: CredentialRow) -> Credential:
    """Return the credential that a row stores."""
    shared: dict[str, Any] = asdict(row)
    for name in ("old_hash", "old_until_us", "origin", "creator"):
        del shared[name]
    match row.kind:
        case "key":
            return ApiKey(
                **shared, old_hash=row.old_hash, old_until_us=row.old_until_us, creator=row.creator
            )
        case "person":
            return PersonCredential(
                **shared,
                session_stamp=row.old_hash,
                invitation_expires_us=row.old_until_us,
                creator=row.creator,
            )
        case "agent":
            return AgentCredential(**shared, labels=tuple(row.origin.split()))
        case "session" | "link":
            return SessionCredential(**shared, origin=row.origin)
