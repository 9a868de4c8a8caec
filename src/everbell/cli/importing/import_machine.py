"""``everbell import machine``: all crontabs and timers of this machine, in one plan."""

from __future__ import annotations

import contextlib
import os
import shlex
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, get_args

import click
from msgspec.structs import replace

from everbell.cli.api import Api
from everbell.cli.base import Command, Layout, project_option, state, yes_option
from everbell.cli.connection import connect
from everbell.cli.importing import crontab_steps, import_systemd, importing
from everbell.cli.importing.moving import drift, notices, originals, record, rewritten, sources
from everbell.cli.importing.moving import move as moves
from everbell.cli.importing.moving.plan import Plan
from everbell.cli.importing.moving.sources import Sources
from everbell.cli.importing.moving.watcher import Watcher
from everbell.cli.messages import (
    EXIT_FAILED,
    EXIT_USAGE,
    UsageError,
    can_ask,
    confirm,
    note,
    plain,
    say,
)
from everbell.cli.output import count, print_answer, print_json, some
from everbell.client.errors import ClientError
from everbell.compat.crontab import Choices, files
from everbell.compat.crontab.installed import KnownCron, installed_cron
from everbell.core.importing import local_zone
from everbell.domain.errors import ConflictError
from everbell.telemetry.clock import SystemClock

COLUMNS = [(it.upper(), it) for it in ("change", "job", "user", "schedule", "source")]
_LAYOUT = Layout(
    {
        "Common options": "--dry-run --move --include --exclude --skip-bad --project",
        "Crontab lines": "--overlap --misfire --dialect",
        "After a move": "--accept",
    },
    {
        "See the plan": "everbell import machine --dry-run",
        "Move with cron's rules": "everbell import machine --move --overlap allow --misfire skip",
    },
)


@click.command("machine", cls=Command, layout=_LAYOUT)
@click.option("--move", is_flag=True, help="Also switch the originals off; no slot runs twice.")
@click.option(
    "--include", metavar="NAME", multiple=True, help="Also import this file or timer of a package."
)
@click.option("--exclude", metavar="NAME", multiple=True, help="Leave this file or timer alone.")
@project_option
@crontab_steps.overlap_option
@crontab_steps.misfire_option
@click.option(
    "--dialect",
    type=click.Choice(get_args(KnownCron)),
    help="The cron that reads the crontabs (default: the installed one).",
)
@click.option("--dry-run", is_flag=True, help="Only show the plan.")
@click.option("--skip-bad", is_flag=True, help="Leave what can't be read, import the rest.")
@click.option(
    "--accept",
    metavar="NAME",
    multiple=True,
    help="Import nothing; accept what `doctor` reports about this moved job, file or timer.",
)
@yes_option
def machine(**given: Any) -> int | None:
    """Import all users' crontabs, /etc/crontab, /etc/cron.d and the enabled timers.

    What packages installed stays where it is. Without --move, nothing changes outside Everbell.
    `everbell service uninstall` restores what --move switched off.
    """
    if os.geteuid() != 0:
        hint = "use sudo; `crontab -l | everbell import crontab -` imports your own"
        raise UsageError("only root can read all crontabs and timers", hint=hint)
    if given["accept"]:
        if given["move"] or given["dry_run"]:
            raise UsageError("--accept can't be combined with --move or --dry-run")
        with record.locked():
            drift.accept(given["accept"])
        return None
    host, _ = importing.machine(None, watch=False)
    api = connect(state(), changes=not given["dry_run"])
    is_moving = given["move"] and not given["dry_run"]
    with _moving() if is_moving else contextlib.nullcontext():
        if interrupted := record.unfinished(record.load()):
            say(f"warning: {plain(interrupted[0])}")
            if is_moving:
                _finish_earlier(api, host, yes=given["yes"])
            else:
                say(f"  hint: {interrupted[1]}")
        return _import(api, host, given)


@contextlib.contextmanager
def _moving() -> Iterator[None]:
    """Keep other moves out, and say what is left to do if this one ends early."""
    with record.locked():
        before = record.load()
        try:
            yield
        finally:
            if (now := record.load()) != before and (left := record.unfinished(now)):
                say(f"warning: {plain(left[0])}\n  hint: {left[1]}")


