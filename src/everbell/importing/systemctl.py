"""Sends commands to the systemd that has a timer: the system's, or a user's own."""

import os
import pwd

from everbell.bootstrap.system_programs import run_program
from everbell.importing import record


def systemctl(user: str, verb: str, *words: str) -> str:
    """Return the output of a command, with times in UTC. ``user`` is "" for the system's systemd.

    Returns "" if that systemd isn't running, as for a user who is logged out. Raises ConfigError.
    """
    # The last word, if any, is a unit's name. After "--", it can't be taken for an option.
    arguments = (verb, *words[:-1], "--", *words[-1:])
    env = {"TZ": "UTC"}
    if not user:
        is_booted = (record.ROOT / "run/systemd/system").is_dir()
        return run_program("systemctl", *arguments, env=env).strip() if is_booted else ""

    account = pwd.getpwnam(user)
    runtime = record.ROOT / f"run/user/{account.pw_uid}"
    if not os.path.exists(runtime / "systemd/private"):  # noqa: PTH110 - False without the right
        return ""
    env["XDG_RUNTIME_DIR"] = str(runtime)
    is_own = account.pw_uid == os.getuid()  # only root may set the groups of a process
    uid, gid = (None, None) if is_own else (account.pw_uid, account.pw_gid)
    return run_program("systemctl", "--user", *arguments, user=uid, group=gid, env=env).strip()
