"""Decides when to warn that an API key expires. Pure."""

import shlex
from collections.abc import Sequence

from everbell.domain.messages import Do, Message, Text
from everbell.domain.rights.credentials import ApiKey
from everbell.domain.times import DAY_US, US

NOTICE_US = 14 * DAY_US
"""Long enough to deploy a new key, even after a week of vacation."""
TEMPORARY_US = 30 * DAY_US
"""A key that was made for at most this long is meant to expire, so a warning would be noise."""


def replace_hint(
    name: str, scopes: Sequence[str], project_id: int | None, lifetime_s: float
) -> Text:
    """Return how to create a key with the same rights. Rotating would keep the time of expiry."""
    words = ["credential", "create"]
    if name:
        words += ["--name", name]
    for scope in scopes:
        words += ["--scope", scope]
    if project_id is not None:
        words += ["--project", str(project_id)]
    words += ["--expires-in", f"{round(lifetime_s * US / DAY_US)}d"]
    return Message(t"replace it with `{Do(shlex.join(words))}`, then revoke the old key")


def expires_soon(key: ApiKey, now_us: int) -> bool:
    """Return whether a long-lived key still works, but expires within ``NOTICE_US``."""
    if key.archived or key.expires_us is None:
        return False
    is_long_lived = key.expires_us - key.created_us > TEMPORARY_US
    return is_long_lived and now_us < key.expires_us <= now_us + NOTICE_US