def _import(api: Api, host: str, given: Mapping[str, Any]) -> int | None:
    zone = local_zone()
    dry_run = given["dry_run"]
    cron = given["dialect"] or installed_cron()
    found = Sources(given["include"], given["exclude"], zone, SystemClock().now_us(), cron)
    read = [it.crontab for it in found.tables]
    # The other findings follow the plan, where they can name their jobs.
    errors = [replace(crontab, findings=crontab.errors) for crontab in read]
    crontab_steps.report(errors, (), notes=False, general=False)
    if any(it.entries for it in read) and (limits := sources.files_with_limits()):
        names = plain(", ".join(map(str, limits)))
        say(f"warning: jobs get the node's resource limits, not those in {names}")
        say("  hint: put `ulimit` in front of a command that depends on one")
    timers, findings = import_systemd.read_timers(
        list(found.links), host, zone, is_local=True, keeps_users=True
    )
    bad = {sources.label(it) for it in found.links if it not in timers}
    bad |= {f"{it.source.name}:{one.line}" for it in read for one in it.errors}
    if bad and not given["skip_bad"]:
        say(f"error: can't import {plain(', '.join(sorted(bad)))}; nothing is imported")
        say("hint: fix that, or add --skip-bad to leave it where it is and import the rest")
        return EXIT_USAGE
    found.stays |= dict.fromkeys(sorted(bad), "can't be imported")
    policies = Choices(overlap=given["overlap"], misfire=given["misfire"])
    plan = Plan(api, found, timers, host, given["project"], policies)
    if given["move"]:
        rewritten.refuse_stopped_lines(plan, found)
    answer = plan.send(dry_run=True)  # no batch is stored unless all are valid
    if not (dry_run or given["move"]):
        answer = plan.send(dry_run=False)
    if dry_run or not given["move"]:
        plan.add_alerts(dry_run=dry_run)
    rows = _rows(plan, answer)
    if state().form == "table":
        _show(rows, found, answer)
    findings += notices.show(plan, found, policies, answer.get("notes", ()))
    watcher = Watcher(api, plan.nodes, host, given["project"])
    has_moved = any(original.is_on(moves.server()) for original in record.load())
    loose = _announce(api, watcher, given) if rows or has_moved else []
    is_whole = True
    is_moving = given["move"] and not dry_run
    if not rows:
        say("there is nothing to import")
        # A script that repeats a finished move needs no --yes.
        if (
            is_moving
            and has_moved
            and (loose or watcher.is_missing)
            and (given["yes"] or can_ask())
        ):
            confirm("Make these changes to the earlier move?", yes=given["yes"])
            watcher.add()
            _switch_off(loose)
    elif is_moving:
        is_whole = _move(api, plan, found, host, given, watcher)
        _switch_off(loose)
        answer["data"]["applied"] = True
    elif not dry_run:
        _say_how_to_switch_off(plan, found, given)
    if state().form != "table":
        lines = [crontab_steps.finding(it, one) for it in read for one in it.findings]
        answer["data"] |= {"jobs": rows, "stays": found.stays, "findings": [*lines, *findings]}
        print_json(answer)
    return None if is_whole else EXIT_FAILED


def _announce(api: Api, watcher: Watcher, given: Mapping[str, Any]) -> list[record.Original]:
    """Say what a move does besides its jobs, and return the timers that it switches off again."""
    if not (given["move"] or given["dry_run"]):
        return []
    watcher.announce()
    excluded = {name.removesuffix(".timer") for name in given["exclude"]}
    loose = [old for old in moves.loose_timers(api) if Path(old.timer).stem not in excluded]
    if names := some([timer.name for timer in loose]):
        say(f"note: a move keeps other units from starting these moved timers: {plain(names)}")
    return loose


def _switch_off(timers: Sequence[record.Original]) -> None:
    for timer in timers:
        originals.switch_off(timer)
        say(f"switched off {plain(timer.name)}")


def _finish_earlier(api: Api, host: str, *, yes: bool) -> None:
    for it in record.load():
        if not it.is_done and not it.is_on(moves.server()):
            message = f"that move stores its jobs in {it.server}, not in {moves.server()}"
            raise ConflictError(message, hint="name it with --config or --server")
    _runner(api.call("nodes_list")["data"], host, ())
    confirm("Finish that move?", yes=yes)
    moves.finish(api)


def _move(
    api: Api, plan: Plan, found: Sources, host: str, given: Mapping[str, Any], watcher: Watcher
) -> bool:
    """Move the jobs of a plan; return whether all were moved."""
    bodies = [body for batch in plan.batches for body in batch.bodies]
    by_agent = "agent" in _runner(plan.nodes, host, bodies)["roles"]
    confirm(f"Move {count(len(bodies), 'job')}, and switch the originals off?", yes=given["yes"])
    about = {"server": moves.server(), "by_agent": by_agent, "command": _command(given)}
    new = [replace(it, **about) for batch in plan.batches for it in batch.originals]
    paths = {it.path for it in new}
    moves.keep_copies({it.path: it.data for it in found.tables if str(it.path) in paths})
    record.save([*record.load(), *new])
    plan.send(dry_run=False, moving=True)
    plan.add_alerts(dry_run=False)
    moves.note_stored(api, given["project"])
    watcher.add()  # first, so that it also reports a move that is interrupted
    is_whole = moves.finish(api)
    if is_whole:
        say(f"done; `everbell service uninstall{' --agent' * by_agent}` restores the originals")
        _say_who_would_not_hear(api)
    else:
        say(f"error: not everything was moved\nhint: run `{_command(given)}` again")
    return is_whole


