"""Turns the conditions of systemd units into a job's check, a command before scheduled runs.

For ``ConditionPathExists=/mnt/backup``, the check exits with 1 if the path is missing, which skips
the run. If it can't test the condition, it exits with 2, which fails the run. Without that, a job
that merely isn't allowed to see the path would be skipped forever, and never fail.
"""

import os
import pwd
import subprocess
from collections.abc import Mapping, Sequence
from typing import Any

ANALYZE = ["systemd-analyze", "condition"]
TRY_S = 20
_NAME = "systemd-conditions"
# The script gets the conditions as arguments. `systemd-analyze condition` exits with 1 for a false
# one, but also if it is too old, doesn't know the condition, or may not see a path. So:
#
# 1. The first loop exits with 2 unless each condition can be tested. Either the condition or its
#    opposite (`!`) must be true. For a path, `ls` must be allowed to reach it (`-dL`), or to list
#    the directory if the condition looks inside (`-A`). A path in /tmp or /var/tmp can't be tested
#    if mountinfo shows that systemd has given this process a private /tmp.
# 2. `holds "$@"` tests all conditions together, which gives the result.
# 3. If that is false, the second loop only finds the unmet conditions for the message. Of those
#    with `|`, one must be true, so they are named only if none is.
_SCRIPT = """cannot() { echo "can't test $one: $1" >&2; exit 2; }
holds() { systemd-analyze condition "$@" >/dev/null 2>&1; }
for one; do
  name=${one%%=*} value=${one#*=}; value=${value#|}; value=${value#!}; list=-dL
  case $name in *Environment|*Capability|*Credential) cannot "only systemd knows that";; esac
  holds "$name=$value" || holds "$name=!$value" || cannot "systemd-analyze can't answer that here"
  case $name in
    *Glob) value=${value%%[*?[]*}; value=${value%/*}/; list=-A;;
    *DirectoryNotEmpty) list=-A;;
    ConditionPath*|ConditionFile*) ;;
    *) continue;;
  esac
  case $(LC_ALL=C ls $list -- "$value" 2>&1 >/dev/null) in
    *"Permission denied") cannot "the job may not look there";;
  esac
  case $value in /tmp/*|/var/tmp/*)
    ! grep -q 'systemd-private-[^ ]* /tmp ' /proc/self/mountinfo || cannot "/tmp is private here"
  esac
done
holds "$@"; code=$?; [ $code = 1 ] || exit $code
unmet= either= met=
for one; do
  case ${one#*=} in
    "|"*) either="$either, $one"; holds "$one" && met=yes;;
    *) holds "$one" || unmet="$unmet, $one";;
  esac
done
[ "$met" ] || unmet=$unmet$either
unmet=${unmet#, }; printf '%s not met\\n' "${unmet:-a condition}" >&2; exit 1
"""


def check_of(settings: Sequence[str], path: str) -> dict[str, Any]:
    """Return a check that exits with 1 if the settings are false, and with 2 if that is unknown."""
    argv = ["/bin/sh", "-c", _SCRIPT, _NAME, *settings]
    return {"kind": "command", "argv": argv, "cwd": "/", "env": {"PATH": path}}


def tested_by(check: Mapping[str, Any]) -> list[str]:
    """Return the conditions of a check that an import made; none for any other check."""
    argv = list(check.get("argv") or ())
    if argv[:2] == ANALYZE:  # 1.1 called the program directly
        return argv[2:]
    return argv[4:] if argv[3:4] == [_NAME] else []


def untestable(check: Mapping[str, Any], account: pwd.struct_passwd | None) -> str:
    """Try a check on this machine; return why it will fail, or "".

    ``account`` is the user whose timer it is; None = a timer of the system.
    """
    ids: dict[str, Any] = {}
    if account and os.geteuid() == 0:
        groups = os.getgrouplist(account.pw_name, account.pw_gid)
        ids = {"user": account.pw_uid, "group": account.pw_gid, "extra_groups": groups}
    options = {"env": check["env"], "cwd": "/", "timeout": TRY_S, "errors": "replace", **ids}
    try:
        done = subprocess.run(check["argv"], capture_output=True, check=False, **options)
    except (OSError, ValueError, subprocess.TimeoutExpired) as error:
        return f"can't test its conditions: {type(error).__name__}"
    if done.returncode in {0, 1}:
        return ""
    return str(done.stderr.strip()[-300:]) or "can't test its conditions"
