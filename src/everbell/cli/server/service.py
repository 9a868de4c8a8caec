"""``everbell service install``: from an installed package to a running service."""

import os

import click

from everbell.cli.agents import JOIN, allow_http_option
from everbell.cli.base import LazyGroup
from everbell.cli.messages import confirm, note, say
from everbell.cli.server import service_host as host
from everbell.cli.server import service_unit
from everbell.cli.server.service_host import StepKind
from everbell.cli.server.service_install_plan import (
    InstallPlan,
    plan_install,
    restart_reminder,
    run_as_service,
)
from everbell.config.service import config_in
from everbell.domain.amounts import some
from everbell.domain.errors import UsageError

LAZY = {
    "uninstall": (
        "everbell.cli.server.service_uninstall:uninstall",
        "Stop the service and remove it; its data stays.",
    )
}


@click.group(cls=LazyGroup, lazy=LAZY)
def service() -> None:
    """Run Everbell as a systemd service."""


@service.command("install", is_long_running=True)
@click.option("--agent", is_flag=True, help=f"Install an agent; {JOIN} has its token.")
@allow_http_option
@click.option(
    "--sandbox/--no-sandbox",
    default=None,
    help="Restrict jobs (default), or give them the same privileges as under cron.",
)
@click.option("--dry-run", is_flag=True, help="Only show what is missing.")
@click.option("--yes", "-y", is_flag=True, help="Don't ask.")
def install(
    *, agent: bool, allow_http: bool, sandbox: bool | None, dry_run: bool, yes: bool
) -> None:
    """Create the user, directory, configuration and unit of a service, and start it.

    It shows the steps first, and keeps everything that exists, except the unit of an older version.
    """
    if allow_http and not agent:
        raise UsageError("--allow-http is only for agents", hint="add --agent")
    if os.geteuid() != 0:
        hint = f"sudo {JOIN}=TOKEN {host.own_program()} service install --agent"
        raise UsageError(
            "only root can install a service",
            hint=hint if agent else f"sudo {host.own_program()} service install",
        )
    chosen = service_unit.AGENT if agent else service_unit.NODE
    plan = plan_install(chosen, sandbox=sandbox, allow_http=allow_http)
    _print_plan(plan)
    if dry_run:
        return
    if plan.steps:
        confirm("Continue?", yes=yes)
    _carry_out(plan)
    _print_result(plan)


def _print_plan(plan: InstallPlan) -> None:
    if plan.keeps_edited_unit:
        note(
            f"keeping {plan.service.unit}, which differs from this version's; to get a new one"
            " without your edits, move it away and run this command again"
        )
    # This continues the note above: "it" is the edited unit that we keep.
    if plan.missing_restart_lines:
        note(
            "with it, a restart stops running jobs. To change that, `systemctl stop everbell`,"
            " add these lines with `systemctl edit everbell`, and start it again:"
        )
        for line in plan.missing_restart_lines:
            say(f"    {line}")
    if plan.stops_node:
        say(
            "warning: the node must stop once to get the new unit; jobs that are still running"
            " after execution.shutdown_grace are stopped"
        )
    if (names := plan.running_jobs) is not None:
        say(f"running now: {some(names) or 'no job'}")
    for step in plan.steps:
        say(f"will {step.text}")
    if plan.unused_database:
        say(f"warning: the service starts empty, because {plan.unused_database}")
        # "them" are the jobs of the current directory, which the warning has just named.
        say("hint: to keep them, follow docs/how-to/deploy.md#turn-a-node-into-a-service instead")
    if not plan.steps:
        say("the service is installed; nothing to change")


def _carry_out(plan: InstallPlan) -> None:
    # If we are interrupted before the restart, this file makes the next install plan it again.
    reminder = restart_reminder(plan.service)
    if any(step.kind is StepKind.RESTART for step in plan.steps):
        reminder.touch()
    for step in plan.steps:
        step.do()
    reminder.unlink(missing_ok=True)


def _print_result(plan: InstallPlan) -> None:
    home = plan.service.home
    if not host.SYSTEMD.is_dir():
        note(f"systemd isn't running, so start it yourself, as {plan.service.user} in {home}")
    config = config_in(home)
    if plan.service.is_agent:
        say(f"settings: {config} · log: journalctl -u {plan.service.unit.stem}")
        return
    say(f"settings: {config} · log: journalctl -u everbell · commands: sudo everbell status")
    say("this link signs in to the dashboard once; `sudo everbell open` prints another one")
    click.echo(run_as_service(plan.service, plan.program, "open").strip())
