"""Converts entries of a crontab to jobs, and jobs to a crontab."""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from everbell.compat.crontab.model import Crontab, Entry, Source
from everbell.compat.crontab.parse import split_percent
from everbell.domain.fields import MASK
from everbell.domain.hidden import HIDDEN
from everbell.domain.machines import AT_BOOT

WITH_INPUT = 'printf %s "$2" | "$0" -c "$1"'
"""A shell command that passes its second argument as input to its first, like cron's ``%``."""
CRON_PATH = "/usr/bin:/bin"
CRON_UMASK = "022"


class Choices(msgspec.Struct, frozen=True, kw_only=True):
    """Options of an import.

    ``user`` runs the commands of a user's crontab; with ``as_node``, the node's own user runs all.
    Commands start in ``cwd``, else in HOME from the crontab, else in the user's home directory from
    ``homes``. Policies that are None get Everbell's defaults, not cron's behavior. ``login`` is
    the crontab's user if ``user`` is not given.
    """

    user: str | None = None
    as_node: bool = False
    cwd: str | None = None
    homes: Mapping[str, str] = {}
    misfire: str | None = None
    overlap: str | None = None
    timeout_s: float | None = None
    delivery: str | None = None
    login: str | None = None


def job_bodies(crontab: Crontab, choices: Choices) -> list[dict[str, Any]]:
    """Return the body of a job for each entry, in order."""
    return [_body(entry, choices, crontab.source) for entry in crontab.entries]


def _body(entry: Entry, choices: Choices, source: Source) -> dict[str, Any]:
    body: dict[str, Any] = {
        "name": entry.name,
        "schedule": entry.schedule,
        "timezone": entry.timezone,
        "action": _action(entry, choices, source),
        "delivery": choices.delivery or "at_most_once",
    }
    if entry.schedule == AT_BOOT:
        body |= {"schedule": None, "tags": [AT_BOOT]}
    said = {
        "description": entry.description,
        "jitter": entry.jitter_s,
        "misfire": {"policy": choices.misfire} if choices.misfire else None,
        "overlap": choices.overlap,
        "timeout": choices.timeout_s,
    }
    return body | {name: value for name, value in said.items() if value}


def _action(entry: Entry, choices: Choices, source: Source) -> dict[str, Any]:
    argv = [entry.shell, "-c", entry.command]
    if entry.stdin is not None:
        argv = ["/bin/sh", "-c", WITH_INPUT, entry.shell, entry.command, entry.stdin]
    action: dict[str, Any] = {"kind": "command", "argv": argv}
    user = entry.user or choices.user
    home = entry.env.get("HOME", "")
    cwd = choices.cwd or (home if home.startswith("/") else choices.homes.get(user or ""))
    if cwd:
        action["cwd"] = cwd
    env = {"SHELL": entry.shell}
    if source.dialect == "cron":  # the others pass on their own PATH
        env["PATH"] = CRON_PATH
    if login := user or choices.login:
        env |= {"LOGNAME": login, "USER": login}
    if own_home := choices.homes.get(user or ""):
        env["HOME"] = own_home
    action |= {"env": env | entry.env, "umask": CRON_UMASK, "keep_background": True}
    if user and not choices.as_node:
        action["user"] = user
    return action


# --- from jobs to a crontab ----------------------------------------------------------------------

_FIELDS = re.compile(r"[0-9*][0-9*/,-]*(?: [0-9*][0-9*/,-]*){2}(?: [0-9A-Za-z*][\w*/,-]*){2}\Z")
_WORDS = frozenset(
    {"@hourly", "@daily", "@midnight", "@weekly", "@monthly", "@yearly", "@annually", AT_BOOT}
)
_LAST = re.compile(r"\d+[LW]|\bL\b|LW|H\b|\w+L(?:\s|$)")
_CONTROL = re.compile(rf"[\x00-\x08\x0a-\x1f{HIDDEN}]")
_IMPOSSIBLE = {
    "start_at": "it has a start time",
    "end_at": "it has an end time",
    "exclude": "it has excluded times",
    "jitter": "it has jitter",
    "then": "it starts other jobs",
    "needs": "it waits for other jobs",
    "check": "it has a check",
    "limits": "it has shared limits",
    "data": "it has data",
}
"""Fields without which a job would do something else, and why cron can't run it."""
_LOST = {
    "retry": "retries",
    "timeout": "a timeout",
    "overlap": "an overlap policy",
    "misfire": "a misfire policy",
    "on_failure": "parking",
    "dst": "rules for clock changes",
}
"""Fields that cron ignores."""


