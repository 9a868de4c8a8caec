"""Selects the user for the processes of jobs, and checks what that user could do to the node."""

import contextlib
import os
import pwd
import re
import sys
import time
from functools import cache, lru_cache
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from everbell.config.homes import usable_home
from everbell.config.schema import Execution
from everbell.domain.errors import MissingInProcess, MissingOnNode, RefusedError
from everbell.domain.jobs.actions import HOME, CommandAction, ScriptAction
from everbell.domain.machines.accounts import expired_accounts
from everbell.domain.machines.machines import COMMANDS_LABEL, USER_LABEL
from everbell.executors.launcher import linux
from everbell.executors.launcher.messages import Ids

_CHANGE_USER = 1 << 6 | 1 << 7
"""CAP_SETGID and CAP_SETUID, see capabilities(7)."""
_PRIVATE = 0o077
SHADOW = Path("/etc/shadow")


class User(NamedTuple):
    """The user of a process. ``ids`` None = the node's user; ``umask`` -1 = the node's."""

    name: str
    home: str
    ids: Ids | None
    umask: int = -1


def find_user(
    settings: Execution, action: CommandAction | ScriptAction, project_id: int
) -> User | None:
    """Return the user for a job's processes, or None for the node's user.

    The job's user has priority, then ``execution.user``, then the project's user
    (``execution.project_uids``). Raises MissingOnNode like ``named_user``.
    """
    name = action.user or settings.user
    if name:
        return named_user(name)
    if settings.project_uids:
        return _project_user(settings.project_uids + project_id, project_id)
    return None


def in_home(
    action: CommandAction | ScriptAction, user: User | None
) -> CommandAction | ScriptAction:
    """Return an action with the ``cwd`` that ``~`` means here; None = there is no usable home."""
    if action.cwd != HOME:
        return action
    home = user.home if user else os.path.expanduser(HOME)  # noqa: PTH111 - `Path` may raise
    uid = user.ids[0] if user and user.ids else os.geteuid()
    return replace(action, cwd=usable_home(home, uid))


@cache
def own_name() -> str:
    """Return the name of this process's user; "" = it has none, as in some containers."""
    try:
        return pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        return ""


def named_user(name: str) -> User:
    """Return a user of this machine.

    Raises MissingOnNode if there is no such user, or the node may not change to it.
    """
    try:
        entry = pwd.getpwnam(name)
    except KeyError, ValueError:
        raise MissingOnNode(f"no user {name!r} on this node", hint="create it first") from None
    if os.geteuid() != 0 and entry.pw_uid == os.geteuid():
        return User(entry.pw_name, entry.pw_dir, None)
    check_may_change_user(repr(name))
    groups = tuple(os.getgrouplist(name, entry.pw_gid))
    return User(entry.pw_name, entry.pw_dir, (entry.pw_uid, entry.pw_gid, groups))


def check_account(user: User | None) -> None:
    """Raise RefusedError if a local account has expired, as far as this node may read that."""
    shadow = ""
    name = user.name if user else _name_of(os.geteuid())
    as_root = linux.reading_as(0, 0) if sys.platform == "linux" else contextlib.nullcontext()
    with as_root, contextlib.suppress(OSError):
        shadow = SHADOW.read_text(errors="replace")
    now_us = time.time_ns() // 1000  # noqa: TID251 - PAM uses this machine's clock too
    if reason := expired_accounts(shadow, now_us).get(name):
        raise RefusedError(reason, hint="renew the account, or delete the job")


def _project_user(uid: int, project_id: int) -> User:
    """Return the user that only runs the commands of one project.

    It needs no account. If there is an account with this id, which programs such as ssh require,
    its home directory is used. Files that the commands create are private to the project.
    """
    try:
        entry = pwd.getpwuid(uid)
    except KeyError:
        return User(f"project-{project_id}", "/", (uid, uid, ()), _PRIVATE)
    groups = tuple(os.getgrouplist(entry.pw_name, entry.pw_gid))
    return User(entry.pw_name, entry.pw_dir, (uid, entry.pw_gid, groups), _PRIVATE)


def check_may_change_user(who: str) -> None:
    """Raise MissingInProcess unless this node may run processes as ``who``."""
    if os.geteuid() != 0 and not _has_capabilities(_CHANGE_USER):
        raise MissingInProcess(
            f"this node may not run processes as {who}",
            hint="run the node as root, or by deploy/everbell.service",
        )


def check_project_users(first_uid: int) -> None:
    """Raise MissingOnNode unless this node may run processes with the user ids of projects.

    Containers may only have some of the ids, see user_namespaces(7).
    """
    check_may_change_user("the user of a project")
    try:
        ranges = [line.split() for line in Path("/proc/self/uid_map").read_text().splitlines()]
    except OSError:  # not Linux
        return
    if not any(int(start) <= first_uid + 1 < int(start) + int(size) for start, _, size in ranges):
        message = f"this container has no user ID {first_uid + 1} (execution.project_uids)"
        raise MissingOnNode(message, hint="use a lower number, from 60000 on")


@lru_cache(maxsize=4)
def _has_capabilities(wanted: int) -> bool:
    """Return whether this process has all of these capabilities of the Linux kernel."""
    try:
        status = Path("/proc/self/status").read_text(encoding="ascii", errors="replace")
    except OSError:
        return False
    match = re.search(r"^CapEff:\s*([0-9a-f]+)$", status, re.MULTILINE)
    if match is None:
        return False
    effective = int(match[1], 16)
    return (effective & wanted) == wanted


def user_labels(settings: Execution) -> tuple[str, ...]:
    """Return labels with the user of this node, and the user of its commands if it is different."""
    uid = os.geteuid()
    node_label = f"{USER_LABEL}={_name_of(uid)}"
    if settings.project_uids:
        return node_label, f"{COMMANDS_LABEL}=per-project"
    if not settings.user:
        return (node_label,)
    try:
        commands_uid = pwd.getpwnam(settings.user).pw_uid
    except KeyError:
        return node_label, f"{COMMANDS_LABEL}={settings.user}"
    if commands_uid == uid:
        return (node_label,)
    return node_label, f"{COMMANDS_LABEL}={_name_of(commands_uid)}"


def _name_of(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name if uid else "root"
    except KeyError:
        return str(uid)
