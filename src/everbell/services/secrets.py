"""Secrets of projects: stored encrypted, used by jobs, never shown again."""

from everbell.usecases.secrets import (
    MAX_HOSTS,
    MAX_SECRETS,
    MAX_VALUE,
    MISSING_KEY_HINT,
    NAMED,
    change_key,
    delete,
    get,
    list_all,
    missing_key,
    put,
    refuse_unknown,
    rotate,
    users,
)

__all__ = [
    "MAX_HOSTS",
    "MAX_SECRETS",
    "MAX_VALUE",
    "MISSING_KEY_HINT",
    "NAMED",
    "change_key",
    "delete",
    "get",
    "list_all",
    "missing_key",
    "put",
    "refuse_unknown",
    "rotate",
    "users",
]