def crontab_text(jobs: Sequence[Mapping[str, Any]]) -> str:
    """Return a user's crontab that runs the jobs; comments name those that cron can't run."""
    lines = [
        "# Written by `everbell export --crontab`. Cron mails output, starts a command again while",
        "# it is still running, and doesn't catch up on missed runs.",
    ]
    zone = ""
    for job in sorted(jobs, key=lambda one: str(one.get("timezone", "UTC"))):
        why = _refusal(job)
        if why:
            lines += ["", f"# omitted: {_plain(job['name'])}: {_plain(why)}"]
            continue
        if (own := str(job.get("timezone", "UTC"))) != zone:
            zone = own
            lines += [
                "",
                "# For cronie; Debian's cron uses the time zone of the machine.",
                f"CRON_TZ={own}",
            ]
        lines += ["", f"# {_plain(job['name'])}"]
        lines += [f"# {_plain(line)}" for line in str(job.get("description", "")).splitlines()]
        if lost := [words for name, words in _LOST.items() if job.get(name)]:
            lines.append(f"# without: {', '.join(lost)}")
        lines.append(f"{_when(job)} {command_line(*_command(job['action']))}")
    return "\n".join(lines) + "\n"


def _plain(name: str) -> str:
    return "".join(one if one.isprintable() else " " for one in name)


def _when(job: Mapping[str, Any]) -> str:
    otherwise = AT_BOOT if AT_BOOT in job.get("tags", ()) else ""
    return " ".join(str(job.get("override") or job.get("schedule") or otherwise).split())


def _refusal(job: Mapping[str, Any]) -> str:
    """Return why cron can't run the job; "" if it can."""
    action, when = job["action"], _when(job)
    if action["kind"] != "command":
        return f"its action is of kind {action['kind']}"
    if not job.get("enabled", True):
        return "it is disabled"
    if not when:
        return "it has no schedule"
    if when not in _WORDS and (not _FIELDS.match(when) or _LAST.search(when)):
        return f"cron doesn't support the schedule `{when}`"
    if not job.get("repeat", True):
        return "it runs only once"
    for name, why in _IMPOSSIBLE.items():
        if job.get(name):
            return why
    if job.get("run_on"):
        return f"it chooses its machines (run_on: {job['run_on']})"
    return _command_refusal(action)


def _command_refusal(action: Mapping[str, Any]) -> str:
    """Return why no line of a crontab runs this command; "" if one does."""
    if action.get("user"):
        return f"it runs as {action['user']}, which needs a system crontab"
    values = list(action.get("env", {}).values())
    if any("${secret." in text for text in (*action["argv"], *values)):
        return "it uses secrets"
    if MASK in values:
        return "this credential can't see its variables"
    text, stdin = _command(action)
    if "\n" in text:
        return "its command has several lines"
    if not text.strip() or _CONTROL.search(command_line(text, stdin)):
        return "its command is empty or has control characters"
    if split_percent(command_line(text, stdin)) != (
        text,
        stdin and stdin.removesuffix("\n") + "\n",
    ):
        return "cron would misread a backslash in its command or input"
    return ""


def command_line(command: str, stdin: str | None) -> str:
    """Return a command and its standard input as a crontab has them."""
    return command.replace("%", "\\%") + ("" if stdin is None else "%" + _input(stdin))


def _command(action: Mapping[str, Any]) -> tuple[str, str | None]:
    """Return the text for the shell, and its standard input."""
    argv = list(action["argv"])
    env = _own_variables(action)
    stdin = None
    if len(argv) == 6 and argv[:3] == ["/bin/sh", "-c", WITH_INPUT]:
        stdin = argv[5]
        argv = [argv[3], "-c", argv[4]]
    whole = len(argv) == 3 and argv[:2] == ["/bin/sh", "-c"] and not env
    text = argv[2].strip("\n") if whole else shlex.join(argv)
    if not whole and "=" in argv[0] and not text.startswith("'"):
        text = f"'{argv[0]}'{text.removeprefix(argv[0])}"  # or the shell would set a variable
    if env:
        pairs = " ".join(f"{name}={shlex.quote(value)}" for name, value in env.items())
        text = f"{pairs} {text}"
    if action.get("cwd"):
        text = f"cd {shlex.quote(action['cwd'])} && {text}"
    if action.get("umask") and int(action["umask"], 8) != int(CRON_UMASK, 8):
        text = f"umask {action['umask']}; {text}"
    return text, stdin


def _own_variables(action: Mapping[str, Any]) -> dict[str, str]:
    """Return the variables of an action without those that cron sets itself."""
    env = dict(action.get("env", {}))
    if env.pop("SHELL", None) and env.get("PATH") == CRON_PATH:
        del env["PATH"]
    if "LOGNAME" in env and env["LOGNAME"] == env.get("USER"):
        del env["LOGNAME"], env["USER"]
    return env


def _input(text: str) -> str:
    r"""Return standard input as it is written after the first ``%``.

    Cron adds the last newline itself. Text that ends in blanks keeps its own, because parsers strip
    blanks at the end of a line.
    """
    body = text.removesuffix("\n")
    kept = body if body == body.rstrip() else text
    return kept.replace("%", "\\%").replace("\n", "%")
