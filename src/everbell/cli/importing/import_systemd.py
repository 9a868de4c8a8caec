"""``everbell import systemd``: timers with their services."""

from __future__ import annotations

import os
import shlex
import stat
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import click

from everbell.cli.base import Command, project_option, state
from everbell.cli.connection import connect
from everbell.cli.files.apply import send
from everbell.cli.importing import importing
from everbell.cli.input_files import UNIT
from everbell.cli.messages import EXIT_USAGE, UsageError, note, say
from everbell.cli.output import count, print_json
from everbell.compat.both_days import NotImported
from everbell.compat.crontab.files import decoded
from everbell.compat.systemd.accounts import account_of
from everbell.compat.systemd.conditions import untestable
from everbell.compat.systemd.jobs import Imported, import_timer, with_additions
from everbell.compat.systemd.service import Manager
from everbell.compat.systemd.units import Directories
from everbell.config.service import is_sandboxed
from everbell.core.importing import local_zone
from everbell.domain.errors import ConflictError

DEFAULT = Path("/etc/systemd/system")
MAX_TIMERS = 1000
_SUFFIX = "-timer"


class Timer(NamedTuple):
    """A timer, and the directories of its units."""

    name: str
    units: Directories


@click.command("systemd", cls=Command)
@click.argument("timers", metavar="[TIMER]...", nargs=-1)
@project_option
@click.option("--tz", help="Time zone of the schedules (default: this machine's).")
@click.option("--prefix", help="Prefix for job names.")
@click.option("--run-on", metavar="LABEL", help="Machines that run the jobs (default: this one).")
@click.option("--as-node", is_flag=True, help="Run all commands as the node's user.")
@click.option("--dry-run", is_flag=True, help="Only show what would be imported.")
@click.option("--skip-bad", is_flag=True, help="Skip timers that can't be imported.")
def systemd(timers: tuple[str, ...], project: str | None, **given: Any) -> int | None:
    """Import systemd timers with their services, and list what can't be carried over.

    TIMER is a name, a .timer file or a directory (default: /etc/systemd/system). Importing the same
    timers again changes nothing.
    """
    host, is_elsewhere = importing.machine(given["run_on"], watch=False)
    found = _find(timers or (str(DEFAULT),))
    zone = given["tz"] or local_zone()
    keeps_users = not given["as_node"]
    read, findings = read_timers(
        found, host, zone, is_local=not is_elsewhere, keeps_users=keeps_users
    )
    if len(read) < len(found) and not (given["skip_bad"] and read):
        say(f"error: can't import {count(len(found) - len(read), 'timer')}; nothing is imported")
        if read:
            say("hint: fix them, or add --skip-bad to import the rest")
        return EXIT_USAGE
    api = connect(state(), changes=not given["dry_run"])
    owner = owner_of(host)
    nodes = api.call("nodes_list")["data"]
    stored = {job["name"]: job for job in importing.stored_jobs(api, project or "default")}
    fitted = fit_timers(
        read, stored, nodes, host, given["run_on"], given["prefix"], keeps_users=keeps_users
    )
    bodies = [body for own in fitted.values() for body in own]
    places = [timer.name for timer, own in fitted.items() for _ in own]
    request = {"jobs": bodies, "owner": owner, "prune": False, "plan": given["dry_run"]}
    request |= {"project": project} if project else {}
    answer = send(api, request, places)
    if state().form != "table":
        print_json({**answer, "data": {**answer["data"], "findings": findings}})
        return None
    importing.show_jobs(answer, bodies, fields=True)
    _warn_about_former_parts(bodies, stored, owner)
    _warn_about_renamed(bodies, stored, owner)
    if answer["data"]["applied"] and answer["data"]["added"]:
        for command in disable_commands(list(read)):
            say(f"next: stop the timers, or they run twice: {command}")
    return None


def owner_of(host: str) -> str:
    """Return the owner of the jobs from a machine's timers."""
    return f"systemd:{host}"


