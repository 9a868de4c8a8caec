"""Finds expired user accounts in the text of shadow(5).

PAM refuses such an account, so cron and the user's own systemd stop running its jobs. Jobs that
were imported from those should stop too.
"""

from everbell.domain.jobs.definition import Definition
from everbell.domain.times import DAY_US

# The positions of fields in a line. All three are numbers of days; dates count from 1970.
_LAST_CHANGE = 2
_MAX_AGE = 4
_EXPIRY = 7


def expired_accounts(shadow: str, now_us: int, *, passwords: bool = False) -> dict[str, str]:
    """Return what has expired, by user. ``passwords``: also those that must be changed."""
    today = now_us // DAY_US
    problems = {}
    for line in shadow.split("\n"):
        fields = line.split(":")
        if len(fields) <= _EXPIRY:
            continue
        name = fields[0]
        expiry = _days(fields[_EXPIRY])
        has_old_password = _must_change_password(fields, today)
        if expiry is not None and expiry <= today:
            problems[name] = f"the account {name} has expired"
        elif passwords and has_old_password:
            problems[name] = f"the password of {name} has expired"
    return problems


def _must_change_password(fields: list[str], today: int) -> bool:
    last_change = _days(fields[_LAST_CHANGE])
    max_age = _days(fields[_MAX_AGE])
    if last_change == 0:  # means "at the next login"
        return True
    if last_change is None or max_age is None:
        return False
    return today - last_change > max_age


def _days(field: str) -> int | None:
    return int(field) if field.isdecimal() else None


def ends_with_account(definition: Definition) -> bool:
    """Return whether a job is from a crontab or a user's own timer, which stop with their account.

    A timer of the system doesn't: the accounts of services are often expired on purpose.
    """
    owner = definition.owner
    if not owner:
        return False
    # The import gives this variable to a user's own timer, as that user's systemd does.
    is_of_user = "XDG_RUNTIME_DIR" in getattr(definition.action, "env", ())
    return owner.startswith("crontab:") or (owner.startswith("systemd:") and is_of_user)
