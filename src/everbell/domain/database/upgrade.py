"""When the tables of an older version are upgraded: only for a caller that says so."""

from __future__ import annotations

from collections.abc import Callable

from everbell.domain.errors import DatabaseOutdated

Announce = Callable[[str], object]
"""Shows a person that an upgrade begins. Where it is optional, None = don't upgrade."""

_HINT = (
    "back it up, then upgrade it with `everbell start` or `everbell init` in the node's directory"
    " (Django: `manage.py migrate`)"
)


def announce_upgrade(upgrade: Announce | None, where: str, found: int, newest: int) -> None:
    """Announce the upgrade of a database whose schema version is ``found``, if it needs one.

    Raises DatabaseOutdated instead if ``upgrade`` is None. A database without tables needs none.
    """
    if not 0 < found < newest:
        return
    if upgrade is None:
        message = f"{where} has schema version {found}, and this needs version {newest}"
        raise DatabaseOutdated(message, hint=_HINT)
    upgrade(
        f"upgrading {where} from schema version {found} to {newest};"
        " older versions of Everbell can't open it afterwards"
    )


def unannounced(_text: str) -> None:
    """Allow an upgrade without a message, for a caller that has already shown one."""
