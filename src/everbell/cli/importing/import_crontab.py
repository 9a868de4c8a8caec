"""``everbell import crontab``: turns the lines of crontabs into jobs."""

import functools
import shlex
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, get_args

import click

from everbell.cli.api import Api
from everbell.cli.base import Command, Layout, project_option, state, yes_option
from everbell.cli.connection import connect
from everbell.cli.files.apply import send_confirmed
from everbell.cli.importing import crontab_steps, importing
from everbell.cli.importing.beside_original import beside_original_option
from everbell.cli.messages import EXIT_USAGE, note, say
from everbell.cli.output import count, print_json
from everbell.cli.values import DURATION, field_type
from everbell.compat.crontab import (
    Choices,
    Crontab,
    files,
)
from everbell.compat.crontab.model import Dialect
from everbell.core.importing import local_zone
from everbell.domain.errors import UsageError
from everbell.domain.jobs.definition import Definition
from everbell.domain.messages import Do
from everbell.importing.source_files import CrontabReader
from everbell.system import SystemClock
lazy from everbell.cli.importing import watch_crontab
lazy from everbell.usecases.importing.crontab_jobs import Fitted, fit

if TYPE_CHECKING:
    from everbell.shapes.responses import PlanJson, Response

_CRONTAB = Layout(
    {
        "Common options": "--dry-run --user --tz --project --skip-bad --watch --beside-original",
        "Reading the file": "--system --dialect --prefix",
        "How the jobs run": "--cwd --run-on --as-node --timeout --overlap --misfire --delivery",
        "Importing again": "--keep --prune --take-over",
    },
    {
        "See what would be imported": "everbell import crontab /etc/cron.d --dry-run",
        "Import your own, after `crontab -l > mine && crontab -r`": "everbell import crontab mine",
    },
)


class _NoLines(UsageError):
    """A crontab has only comments and variables."""


