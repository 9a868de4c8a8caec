"""The steps that ``everbell import crontab`` and ``everbell import machine`` share.

``line_jobs`` turns each crontab line into the request body of a job. ``crontab_jobs.fit`` then
*fits* these to the stored jobs: a line that was imported before gets the name of its job, and keeps
what users have added to it, such as a timeout. A new line gets a free name.

A *move* (``import machine --move``) also comments the imported lines out, and gives their jobs the
tag ``MOVED_TAG``. A later import no longer sees those lines, but must leave their jobs alone.
"""

import os
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain
from itertools import count as numbers
from typing import TYPE_CHECKING, Any

import click
from msgspec.structs import replace

from everbell.cli.api import Api
from everbell.cli.base import state
from everbell.cli.importing import importing
from everbell.cli.importing.beside_original import check_beside_original
from everbell.cli.messages import can_ask, caret_lines, confirm, note, plain, say
from everbell.cli.output import count
from everbell.cli.values import field_type
from everbell.client.errors import Forbidden, Invalid
from everbell.compat.crontab import Choices, Crontab, Finding, Owner, files, job_bodies
from everbell.compat.crontab.environment import UNKNOWN, CronEnvironment, cron_environment
from everbell.compat.crontab.model import Dialect
from everbell.domain.errors import UsageError
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Misfire
from everbell.domain.jobs.tags import MOVED_TAG, tag_facts
from everbell.domain.machines.machines import commands_user
from everbell.domain.messages import Do, Message, Text, joined
lazy from everbell.bootstrap.local_mail import can_mail_local_users
lazy from everbell.compat.crontab.live import OWN_CRONTAB
lazy from everbell.compat.crontab.reimport import follow_renames, renames_of
lazy from everbell.importing import originals, record
lazy from everbell.shapes.job_forms import JobIn
lazy from everbell.usecases.files.exports import without_defaults
lazy from everbell.usecases.importing.crontab_jobs import (
    Fitted,
    Remark,
    about_variables,
    new_alert,
    no_alert,
)
lazy from everbell.usecases.importing.doubled_lines import doubled_lines
lazy from everbell.usecases.importing.same_work import Defaults

if TYPE_CHECKING:
    from everbell.shapes.responses import JobJson, NodeJson

misfire_option = click.option(
    "--misfire",
    type=field_type(Misfire, "policy"),
    help="Runs missed while no node was up: run none, the latest, or all (default: as before; a"
    " new job starts within its minute or not at all).",
)
overlap_option = click.option(
    "--overlap", type=field_type(Definition, "overlap"), help="If the previous run is still active."
)


def cron_variables(dialect: Dialect, *, is_elsewhere: bool) -> CronEnvironment:
    """Return the variables that cron gives its commands, and print what to know about them.

    ``is_elsewhere``: --run-on names another machine, whose files we can't read.
    """
    environment = UNKNOWN if is_elsewhere else cron_environment()
    if dialect == "cron":
        say_remarks(*about_variables(environment, is_here=not is_elsewhere))
    return environment


def line_jobs(
    crontabs: Sequence[Crontab],
    file: str,
    choices: Choices,
    nodes: Sequence[NodeJson],
    host: str,
    run_on: str | None = None,
    *,
    is_elsewhere: bool = False,
) -> list[dict[str, Any]]:
    """Return a job for each line of a file or directory, with its user and its machine.

    ``is_elsewhere``: the jobs run on another machine, whose home directories we don't know.
    """
    # Whose crontab this is. Unless --user or a line names a user, it gives LOGNAME, USER and HOME.
    login = files.user_of(file)
    homes = {} if is_elsewhere else files.home_directories(crontabs, choices.user or login)
    choices = replace(choices, homes=homes, login=login)
    bodies = [body for crontab in crontabs for body in job_bodies(crontab, choices)]

    # The user that runs the commands. With --as-node there is none, so the node's default applies.
    account = "" if choices.as_node else choices.user or login
    importing.assign_machine_and_user(nodes, bodies, host, run_on, account, "crontab")
    return bodies


