"""Writes the crontab of one user, or of the system, for this machine's cron.

Unlike ``export.crontab_text``, it knows what cron provides here. So an imported line comes back as
it was, below its variables. The job of an imported line has one of these forms of ``argv``::

    [SHELL, "-c", COMMAND]
    ["/bin/sh", "-c", WITH_INPUT, SHELL, COMMAND, INPUT]    if the line has input after a `%`

``WITH_INPUT`` is a fixed script that pipes INPUT into ``SHELL -c COMMAND``.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from everbell.compat.crontab import daemons, export, meanings
from everbell.compat.crontab.environment import CronEnvironment
from everbell.compat.crontab.installed import Cron
from everbell.domain.fields import MASK
from everbell.domain.jobs.shell_arguments import WITH_INPUT

Job = Mapping[str, Any]
_USER = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@-]*\$?\Z")
_NAME = re.compile(r"[A-Za-z_]\w*\Z", re.ASCII)
_OF_CRON = ("CRON_TZ", "RANDOM_DELAY")
"""Cron would obey these in a crontab, instead of passing them on."""


class Machine(NamedTuple):
    """This machine. ``default_user`` runs the jobs that name none; "" = no single account does."""

    host: str
    zone: str
    default_user: str
    homes: Mapping[str, str]
    cron: CronEnvironment  # the variables that cron gives each command
    installed: Cron = "none"  # which cron this machine has


class Written(NamedTuple):
    """A crontab, and how many jobs have a line in it."""

    text: str
    jobs: int


def machine_crontab(jobs: Sequence[Job], machine: Machine, user: str | None) -> Written:
    """Return the crontab of ``user``; None = one with a user column, for all users."""
    lines = [*export.HEAD]
    count = 0
    variables: dict[str, str] = {}  # those that the crontab has set so far
    zone = machine.zone
    for job in jobs:
        job_user = job["action"].get("user") or machine.default_user
        if job["action"]["kind"] == "notify" or user not in {None, job_user}:
            continue

        defaults = {"SHELL": "/bin/sh", **machine.cron.variables, "MAILTO": job_user}
        if job_user in machine.homes:
            defaults["HOME"] = machine.homes[job_user]
        line, wanted = _as_line(job, machine, job_user, defaults, variables)
        why = (
            export.refusal(line)
            or _refusal(job_user, wanted)
            or _misread(line, wanted, machine.installed)
        )
        if why:
            lines += ["", f"# omitted: {export.plain(job['name'])}: {export.plain(why)}"]
            continue

        if lost := export.losses(job):
            lines += ["", *lost]
        job_zone = job.get("timezone", "UTC")
        if job_zone != zone and not _both_utc(job_zone, zone):
            zone = job_zone
            lines += ["", "# Only cronie reads this; Debian's cron doesn't.", f"CRON_TZ={zone}"]
        lines += ["", *_assignments(variables, wanted)]
        variables = wanted
        comment = job.get("description") or ""
        if not comment and not _is_line(job["action"]):
            comment = job["name"]
        lines += [f"# {export.plain(text)}" for text in comment.splitlines()]
        command = export.command_line(*export.command_of(line["action"]))
        user_column = [] if user else [job_user]
        lines.append(" ".join([export.schedule_of(job), *user_column, command]))
        count += 1
    return Written("\n".join(lines) + "\n", count)


def _is_line(action: Job) -> bool:
    """Return whether an action has one of the two forms of an imported line."""
    argv = list(action.get("argv", ()))
    shell = action.get("env", {}).get("SHELL")
    return argv[:-1] == [shell, "-c"] or argv[:-2] == ["/bin/sh", "-c", WITH_INPUT, shell]


def _as_line(
    job: Job, machine: Machine, user: str, defaults: dict[str, str], before: Mapping[str, str]
) -> tuple[Job, dict[str, str]]:
    """Return a job without what cron provides, and the variables to set above its line.

    ``defaults`` are the variables that cron sets itself. ``before`` are those that the crontab has
    set for earlier lines, which also apply to this one.
    """
    action = {name: value for name, value in job["action"].items() if name != "user"}
    job_variables: dict[str, str] = {}
    if _is_line(action):
        action, job_variables = _split_off_variables(action)
    wanted = _variables_to_set(job_variables, defaults, before)

    # Cron starts each command in HOME.
    if action.get("cwd") == wanted.get("HOME", machine.homes.get(user)):
        action.pop("cwd", None)

    # An earlier line's variable without a default would leak into this one, so the command unsets
    # it. But leave a job that can't be exported as it is: the new action could hide the reason,
    # such as masked variables, from the caller's check.
    leaking = [name for name in before if name not in defaults and name not in job_variables]
    if "argv" in action and leaking and not export.refusal({**job, "action": action, "run_on": ""}):
        action = _unsetting(leaking, action)

    line = {**job, "action": action}
    if job.get("run_on") == f"host={machine.host}":
        line["run_on"] = ""
    return line, wanted


def _split_off_variables(action: Job) -> tuple[dict[str, Any], dict[str, str]]:
    """Return the action of an imported line without its variables, and those for the crontab."""
    # The shell is one of the variables, so it moves to the crontab's `SHELL=` too. In the action,
    # "/bin/sh" stands for "no special shell", for which the export writes the bare command.
    argv = list(action["argv"])
    shell_at = 3 if WITH_INPUT in argv else 0
    argv[shell_at] = "/bin/sh"
    bare_action = {name: value for name, value in action.items() if name != "env"}
    bare_action["argv"] = argv

    # Cron takes these two from the account that runs the line.
    variables = {
        name: value for name, value in action["env"].items() if name not in {"LOGNAME", "USER"}
    }
    return bare_action, variables


def _variables_to_set(
    job_variables: Mapping[str, str], defaults: Mapping[str, str], before: Mapping[str, str]
) -> dict[str, str]:
    """Return the variables that the crontab must have set at a job's line."""
    # A crontab can't remove a variable, so one that only earlier lines need gets its default again,
    # if it has one.
    inherited = {name: defaults.get(name, value) for name, value in before.items()}
    # Of the job's own, leave out those that cron would provide anyway. MAILTO is always written.
    own = {
        name: value
        for name, value in job_variables.items()
        if name in before or name == "MAILTO" or value != defaults.get(name)
    }
    return inherited | own


