"""Finds the account that a directory of user units belongs to, and reads with its rights."""

import contextlib
import os
import pwd
from collections.abc import Iterator
from pathlib import Path

from everbell.compat.both_days import NotImported

IN_HOME = (".config", ".local/share")
"""The directories of a home that have ``systemd/user``, highest priority first."""


def account_of(user: str) -> pwd.struct_passwd | None:
    """Return the account with a name or a number; None if this machine has none."""
    try:
        return pwd.getpwuid(int(user)) if user.isdecimal() else pwd.getpwnam(user)
    except KeyError, OverflowError, ValueError:
        return None


def user_units(directory: Path) -> Path | None:
    """Return the ``systemd/user`` directory at or above a path; None if there is none.

    It tries the path as it is written, and then with its symlinks resolved.
    """
    for path in (Path(os.path.abspath(directory)), directory.resolve()):  # noqa: PTH100
        for folder in (path, *path.parents):
            if folder.parts[-2:] == ("systemd", "user"):
                return folder
    return None


def owner_of(directory: Path) -> pwd.struct_passwd:
    """Return the account whose timers a directory ``systemd/user`` has. Raises NotImported.

    That is the owner of the directory, or of the nearest one above it that isn't root's.
    """
    owners = [folder.stat().st_uid for folder in (directory, *directory.parents) if folder.exists()]
    # `filter` skips root's id, 0. If root owns them all, take the user who runs the import.
    uid = next(filter(None, owners), os.getuid())
    # Root gets only units in its own home, or in a directory like .config/systemd/user. Those in
    # /etc/systemd/user are meant for every user.
    if not uid and not directory.is_relative_to(pwd.getpwuid(0).pw_dir):
        base = directory.parents[1]
        if not any(base.match(folder) for folder in IN_HOME):
            raise NotImported(
                f"the timers in {directory} run for each user, not as root; name one in the"
                " directory of its user, such as ~NAME/.config/systemd/user/TIMER.timer"
            )
    if account := account_of(str(uid)):
        return account
    raise NotImported(f"{directory} belongs to the user id {uid}, which has no account here")


@contextlib.contextmanager
def acting_as(account: pwd.struct_passwd) -> Iterator[None]:
    """Drop root's rights meanwhile: a user's units and links can name any file."""
    if os.geteuid() != 0 or not account.pw_uid:
        yield
        return
    group = os.getegid()
    groups = os.getgroups()
    try:
        os.setgroups(os.getgrouplist(account.pw_name, account.pw_gid))
        os.setegid(account.pw_gid)
        os.seteuid(account.pw_uid)
        yield
    finally:
        os.seteuid(0)
        os.setegid(group)
        os.setgroups(groups)