def origins_of(crontabs: Sequence[Crontab]) -> list[str]:
    """Return the file and line of each job."""
    return [
        f"{crontab.source.name}:{entry.line}" for crontab in crontabs for entry in crontab.entries
    ]


def defaults_on(host: str, nodes: Sequence[NodeJson]) -> Defaults:
    """Return the machine and the user of the jobs that name none, as seen from ``host``."""
    # Such jobs run on any node, but never on an agent.
    servers = [node for node in nodes if "agent" not in node["roles"]]
    if host not in ({node["host"] for node in servers} or {state().host()}):
        return Defaults(run_on="", user="")
    return Defaults(f"host={host}", commands_user(importing.user_labels_on(host, servers)))


def can_mail_users_on(host: str, nodes: Sequence[NodeJson]) -> bool:
    """Return whether an alert reaches the users of this machine. Agents send no messages."""
    has_node = bool(defaults_on(host, nodes).run_on)
    return has_node and can_mail_local_users(state().load(notes=False).settings)


def check_live_lines(fitted: Fitted, file: str, *, allowed: bool, dry_run: bool) -> bool:
    """Return whether this machine's cron still runs lines whose jobs the import would start.

    If so, it asks first, unless ``allowed`` is set. A dry run only warns. Raises UsageError, Abort.
    """
    doubled = doubled_lines(fitted)
    if doubled is None:
        return False
    hint = Message(t"{_how_to_move(file, doubled.places)}; to run both, add --beside-original")
    if dry_run or not allowed:
        check_beside_original(doubled.message, hint, dry_run=dry_run)
    return True


def _how_to_move(file: str, places: Sequence[str]) -> Text:
    """Return the steps with which the lines in ``places`` leave cron, and none is lost."""
    move = Do("import machine --move")
    if os.geteuid() == 0:
        return Message(t"`{move}` imports this machine's crontabs, and switches their lines off")
    if list(places) != [OWN_CRONTAB]:
        return Message(
            t"as root, `{move}` imports this machine's crontabs, and switches their lines off"
        )
    if file != "-":
        return "remove these lines with `crontab -e`, and then run this command again"
    # In a file that was imported before, the lines would count as edits of that file's jobs.
    names = chain(["my.crontab"], (f"my-{number}.crontab" for number in numbers(2)))
    name = next(name for name in names if not os.path.lexists(name))
    return Message(
        t"save the lines with `crontab -l > {name}`, remove them with `crontab -r`, and then run"
        t" `{Do(f'import crontab {name}')}` with the same options"
    )


def confirm_disabling(gone: Sequence[Mapping[str, Any]], *, yes: bool, dry_run: bool) -> None:
    """Name the jobs whose lines are gone, and ask before disabling them.

    Raises UsageError if there is no terminal to ask on, and Abort if the person does not agree.
    """
    for body in gone:
        say(f"`{plain(body['name'])}` has no line any more, and will be disabled")
    if not gone or dry_run or yes:
        return
    jobs = count(len(gone), "job")
    if not can_ask():
        hint = "add --yes to agree, or --keep to let jobs without a line continue"
        raise UsageError(f"the import would disable {jobs}; nothing is imported", hint=hint)
    confirm(f"Disable {jobs}? (--keep lets jobs without a line continue)", yes=False)


def jobs_of_commented_lines(stored: Iterable[JobJson], owner: Owner) -> set[str]:
    """Return the names of a crontab's moved jobs whose line is still commented out.

    Such a job already has a line, so an import must not match it with another, even an identical
    one.
    """
    names = {
        job["uuid"]: job["name"]
        for job in stored
        if job["owner"] == str(owner) and tag_facts(job["tags"]).is_moved
    }
    if not names:
        return set()

    # The tag only says that a job was moved. The record of the move lets us find its line today.
    moves = [move for move in record.load() if any(job.uuid in names for job in move.jobs)]
    jobs_off = [job for move in moves for job in originals.jobs_off(move)]
    return {names[job.uuid] for job in jobs_off if job.uuid in names}


