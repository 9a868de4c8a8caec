"""``everbell service uninstall``: stops and removes a service, and gives cron its jobs back."""

import contextlib
import os
import time
from collections.abc import Sequence

import click

from everbell.cli.base import Command, yes_option
from everbell.cli.importing.moving import cron_minute
from everbell.cli.messages import can_ask, confirm, note, plain, say
from everbell.cli.output import count
from everbell.cli.server import service_host as host
from everbell.cli.server import service_unit
from everbell.cli.server.service_uninstall_plan import (
    JobEffects,
    UninstallPlan,
    moved_to,
    plan_uninstall,
    read_jobs,
    some_names,
)
from everbell.cli.server.service_unit import Service
from everbell.domain.errors import ConflictError, UsageError
from everbell.domain.messages import Do
from everbell.importing import record


@click.command("uninstall", cls=Command, is_long_running=True)
@click.option("--agent", is_flag=True, help="Uninstall the agent.")
@click.option(
    "--restore/--no-restore",
    default=None,
    help="Re-enable what `import machine --move` disabled (default: ask; with -y: yes).",
)
@click.option("--delete-data", is_flag=True, help="Also delete its directory, settings and user.")
@click.option("--dry-run", is_flag=True, help="Only show the steps.")
@yes_option
def uninstall(
    *, agent: bool, restore: bool | None, delete_data: bool, dry_run: bool, yes: bool
) -> None:
    """Stop the service and remove it; its data stays.

    It shows the steps and the jobs that will stop first, and offers to restore the crontab lines
    and timers that `import machine --move` switched off.
    """
    if os.geteuid() != 0:
        hint = "sudo everbell service uninstall"
        if agent:
            hint += " --agent"
        raise UsageError("only root can uninstall a service", hint=hint)
    service = service_unit.AGENT if agent else service_unit.NODE
    moved = moved_to(service)
    if not (service.unit.exists() or moved or (delete_data and service.home.exists())):
        say(f"{service.unit.name} is not installed; nothing to change")
        return
    snapshot = read_jobs(service, changes=not dry_run)
    # These two warnings come first, because they may change the answer to the next question.
    if snapshot.error is not None:
        say(f"warning: can't read the jobs: {snapshot.error}")
    _warn("stopped after execution.shutdown_grace if still running", snapshot.running_names)
    if moved and restore is None and not (yes or dry_run) and can_ask():
        names = some_names([original.name for original in moved])
        restore = click.confirm(f"Switch {names} on again?", default=True, err=True)
    plan = plan_uninstall(
        service, moved, snapshot, restore=restore is not False, delete_data=delete_data
    )
    _print_plan(plan)
    if dry_run:
        return
    confirm("Continue?", yes=yes)
    _carry_out(plan)
    _print_result(service)


def _print_plan(plan: UninstallPlan) -> None:
    # The move created a job that checks the originals, and we have no API to delete it with.
    if plan.leaves_watcher:
        note("on the server, delete the job that checks this machine's moved originals")
    for step in plan.steps:
        say(f"will {plain(step.text)}")
    _print_effects(plan.effects)


def _print_effects(effects: JobEffects) -> None:
    # If some jobs go back to cron, the messages below are about the "other" jobs.
    other = "other " if effects.restored or effects.with_similar_line else ""
    if effects.restored:
        say(f"cron and systemd will run again: {some_names(effects.restored)}")
    _warn("cron has only a similar line for these jobs, not their own", effects.with_similar_line)
    if effects.all_others_stop:
        among = f", including {some_names(effects.stopped)}" if effects.stopped else ""
        say(f"warning: all {other}jobs of this machine will stop{among}")
        return
    _warn("systemd may start a timer with a boot trigger at once", effects.with_boot_trigger)
    _warn("a slot that still waits for its random delay won't run", effects.with_jitter)
    _warn("edited since the move, but restored as they were", effects.edited)
    _warn(f"{count(len(effects.stopped), 'job')} will stop", effects.stopped)
    if not effects.stopped:
        say(f"no {other}job will stop")
    if effects.edited or effects.stops_scheduled_job:
        say(t"  hint: `{Do('export --crontab --system')}` writes jobs as a crontab;")
        say("  after the uninstall, call the program by its full path")


def _warn(text: str, job_names: Sequence[str]) -> None:
    if job_names:
        say(f"warning: {text}: {some_names(job_names)}")


def _carry_out(plan: UninstallPlan) -> None:
    with record.locked() if plan.moved else contextlib.nullcontext():
        if plan.moved != moved_to(plan.service):
            raise ConflictError("jobs were moved meanwhile", hint="run this command again")
        if any(step.kind is host.StepKind.RESTORE for step in plan.steps):
            # Get past the start of a minute first, when cron starts its jobs. If the service has to
            # stop before the restore, neither runs jobs in between, so that gap should be short.
            cron_minute.wait_for_quiet()
        began = time.strftime("%H:%M:%S")
        for step in plan.steps:
            step.do()
        ended = time.strftime("%H:%M:%S")
        _warn(f"a slot between {began} and {ended} may have run nowhere", plan.jobs_with_gap)


def _print_result(service: Service) -> None:
    say(f"{service.unit.name} is uninstalled")
    if service.is_agent:
        note(t"on the server, `{Do('agent remove NAME')}` revokes its credential")
    if service.home.exists():
        note(
            f"{service.home} is kept; `service install` uses it again, and --delete-data deletes it"
        )
    if record.directory().exists():
        note(f"{record.directory()} keeps the record of the move, and copies of the crontabs")
    note(f"the program stays: {host.own_program()}")
