"""Reads from shadow(5) which accounts PAM refuses, and so cron and a user's systemd."""

from __future__ import annotations

from everbell.domain.job import US, Definition

_DAY_US = 86_400 * US


def expired_accounts(shadow: str, now_us: int, *, passwords: bool = False) -> dict[str, str]:
    """Return what has expired, by user. ``passwords``: also those that must be changed."""
    today = now_us // _DAY_US
    found = {}
    for name, *fields in (line.split(":") for line in shadow.split("\n") if line.count(":") > 6):
        changed, longest, ends = (
            int(it) if (it := fields[at]).isdecimal() else None for at in (1, 3, 6)
        )
        is_old = changed == 0 or (changed and longest is not None and today - changed > longest)
        if ends is not None and ends <= today:
            found[name] = f"the account {name} has expired"
        elif passwords and is_old:
            found[name] = f"the password of {name} has expired"
    return found


def ends_with_account(definition: Definition) -> bool:
    """Return whether a job is from a crontab or a user's own timer, which stop with their account.

    A timer of the system doesn't: the accounts of services are often expired on purpose.
    """
    owner = definition.owner
    if not owner:
        return False
    is_of_user = "XDG_RUNTIME_DIR" in getattr(definition.action, "env", ())
    return owner.startswith("crontab:") or (owner.startswith("systemd:") and is_of_user)
