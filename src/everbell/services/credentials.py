"""API keys: create, check, rotate, revoke. Secrets are shown once and stored as keyed hashes."""

from everbell.usecases.rights.credentials import (
    ORDINARY,
    TRIES,
    accepts,
    actor_of,
    authenticate,
    check_still_valid,
    create,
    get,
    list_all,
    require_separate_users,
    revoke,
    rotate,
    set_scopes,
    with_exec,
)

__all__ = [
    "ORDINARY",
    "TRIES",
    "accepts",
    "actor_of",
    "authenticate",
    "check_still_valid",
    "create",
    "get",
    "list_all",
    "require_separate_users",
    "revoke",
    "rotate",
    "set_scopes",
    "with_exec",
]