@click.command(cls=Command, layout=_CRONTAB, is_long_running=True)
@click.argument("file")
@click.option("--user", help="Owner of the crontab; its commands run as this user.")
@click.option("--system", is_flag=True, help="Lines name a user before the command (/etc/crontab).")
@project_option
@click.option("--tz", help="Time zone of the schedules (default: as before, or this machine's).")
@click.option(
    "--prefix",
    help="Prefix for job names that don't begin with it (default in /etc/cron.d: the file's name).",
)
@click.option("--cwd", metavar="DIR", help="Working directory (default: the home directory).")
@click.option("--run-on", metavar="LABEL", help="Machines that run the jobs (default: this one).")
@click.option("--as-node", is_flag=True, help="Run all commands as the node's user.")
@crontab_steps.misfire_option
@crontab_steps.overlap_option
@click.option(
    "--delivery",
    type=field_type(Definition, "delivery"),
    help="Default: a run never starts twice, as under cron. Retries need at-least-once.",
)
@click.option(
    "--dialect",
    type=click.Choice(get_args(Dialect)),
    default="cron",
    help="busybox and supercronic pass % to the shell; supercronic has seconds and years.",
)
@click.option("--timeout", type=DURATION, help="Stop a run after this time, such as 12h.")
@click.option("--dry-run", is_flag=True, help="Only show what would be imported.")
@click.option("--watch", is_flag=True, help="Only monitor: print the crontab with pings added.")
@click.option("--skip-bad", is_flag=True, help="Skip lines that can't be read, import the rest.")
@beside_original_option
@click.option("--keep", is_flag=True, help="Don't disable imported jobs whose lines are gone.")
@click.option("--prune", is_flag=True, help="Remove imported jobs whose lines are gone.")
@click.option(
    "--take-over/--no-take-over",
    default=None,
    help="If jobs were imported from this crontab under another path or user: change them, or "
    "import copies.",
)
@yes_option
@click.option("--no-notes", is_flag=True, help="Print only errors and warnings.")
def crontab(
    file: str,
    user: str | None,
    project: str | None,
    tz: str | None,
    prefix: str | None,
    cwd: str | None,
    run_on: str | None,
    misfire: str | None,
    overlap: str | None,
    delivery: str | None,
    dialect: Dialect,
    timeout: float | None,
    take_over: bool | None,
    *,
    system: bool,
    as_node: bool,
    dry_run: bool,
    watch: bool,
    skip_bad: bool,
    beside_original: bool,
    keep: bool,
    prune: bool,
    no_notes: bool,
    yes: bool,
) -> int | None:
    """Import a crontab: a user's (- = stdin), /etc/crontab, or a directory such as /etc/cron.d.

    Importing again gives each line one job, and disables the jobs whose lines are gone. Jobs belong
    to this host, user and path, so an import never changes the jobs of another crontab. In a
    cluster, and on the machine of an agent, they run on this machine.
    """
    _check_options(file, keep=keep, prune=prune, watch=watch)
    if files.is_spool(Path(file)):
        return _import_spool(file)

    # Read the files, and report their problems. `reader` is cached, because later steps need the
    # text again and stdin can be read only once.
    zone = tz or local_zone()
    now_us = SystemClock().now_us()
    reader = functools.cache(CrontabReader())
    tables, skipped = files.read_crontabs(
        file, reader, zone, prefix, now_us, system=system, dialect=dialect, is_watched=watch
    )
    # With --run-on, the lines may be from another machine, so our cron says nothing about them.
    if not run_on:
        tables = _with_meanings(file, tables, reader)
    notes = not (no_notes or watch)
    # Only a dry run lists the general differences between cron and Everbell.
    if not _can_import(tables, skipped, notes=notes, general=dry_run, skip_bad=skip_bad):
        return EXIT_USAGE
    if prune and any(table.errors for table in tables):
        note("no job is removed, because it could belong to a line that can't be read")
        prune = False

    # Work out whose crontab this is. `is_elsewhere` means that --run-on names another machine, so
    # this machine's time zone, variables and home directories don't apply.
    host, is_elsewhere = importing.machine(run_on, watch=watch)
    if not (tz or is_elsewhere):
        importing.check_zone(zone, is_moving=False)
    owner = files.owner_of(file, host, user)

    if not any(table.entries for table in tables):
        _check_empty(file, tables, prune=prune)

    # `shared` has the fields that all our requests have.
    api = connect(state(), changes=not dry_run)
    project = importing.target_project(api, project)
    shared = importing.request_fields(project, dry_run=dry_run)

    # With --watch, cron goes on running the lines, and the jobs only monitor them.
    if watch:
        watch_crontab.watch(api, tables[0], reader(file), owner, shared)
        return None

    # Turn each line into the body of a job.
    choices = Choices(
        user=user,
        as_node=as_node,
        cwd=cwd,
        misfire=misfire,
        overlap=overlap,
        timeout_s=timeout,
        delivery=delivery and delivery.replace("-", "_"),
        cron=crontab_steps.cron_variables(dialect, is_elsewhere=is_elsewhere),
    )
    nodes = api.call("nodes_list")["data"]
    bodies = crontab_steps.line_jobs(
        tables, file, choices, nodes, host, run_on, is_elsewhere=is_elsewhere
    )

    # Match the lines with the jobs of earlier imports. If neither --tz nor CRON_TZ= sets a line's
    # time zone, its job keeps the stored one. A job whose line `import machine --move` has
    # commented out is `reserved`, so that no other line takes it.
    entries = [entry for table in tables for entry in table.entries]
    without_zone = [index for index, entry in enumerate(entries) if not (tz or entry.has_cron_tz)]
    stored = importing.jobs_by_name(api, project)
    fitted = fit(
        bodies,
        tables,
        stored,
        owner,
        take_over=take_over,
        is_here=not is_elsewhere,
        defaults=crontab_steps.defaults_on(host, nodes),
        disables=True,
        prune=prune,
        has_delivery=delivery is not None,
        reserved=crontab_steps.jobs_of_commented_lines(stored.values(), owner),
        without_zone=without_zone,
        can_mail_users=not is_elsewhere and crontab_steps.can_mail_users_on(host, nodes),
    )

    origins = crontab_steps.origins_of(tables)
    for index, name in fitted.existing.items():
        note(f"{origins[index]} gets no job, because `{name}` already does its work")
    crontab_steps.say_remarks(*fitted.remarks)

    importing.refuse_sandbox(fitted.bodies, stored, host, nodes, is_here=not is_elsewhere)
    is_doubled = not is_elsewhere and crontab_steps.check_live_lines(
        fitted, file, allowed=beside_original, dry_run=dry_run
    )
    if not keep:
        crontab_steps.confirm_disabling(fitted.lineless.gone, yes=yes, dry_run=dry_run)
    answer = _apply(api, fitted, tables, shared, keep=keep, prune=prune, yes=yes)
    _show_import(answer, fitted.bodies, tables, skipped)
    if state().form == "table" and answer["data"]["applied"] and answer["data"]["added"]:
        _say_next_steps("" if no_notes else file, is_doubled=is_doubled)
    return None


def _check_options(file: str, *, keep: bool, prune: bool, watch: bool) -> None:
    if prune and (keep or watch):
        raise UsageError(f"{'--keep' if keep else '--watch'} and --prune can't be combined")
    if watch and file != "-" and Path(file).is_dir():
        raise UsageError("--watch prints one crontab", hint="name a file, not a directory")