def _say_who_would_not_hear(api: Api) -> None:
    """Print the warnings of `doctor` about alerts: cron's mails have just ended."""
    try:
        findings = api.call("doctor")["data"]
    except ClientError as error:
        # The move is complete, and a key that can move jobs may lack the scope `admin`.
        note(plain(f"can't check whether alerts cover the jobs: {error}"))
        return
    for finding in findings:
        if finding["what"] == "alerts" and finding["level"] != "ok":
            say(f"warning: {plain(finding['found'])}")
            if finding["hint"]:
                say(f"  hint: {plain(finding['hint'])}")


def _runner(nodes: Sequence[Any], host: str, bodies: Sequence[Any]) -> Mapping[str, Any]:
    """Return the node or agent that will run the jobs. Raises ConflictError if none can."""
    if (node := moves.runner_on(host, nodes)) is None:
        message = f"no node or agent is running on {host}, so the jobs would stop"
        raise ConflictError(message, hint="`everbell service install --no-sandbox` starts one")
    if moves.is_drained(node):
        why = f"is drained ({node['drained']})" if node["drained"] else "starts no new runs"
        hint = "`everbell status` says why"
        if node["drained"]:
            hint = f"`everbell node resume {shlex.quote(node['name'])}` lets it start runs again"
        raise ConflictError(plain(f"{node['name']} {why}, so the jobs would stop"), hint=hint)
    if "agent" in node["roles"]:  # an agent doesn't report its users
        return node
    for user in sorted({body["action"].get("user") or "" for body in bodies} - {""}):
        is_able = importing.can_run_as(node, user)
        if is_able is None:
            message = f"the node doesn't report whether it can run commands as {user}"
            raise ConflictError(message, hint="restart it with this version of Everbell")
        if not is_able:
            message = f"the node can't run commands as {user}, so the jobs would fail"
            hint = "run it as root, or under systemd: `everbell service install`"
            raise ConflictError(message, hint=hint)
    return node


def _command(given: Mapping[str, Any]) -> str:
    """Return the command that moves what these options select."""
    words = ["everbell", "import", "machine", "--move", *["--skip-bad"] * given["skip_bad"]]
    words += [f"--{it}={name}" for it in ("include", "exclude") for name in given[it]]
    values = {name: given[name] for name in ("project", "overlap", "misfire", "dialect")}
    config = state().config
    values |= {"config": config and Path(config).expanduser().absolute(), "server": state().server}
    return shlex.join([*words, *(f"--{name}={it}" for name, it in values.items() if it)])


def _rows(plan: Plan, answer: Mapping[str, Any]) -> list[dict[str, str]]:
    changes = {step["job"]: step["what"] for step in answer["data"]["steps"]}
    return [
        {
            "change": changes.get(body["name"], "none"),
            "job": body["name"],
            "user": body["action"].get("user") or body["action"].get("env", {}).get("USER", ""),
            "schedule": body["schedule"] or "@reboot",
            "source": place,
        }
        for batch in plan.batches
        for body, place in zip(batch.bodies, batch.places, strict=True)
    ]


def _show(rows: Sequence[dict[str, str]], found: Sources, answer: dict[str, Any]) -> None:
    if rows:
        print_answer({"data": rows}, COLUMNS)
    for why in dict.fromkeys(found.stays.values()):
        names = ", ".join(name for name, own in found.stays.items() if own == why)
        click.echo(plain(f"stays: {names} ({why})"))
    importing.show_changes(answer, fields=True)


def _say_how_to_switch_off(plan: Plan, found: Sources, given: Mapping[str, Any]) -> None:
    say(f"next: switch the originals off, or they run twice. `{_command(given)}` does it, or:")
    paths = {it.path for batch in plan.batches for it in batch.originals}
    for path, _, crontab in (it for it in found.tables if str(it.path) in paths):
        # `crontab -e` hides the first lines of a file, so their numbers would be wrong there.
        if files.is_spool(path.parent):
            say(plain(f"  crontab -e -u {shlex.quote(path.name)}  # remove the imported lines"))
        else:
            numbers = ", ".join(str(it.line) for it in crontab.entries)
            say(plain(f"  edit {path}  # remove line{'s' * (',' in numbers)} {numbers}"))
    for command in import_systemd.disable_commands(plan.timers):
        say(plain(f"  {command}"))
