"""Decides when to warn that an API key expires. Pure."""

from __future__ import annotations

from everbell.domain.records import Credential
from everbell.domain.times import DAY_US

NOTICE_US = 14 * DAY_US
"""Long enough to deploy a new key, even after a week of vacation."""
TEMPORARY_US = 30 * DAY_US
"""A key that was made for at most this long is meant to expire, so a warning would be noise."""
REPLACE_HINT = "replace it with `everbell credential create`, then revoke the old key"
"""Rotating wouldn't help, because it keeps the time of expiry."""


def expires_soon(key: Credential, now_us: int) -> bool:
    """Return whether a long-lived key still works, but expires within ``NOTICE_US``."""
    if key.archived or key.expires_us is None:
        return False
    is_long_lived = key.expires_us - key.created_us > TEMPORARY_US
    return is_long_lived and now_us < key.expires_us <= now_us + NOTICE_US