def _unsetting(names: Sequence[str], action: Job) -> dict[str, Any]:
    """Return an action that unsets these variables, and then runs the command of ``action``."""
    command, stdin = export.command_of(action)
    command = f"unset {' '.join(names)}; {command}"
    arguments = [command] if stdin is None else [WITH_INPUT, "/bin/sh", command, stdin]
    return {"kind": "command", "argv": ["/bin/sh", "-c", *arguments]}


def _misread(job: Job, variables: Mapping[str, str], cron: Cron) -> str:
    """Return why the installed cron would refuse or misread a job's line; "" = it wouldn't."""
    if cron == "busybox":
        if why := meanings.of_busybox_days(export.schedule_of(job).split()):
            return why
        if ignored := variables.keys() - {"MAILTO", "SHELL", "PATH"}:
            return f"BusyBox doesn't set its variable {min(ignored)}"
    command, stdin = export.command_of(job["action"])
    size = len(export.command_line(command, stdin).encode(errors="replace"))
    if cron == "debian" and size > daemons.MAX_COMMAND:
        return f"Debian's cron refuses a file with a command of over {daemons.MAX_COMMAND} bytes"
    return meanings.of_command(cron, command, uses_percent="%" in command or stdin is not None)


def _refusal(user: str, variables: Mapping[str, str]) -> str:
    if not _USER.match(user):
        return "it doesn't run as an account that cron can name"
    if MASK in variables.values():
        return "this credential can't see its variables"
    for name, value in variables.items():
        if "${secret." in value:
            return "it uses secrets"
        if not _NAME.match(name) or name in _OF_CRON or _quoted(value) is None:
            return f"cron can't set its variable {name}"
    return ""


def _assignments(before: Mapping[str, str], wanted: Mapping[str, str]) -> Iterator[str]:
    yield from (
        f"{name}={_quoted(value)}" for name, value in wanted.items() if before.get(name) != value
    )


def _quoted(value: str) -> str | None:
    """Return a value as cron reads it back; None if there is no way to write it."""
    if not value.isprintable():
        return None
    if value and value == value.strip() and value[0] not in "\"'":
        return value
    return next((f"{mark}{value}{mark}" for mark in "\"'" if mark not in value), None)


def _both_utc(zone: str, other_zone: str) -> bool:
    return {zone, other_zone} <= {"UTC", "Etc/UTC"}
