"""Which secrets sign the callbacks of a project. Pure."""

from everbell.domain.record import Record
from everbell.domain.secrets.secrets import derive_webhook_secret

SALT_BYTES = 5
"""A salt only has to differ from the earlier ones, also from those that a restore has lost."""


class SigningSalt(Record, frozen=True):
    """What a project's signing secret is derived from, and the secret that it has replaced."""

    project_id: int
    salt: int
    old_salt: int
    old_until_us: int


def signing_secrets(
    secret_key: bytes, project_uuid: str, salts: SigningSalt | None, now_us: int
) -> tuple[bytes, bytes]:
    """Return the current secret, and the replaced one while it still signs (otherwise empty)."""
    if salts is None:
        return derive_webhook_secret(secret_key, project_uuid), b""
    current = _salted_secret(secret_key, project_uuid, salts.salt)
    if now_us >= salts.old_until_us:
        return current, b""
    return current, _salted_secret(secret_key, project_uuid, salts.old_salt)


def _salted_secret(secret_key: bytes, project_uuid: str, salt: int) -> bytes:
    """Return the secret of a salt; 0 gives that of a project without salts."""
    return derive_webhook_secret(secret_key, f"{project_uuid}/{salt}" if salt else project_uuid)