def fit_timers(
    read: Mapping[Timer, Imported],
    stored: Mapping[str, Any],
    nodes: Sequence[Any],
    host: str,
    run_on: str | None = None,
    prefix: str | None = None,
    *,
    keeps_users: bool = True,
    known: Mapping[Timer, Sequence[str]] | None = None,
) -> dict[Timer, list[dict[str, Any]]]:
    """Return the jobs to apply for each timer. Raises ConflictError if a name is taken.

    With ``known``, such a job gets another name, and one with a prefix is found again. It has the
    names that the jobs of moved timers have now; "" for a job that is gone.
    """
    owner = owner_of(host)
    _name_jobs(read, stored, prefix, owner, known)
    for imported in () if keeps_users else read.values():
        for body in imported.bodies:
            body["action"].pop("user", None)
    for user in {timer.units.user for timer in read}:
        own = [it for timer in read if timer.units.user == user for it in read[timer].bodies]
        checks = [{"action": it["check"]} for it in own if "check" in it]
        importing.place(nodes, [*own, *checks], host, run_on, user if keeps_users else "", "timer")
    return {it: [_over_stored(body, stored, owner) for body in read[it].bodies] for it in read}


def disable_commands(timers: Sequence[Timer]) -> Iterator[str]:
    """Yield the commands that switch timers off."""
    for command in dict.fromkeys(_systemctl(timer.units) for timer in timers):
        names = shlex.join(it.name for it in timers if _systemctl(it.units) == command)
        yield f"{command} disable --now {names}"


def _systemctl(units: Directories) -> str:
    if units.account is None:
        return "systemctl"
    is_own = units.account.pw_uid == os.getuid()
    return "systemctl --user" + ("" if is_own else f" --machine {shlex.quote(units.user)}@")


def _name_jobs(
    read: Mapping[Timer, Imported],
    stored: Mapping[str, Any],
    prefix: str | None,
    owner: str,
    known: Mapping[Timer, Sequence[str]] | None,
) -> None:
    """Give the jobs their names and their first state, in place.

    A user's timer gets the user's name in front if its own belongs to another account's timer.
    """
    taken = {name for names in (known or {}).values() for name in names}
    imported = {name: job for name, job in stored.items() if job["owner"] == owner}
    for timer in sorted(read, key=lambda it: it.units.account is not None):
        own = {it for it, job in imported.items() if _is_of(timer, job)}
        recorded = iter((known or {}).get(timer, ()))
        for body in read[timer].bodies:
            if name := next(recorded, ""):
                body["name"] = name
                continue
            name, longer = (
                "-".join(filter(None, (prefix, user, body["name"])))
                for user in ("", timer.units.user)
            )
            is_foreign = name in stored and not _is_of(timer, stored[name])
            is_used = name in taken or (name in stored and name not in own)
            if timer.units.account and (is_used or longer in stored):
                name = longer
            if name not in own and f"{name}{_SUFFIX}" in own - taken:
                name += _SUFFIX
            elif known is not None and name not in own - taken:
                same = (it for it in sorted(own - taken) if _work(stored[it]) == _work(body))
                free = name + _SUFFIX if name in stored or name in taken else name
                name = next((it for it in same if it.endswith(f"-{body['name']}")), free)
            elif is_foreign and not timer.units.account and _user_of_timer(stored[name]):
                message = f"the job `{name}` is from a timer of {_user_of_timer(stored[name])}"
                raise ConflictError(message, hint="add --prefix, or rename that job")
            body["name"] = name
            taken.add(name)
            # Only at first: afterwards the timer is disabled because the job has replaced it.
            if name not in stored and not timer.units.is_enabled(timer.name):
                body["enabled"] = False
                note(f"{timer.name} is not enabled, so `{name}` is disabled")


def _work(job: Mapping[str, Any]) -> str:
    return repr([job["schedule"], *map(job["action"].get, ("argv", "text"))])


def _user_of_timer(job: Mapping[str, Any]) -> str:
    """Return the user whose own timer a job is from; "" for the system's, and for those of 1.0."""
    env = job["action"].get("env", {})
    return str(env.get("LOGNAME", "")) if "XDG_RUNTIME_DIR" in env else ""


def _is_of(timer: Timer, job: Mapping[str, Any]) -> bool:
    """Return whether a stored job with a timer's name can be from that timer."""
    if user := _user_of_timer(job):
        return timer.units.account is not None and user == timer.units.user
    if timer.units.account is None:
        return True
    # Version 1.0 imported a user's timer as its own user, or as root.
    was_of_user = job["action"].get("env", {}).get("LOGNAME") in {timer.units.user, "root"}
    return was_of_user and not Directories(DEFAULT, read_unit).has(timer.name)


def _find(given: Sequence[str]) -> list[Timer]:
    """Return the timers that the arguments name. Raises UsageError."""
    found: dict[tuple[str, bool, str], Timer] = {}
    for text in given:
        try:
            timers = list(_timers_of(text))
        except NotImported as error:
            raise UsageError(str(error)) from None
        if not timers:
            hint = "`systemctl list-timers` shows their names; a template needs an instance"
            raise UsageError(f"{text} has no timers to import", hint=hint)
        found |= {(it.units.user, it.units.account is None, it.name): it for it in timers}
    if len(found) > MAX_TIMERS:
        raise UsageError(f"more than {MAX_TIMERS} timers, the limit for one import")
    return list(found.values())