def moved_jobs(
    api: Api, owner: Owner, project: str | None, lines: Sequence[Mapping[str, Any]]
) -> list[dict[str, Any]]:
    """Return the bodies of the crontab's moved jobs, to be sent unchanged along with ``lines``.

    ``--prune`` removes the owner's jobs that aren't in the request. That would include a moved job,
    whose line is a comment, and its command would then run nowhere.
    """
    # Without a `project`, the lines go to "default", but we search all projects for moved jobs.
    # Leave out a job that `lines` already has, which takes the same name and the same project.
    query = {"owner": str(owner), "tag": MOVED_TAG}
    ids_in_project = {job["id"] for job in importing.stored_jobs(api, project or "default", query)}
    new_names = renames_of(lines)
    names = {line["name"] for line in lines} | new_names.keys()
    bodies = [
        without_defaults(job, JobIn) | {"project": job["project"]}
        for job in importing.stored_jobs(api, project, query)
        if "copy_of" not in job and not (job["id"] in ids_in_project and job["name"] in names)
    ]
    for body in bodies:
        follow_renames(body, new_names)
    return bodies


def add_alerts(api: Api, alerts: Sequence[dict[str, Any]], body: Mapping[str, Any]) -> None:
    """Create the alerts that MAILTO asks for, and warn about each one that is refused."""
    for alert in alerts:
        try:
            api.call("jobs_apply", body={**body, "jobs": [alert]})
        except (Invalid, Forbidden) as error:
            problem = error.fields[0] if error.fields else error
            say_remarks(no_alert(alert, problem.message, problem.hint))
        else:
            say_remarks(new_alert(alert, dry_run=body["plan"]))


def say_remarks(*remarks: Remark) -> None:
    """Print remarks with their hints."""
    for remark in remarks:
        text = joined("; ", filter(None, (remark.message, remark.option)))
        if remark.level == "note":
            note(text)
        else:
            say(t"warning: {text}")
        if remark.hint:
            say(t"  hint: {remark.hint}")


def report(
    crontabs: Sequence[Crontab], skipped: Sequence[str], *, notes: bool, general: bool
) -> None:
    """Print the findings about the files; the same finding on several lines is printed once.

    ``skipped`` are the files that cron ignores because of their names. Without ``notes``, only
    warnings and errors are printed. ``general`` adds the findings that are true of every crontab.
    """
    printed: set[Text] = set()
    for crontab in crontabs:
        groups: dict[tuple[str, Text, str], list[Finding]] = {}
        for notice in crontab.findings:
            is_specific = notice.line or notice.level == "error"
            is_new = is_specific or (general and notice.message not in printed)
            if is_new and (notes or notice.level != "note"):
                groups.setdefault((notice.level, notice.message, notice.text), []).append(notice)
                printed.add(notice.message)
        for group in groups.values():
            _say_findings(crontab, group)
    if notes:
        for name in skipped:
            note(f"{name} is skipped, as cron does, because of its name")


def _say_findings(crontab: Crontab, equal_findings: Sequence[Finding]) -> None:
    """Print the first of equal findings, with the line numbers of all."""
    first = equal_findings[0]
    line_numbers = ",".join(str(notice.line) for notice in equal_findings)
    origin = f"{crontab.source.name}:{line_numbers}: " if first.line else ""
    say(t"{first.level}: {origin}{first.message}")
    if first.text:
        for line in caret_lines(first.text, first.column - 1):
            say(f"  {line}")
    if first.hint:
        say(t"  hint: {first.hint}")


def finding(file: str, notice: Finding) -> dict[str, Any]:
    """Return a finding for JSON output."""
    return {
        "file": file,
        "line": notice.line,
        "column": notice.column,
        "level": notice.level,
        "code": notice.code,
        "message": notice.message,
        "hint": notice.hint,
    }


def findings_of(crontabs: Sequence[Crontab]) -> list[dict[str, Any]]:
    """Return the findings about crontabs for JSON output."""
    return [finding(table.source.name, notice) for table in crontabs for notice in table.findings]
