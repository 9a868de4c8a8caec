"""How a job that 1.13 has stored behaves differently in this version. Pure.

The next release replaces these rules with its own. ``docs/how-to/upgrade.md`` has the same cases.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from everbell.domain.attempts.refusals import waits_if_refused
from everbell.domain.jobs.actions import (
    CommandAction,
    ContainerAction,
    HttpAction,
    NotifyAction,
    ScriptAction,
)
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.programs import program_of, runs_python_unbuffered
from everbell.domain.runs.owed import as_planned
from everbell.domain.secrets.shell_text import secrets_in_shell_text

_DETACHING = frozenset({"nohup", "setsid", "ssh-agent", "gpg-agent"})


class Difference(NamedTuple):
    """A change of behaviour. ``effect`` continues a sentence that begins with a job."""

    applies: Callable[[Definition], bool]
    effect: str
    advice: str


def _catches_up_all(job: Definition) -> bool:
    return bool(job.active_schedule) and as_planned(job).misfire.policy != job.misfire.policy


def _queues_overlaps(job: Definition) -> bool:
    return bool(job.active_schedule) and as_planned(job).overlap != job.overlap


def _leaves_programs(job: Definition) -> bool:
    """Return whether a job visibly starts a program in the background, under the default rule."""
    program = program_of(job.action)
    if program is None or program.is_in_container or job.leftovers:
        return False
    if getattr(job.action, "keep_background", False):
        return False
    commands = program.commands() or ()
    return any(command.separator == "&" or command.program in _DETACHING for command in commands)


def _has_secret_in_shell(job: Definition) -> bool:
    return bool(secrets_in_shell_text(getattr(job.action, "argv", ())))


def _cannot_list_directory(job: Definition) -> bool:
    """Return whether a job names a user other than root, and no directory."""
    action = job.action
    if not isinstance(action, CommandAction | ScriptAction):
        return False
    return not action.cwd and action.user not in {None, "", "root"}


def _repeats_refused_call(job: Definition) -> bool:
    has_oauth = isinstance(job.action, HttpAction) and job.action.oauth is not None
    return has_oauth and job.delivery != "at_most_once"


def _is_filed_restart(job: Definition) -> bool:
    is_restart = isinstance(job.action, ContainerAction) and job.action.restart
    return is_restart and bool(job.owner) and job.misfire.policy == "latest"


def _is_filed_alert(job: Definition) -> bool:
    action = job.action
    has_stored_default = isinstance(action, NotifyAction) and action.on == NotifyAction(to=()).on
    return has_stored_default and bool(job.owner)


DIFFERENCES = (
    Difference(
        _catches_up_all,
        "will catch up every missed run, instead of the latest",
        "to drop late runs: `everbell job edit NAME --misfire skip`",
    ),
    Difference(
        _queues_overlaps,
        "will queue a run while the previous one is active, instead of skipping it",
        "to drop late runs: `everbell job edit NAME --misfire skip`",
    ),
    Difference(
        _leaves_programs,
        "will keep idle background programs until the next run, instead of stopping them",
        "to stop them at once: `everbell job edit NAME --leftovers stop`",
    ),
    Difference(
        lambda job: runs_python_unbuffered(job.action),
        "will run Python without its output buffer",
        "if its programs share an output file, give it an empty variable PYTHONUNBUFFERED",
    ),
    Difference(
        _has_secret_in_shell,
        "will fail before the start if the shell would interpret the value of a secret",
        'put the secret into a variable of the job, and write `"$NAME"` in the command',
    ),
    Difference(
        waits_if_refused,
        "will repeat a call that gets the status 429 for up to an hour, before it counts as failed",
        "if the receiver works before it refuses: `everbell job edit NAME --delivery at-most-once`",
    ),
    Difference(
        _cannot_list_directory,
        "will fail if a program lists or opens the empty working directory",
        "to give the job a directory: `everbell job edit NAME --cwd /`",
    ),
    Difference(
        _repeats_refused_call,
        "will repeat a call once with a new token after the status 403",
        "if the receiver works before it refuses: `everbell job edit NAME --delivery at-most-once`",
    ),
    Difference(
        _is_filed_restart,
        "will skip missed restarts after the next apply, unless the file or label names a policy",
        "to keep catching up, set `misfire` to `latest` there",
    ),
    Difference(
        _is_filed_alert,
        "will also report short runs after the next apply, unless the file lists the events",
        "to keep the events, list them in `on` there",
    ),
)
