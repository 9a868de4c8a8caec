"""Which secrets sign the callbacks of a project. Pure."""

from __future__ import annotations

from everbell.domain.job import Record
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
    current, old = (
        derive_webhook_secret(secret_key, f"{project_uuid}/{salt}" if salt else project_uuid)
        for salt in (salts.salt, salts.old_salt)
    )
    return current, old if now_us < salts.old_until_us else b""