def _timers_of(text: str) -> Iterator[Timer]:
    path = Path(text)
    if os.path.isdir(path):  # noqa: PTH112 - also False without the right to look
        units = Directories(path, read_unit)
        yield from (Timer(name, units) for name in units.timers())
        return
    name = path.name.removesuffix(".service").removesuffix(".timer") + ".timer"
    is_here = "/" in text or any(Path().glob(f"{name.partition('@')[0]}@.timer"))
    units = Directories(path.parent if is_here or os.path.lexists(name) else DEFAULT, read_unit)
    yield from (Timer(it, units) for it in (units.timers(name) if "@." in name else [name]))


def read_unit(file: Path) -> str:
    """Return the text of a file of systemd. Raises NotImported."""
    try:
        if stat.S_ISFIFO(file.stat().st_mode):  # it would never end
            raise NotImported(f"{file} is not a regular file")
        return decoded(UNIT.read_bytes(file.absolute()))
    except OSError as error:
        raise NotImported(f"can't read {file}: {error.strerror}") from error
    except UsageError as error:
        raise NotImported(error.message) from None


def read_timers(
    timers: Sequence[Timer], host: str, zone: str, *, is_local: bool, keeps_users: bool
) -> tuple[dict[Timer, Imported], list[dict[str, str]]]:
    """Return the timers that can be imported, and the findings, which it also prints."""
    read = {}
    findings = []
    timer_names: dict[tuple[str, str], list[str]] = {}
    for timer in timers:
        try:
            imported = import_timer(timer.name, Manager(host, timer.units, is_local), zone)
            user = imported.bodies[0]["action"].get("user")
            if user and is_local and keeps_users and account_of(user) is None:
                raise NotImported(f"there is no user {user!r} on this machine; see User=")
            said = [("warning", text) for text in imported.warnings]
            if is_local and (check := imported.bodies[0].get("check")):
                in_sandbox = is_sandboxed(state().load(notes=False).directory)
                why = untestable(check, timer.units.account, is_sandboxed=in_sandbox)
                said += [("warning", f"{why}; as a job, each run fails")] if why else []
                imported = imported._replace(untestable=why)
            read[timer] = imported
        except NotImported as error:
            said = [("error", str(error))]
        for level, message in said:
            findings.append({"timer": timer.name, "level": level, "message": message})
            timer_names.setdefault((level, message), []).append(timer.name)
    for (level, message), names in timer_names.items():
        say(f"{level}: {', '.join(names)}: {message}")
    return read, findings


def _over_stored(body: dict[str, Any], stored: Mapping[str, Any], owner: str) -> dict[str, Any]:
    """Return a body with what people added to its job. Raises ConflictError for another's job."""
    from everbell.shapes.job import JobIn
    from everbell.usecases.files.exports import without_defaults

    job = stored.get(body["name"])
    if job is None:
        return body
    if job["owner"] != owner:
        message = (
            f"there is already a job `{body['name']}`, which is not from this machine's timers"
        )
        raise ConflictError(message, hint="add --prefix, or rename that job")
    return with_additions(body, without_defaults(job, JobIn))


def _warn_about_former_parts(
    bodies: Sequence[dict[str, Any]], stored: Mapping[str, Any], owner: str
) -> None:
    """Warn about further jobs of a timer that now needs fewer."""
    names = {body["name"] for body in bodies}
    for name, job in stored.items():
        first, _, number = name.rpartition("-")
        is_part = first in names and number.isdigit() and job["owner"] == owner
        if is_part and name not in names and job["enabled"]:
            say(f"warning: `{name}` still runs; if it came from the same timer, delete it")


def _warn_about_renamed(
    bodies: Sequence[dict[str, Any]], stored: Mapping[str, Any], owner: str
) -> None:
    """Warn about jobs of earlier imports that a new job repeats."""
    added = {_work(body): body["name"] for body in bodies if body["name"] not in stored}
    names = {body["name"] for body in bodies}
    for name, job in stored.items():
        if job["owner"] == owner and name not in names and (new := added.get(_work(job))):
            say(
                f"warning: `{name}` has the same command and schedule as `{new}`; if it came from"
                " the same timer, delete one of them"
            )