def _apply(
    api: Api,
    fitted: Fitted,
    tables: Sequence[Crontab],
    shared_fields: Mapping[str, Any],
    *,
    keep: bool,
    prune: bool,
    yes: bool,
) -> Response[PlanJson]:
    """Store or plan the jobs of a crontab, and its alerts. Raises ApiError, UsageError, Abort."""
    owner = fitted.owner
    without_line = fitted.lineless.bodies(keep=keep)
    # --prune removes the owner's jobs that aren't in the request, so add the moved ones: their
    # lines are comments, but they must keep running.
    if prune:
        project = shared_fields.get("project")
        without_line += crontab_steps.moved_jobs(api, owner, project, fitted.bodies)
    request = {**shared_fields, "jobs": [*fitted.bodies, *without_line], "owner": str(owner)}
    request |= {"prune": prune, "take_over": fitted.take_over}

    all_origins = enumerate(crontab_steps.origins_of(tables))
    origins = [origin for index, origin in all_origins if index not in fitted.existing]
    origins += [f"job `{body['name']}`" for body in without_line]
    answer = send_confirmed(api, request, origins, yes=yes)

    importing.note_delayed_slots(answer, fitted.bodies)
    crontab_steps.add_alerts(api, fitted.alerts, shared_fields)
    return answer


def _with_meanings(
    file: str, tables: Sequence[Crontab], reader: Callable[[str], str]
) -> list[Crontab]:
    """Add warnings about the lines that this machine's cron reads differently."""
    is_folder = file != "-" and Path(file).is_dir()
    return [
        files.with_meanings(table, reader(table.source.name if is_folder else file))
        for table in tables
    ]


def _import_spool(directory: str) -> int | None:
    """Import each user's file of cron's own directory, with the options of this command."""
    context = click.get_current_context()
    if context.params["user"] or context.params["system"]:
        raise UsageError(f"{directory} has the crontabs of users", hint="omit --user and --system")
    paths = files.spool_files(Path(directory))
    if not paths:
        raise UsageError(f"{directory} has no crontabs")
    codes = []
    for path in paths:
        try:
            codes.append(context.invoke(crontab, **context.params | {"file": str(path)}))
        except _NoLines as error:
            note(error.statement)
    if not codes:
        raise UsageError(f"{directory} has no lines to import")
    return next(filter(None, codes), None)


def _can_import(
    tables: Sequence[Crontab], skipped: Sequence[str], *, notes: bool, general: bool, skip_bad: bool
) -> bool:
    """Print the findings, and return whether the import continues.

    ``general``: also print the findings that are true of every crontab.
    """
    errors = [error for table in tables for error in table.errors]
    if state().form == "table" or errors:
        crontab_steps.report(tables, skipped, notes=notes, general=general)
    if errors and not skip_bad:
        say(f"error: can't read {count(len(errors), 'line')}; nothing is imported")
        say("hint: fix them, or add --skip-bad to import the rest")
    return skip_bad or not errors


def _show_import(
    answer: Response[PlanJson],
    bodies: Sequence[dict[str, Any]],
    tables: Sequence[Crontab],
    skipped: Sequence[str],
) -> None:
    """Print the result of importing crontabs."""
    if state().form != "table":
        findings = crontab_steps.findings_of(tables)
        data = {**answer["data"], "findings": findings, "jobs": bodies, "skipped": skipped}
        print_json({**answer, "data": data})
        return
    importing.show_jobs(answer, bodies, fields=True)
    if error_count := sum(len(table.errors) for table in tables):
        say(f"not imported: {count(error_count, 'line')} with an error (see above)")


def _say_next_steps(file: str, *, is_doubled: bool) -> None:
    """Say what to do after jobs were added. ``is_doubled``: this machine's cron runs their lines.

    Unless ``file`` is "", also print the command that lists how the jobs differ from cron.
    """
    if is_doubled:
        say("next: remove the imported lines from the crontab (`crontab -e`), or they run twice")
    else:  # the cron of another machine, or one that is stopped now
        say("if any cron still has these lines, remove them there, or they run twice")
    if file:
        say(t"`{_dry_run_command(file)}` lists the differences from cron")


def _dry_run_command(file: str) -> Do:
    """Return the current import as a dry run. Its options decide how the file is read."""
    values = click.get_current_context().params
    words = ["import", "crontab", file]
    for option in crontab.params:
        value = values.get(option.name or "")
        if not isinstance(option, click.Option) or value is None or value == option.default:
            continue
        if not option.is_flag:
            words += [option.opts[0], str(value)]
        elif value:
            words.append(option.opts[0])
        else:
            words += option.secondary_opts
    return Do(shlex.join([*words, "--dry-run"]))


def _check_empty(file: str, tables: Sequence[Crontab], *, prune: bool) -> None:
    """Raise UsageError for a crontab without jobs, unless it is there to remove them all."""
    if not prune:
        raise _NoLines(f"{file} has no lines to import", hint="crontab -l > FILE writes yours")
    if all(table.is_blank for table in tables):
        message = f"{'stdin' if file == '-' else file} is empty: did the command before it fail?"
        hint = "to remove all jobs of this crontab, import one that contains only a comment"
        raise UsageError(message, hint=hint)
