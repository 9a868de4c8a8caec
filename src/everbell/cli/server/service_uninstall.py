"""``everbell service uninstall``: stops and removes a service, and gives cron its jobs back."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import click

from everbell.cli.api import Api
from everbell.cli.base import Command, State, state, yes_option
from everbell.cli.connection import connect
from everbell.cli.importing import importing
from everbell.cli.importing.moving import move, originals, places, record
from everbell.cli.importing.moving.record import MovedJob, Original
from everbell.cli.messages import (
    EXIT_NOT_FOUND,
    EXIT_OK,
    UsageError,
    can_ask,
    confirm,
    note,
    plain,
    say,
)
from everbell.cli.output import count, some
from everbell.cli.server import local_nodes, service
from everbell.cli.server.service import AGENT, NODE, Kind, Step, run_program
from everbell.client.errors import ClientError
from everbell.config.agent_file import local_agent
from everbell.config.service import TMP_UNIT, config_in
from everbell.domain.errors import ConflictError, EverbellError
from everbell.domain.machines.machines import ALONE, AT_BOOT, matches
from everbell.domain.records import LIVING

NAMED = 50
Jobs = Mapping[str, Mapping[str, Any]]
"""Stored jobs by their uuid."""


@click.command("uninstall", cls=Command)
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
    kind = AGENT if agent else NODE
    moved = _moved_to(kind)
    if not (kind.unit.exists() or moved or (delete_data and kind.home.exists())):
        say(f"{kind.unit.name} is not installed; nothing to change")
        return
    api, jobs, stopping = _read_jobs(kind, changes=not dry_run)
    if moved and restore is None and not (yes or dry_run) and can_ask():
        names = _some([original.name for original in moved])
        restore = click.confirm(f"Switch {names} on again?", default=True, err=True)
    returning = [] if restore is False else moved
    jobs_by_original = [(original, _to_restore(original, jobs)) for original in returning]
    for original in returning:
        _refuse_unclear(original, jobs)
    restored = [job for _, moved_jobs in jobs_by_original for job in moved_jobs]
    stops = [*_stop_steps(kind, is_readable=api is not None, delete_data=delete_data)]
    watchers = {original.watcher for original in moved}
    stopping = [job for job in stopping if job["uuid"] not in watchers]
    restores = list(_watcher_steps(api, jobs or {}, watchers)) if returning else []
    for original, moved_jobs in jobs_by_original:
        text = _restore_text(original, moved_jobs, jobs)
        restores.append(Step(text, partial(_restore, api, original, moved_jobs, restored)))
    # A stop waits for running jobs, and meanwhile no slot would run. But only a stop keeps jobs
    # that can't be disabled from running beside their originals.
    steps = [*restores, *stops] if api else [*stops, *restores]
    steps += _remove_steps(kind, delete_data=delete_data)
    for step in steps:
        say(f"will {plain(step.text)}")
    _say_what_stops(moved, restored, jobs, stopping)
    if dry_run:
        return
    confirm("Continue?", yes=yes)
    with record.locked() if moved else contextlib.nullcontext():
        if moved != _moved_to(kind):
            raise ConflictError("jobs were moved meanwhile", hint="run this command again")
        if returning:
            originals.wait_for_quiet()
        _take(steps, [] if api else [job.name for job in restored])
    say(f"{kind.unit.name} is uninstalled")
    _say_what_stays(kind)


def _say_what_stays(kind: Kind) -> None:
    if kind is AGENT:
        note("on the server, `everbell agent remove NAME` revokes its credential")
    if kind.home.exists():
        note(f"{kind.home} is kept; `service install` uses it again, and --delete-data deletes it")
    if record.directory().exists():
        note(f"{record.directory()} keeps the record of the move, and copies of the crontabs")
    note(f"the program stays: {service.own_program()}")


def _watcher_steps(api: Api | None, jobs: Jobs, uuids: set[str]) -> Iterator[Step]:
    """Yield the steps that delete the job which checks the moved originals."""
    if api:
        for uuid in uuids & jobs.keys():
            delete = partial(api.call, "jobs_delete", uuid)
            yield Step(f"delete the job {jobs[uuid]['name']}", delete)
    elif any(uuids):
        note("on the server, delete the job that checks this machine's moved originals")


def _take(steps: Sequence[Step], paused: Sequence[str]) -> None:
    """Take the steps, and name the time in which the ``paused`` jobs ran nowhere."""
    began = time.strftime("%H:%M:%S")
    for step in steps:
        step.do()
    if paused:
        ended = time.strftime("%H:%M:%S")
        say(f"warning: a slot between {began} and {ended} may have run nowhere: {_some(paused)}")


def _moved_to(kind: Kind) -> list[Original]:
    return [original for original in record.load() if _is_of(kind, original)]


def _is_of(kind: Kind, original: Original) -> bool:
    """Return whether this service runs the jobs of an original."""
    if kind is AGENT:
        return original.by_agent
    is_its_server = original.is_on(str(kind.home)) or "://" in original.server
    return is_its_server and not original.by_agent


def _state_of(kind: Kind) -> State:
    cli_state = State()
    cli_state.config = str(config_in(kind.home))
    return cli_state


def _read_jobs(
    kind: Kind, *, changes: bool
) -> tuple[Api | None, Jobs | None, list[Mapping[str, Any]]]:
    """Return the API, all jobs, and those that will stop; None if they can't be read."""
    cli_state = state()
    if kind is NODE:
        if cli_state.server_url:
            hint = "omit --server and EVERBELL_SERVER; for an agent, add --agent"
            raise UsageError("`service uninstall` works on this machine's node", hint=hint)
        cli_state = _state_of(kind)
    elif not cli_state.server_url:
        return None, None, []
    try:
        api = connect(cli_state, changes=changes)
        jobs = importing.stored_jobs(api, None)
        nodes = api.call("nodes_list")["data"]
        running = api.pages("runs_list", {"state": "running"}, NAMED)["data"]
        host = local_agent(kind.home) if kind is AGENT else cli_state.host()
    except (EverbellError, ClientError) as error:
        say(f"warning: can't read the jobs: {error}")
        return None, None, []
    stopping = _jobs_that_stop(kind, host, jobs, nodes)
    running_names = {run["job"] for run in running}
    if names := sorted(running_names & {job["name"] for job in stopping}):
        say(f"warning: stopped after execution.shutdown_grace if still running: {_some(names)}")
    return api, {job["uuid"]: job for job in jobs}, stopping


def _jobs_that_stop(
    kind: Kind, host: str, jobs: Sequence[Mapping[str, Any]], nodes: Sequence[Mapping[str, Any]]
) -> list[Mapping[str, Any]]:
    """Return the enabled jobs, without alerts, that can't run without this service."""
    service_nodes = []
    other_nodes = []
    for node in nodes:
        node_kind = AGENT if "agent" in node["roles"] else NODE
        if node["host"] == host and node_kind is kind:
            service_nodes.append(node)
        elif node["state"] in LIVING:
            other_nodes.append(node)
    servers = [node for node in other_nodes if "agent" not in node["roles"]]

    def stops(job: Mapping[str, Any]) -> bool:
        if not servers:
            return True
        run_on = job.get("run_on") or ""
        is_here = any(matches(run_on, node["labels"]) for node in service_nodes)
        substitutes = other_nodes if run_on else servers
        return is_here and not any(matches(run_on, node["labels"]) for node in substitutes)

    active_jobs = [job for job in jobs if job["enabled"] and job["action"]["kind"] != "notify"]
    return [job for job in active_jobs if stops(job)]


def _to_restore(original: Original, jobs: Jobs | None) -> list[MovedJob]:
    """Return the jobs to give back: not those that a person has disabled or deleted since."""
    maybe_active = [*originals.jobs_on(original), *originals.jobs_maybe_on(original)]
    present = list(dict.fromkeys([*originals.jobs_off(original), *maybe_active]))
    if jobs is None or not original.is_done:
        return present
    return [job for job in present if job in maybe_active or jobs.get(job.uuid, {}).get("enabled")]


def _refuse_unclear(original: Original, jobs: Jobs | None) -> None:
    """Raise ConflictError if a job to give back has a line that may be another's."""
    # Without a marked line there is nothing to switch on, so it doesn't matter whose line is left.
    maybe_on = originals.jobs_maybe_on(original)
    names = [
        job.name
        for job in originals.jobs_unclear(original)
        if job not in maybe_on
        if jobs is None or jobs.get(job.uuid, {}).get("enabled")
    ]
    if names:
        message = (
            f"{original.path} has identical moved lines, and it is unclear which are those of"
            f" {_some(names)}; nothing was changed"
        )
        raise ConflictError(message, hint=f"{places.UNCLEAR_HINT}; then run this command again")


def _restore_text(original: Original, restored: Sequence[MovedJob], jobs: Jobs | None) -> str:
    reasons: dict[str, list[str]] = {}
    for job in original.jobs:
        is_off = jobs is not None and not jobs.get(job.uuid, {}).get("enabled")
        reason = "disabled or removed since the move" if is_off else "the original is gone"
        if job not in restored:
            reasons.setdefault(reason, []).append(job.name)
    exceptions = "; ".join(f"{reason}: {_some(names)}" for reason, names in reasons.items())
    if not restored:
        return f"leave {original.name} as it is: {exceptions}"
    if original.path:
        text = f"restore {count(len(restored), 'line')} of {original.path}"
    else:
        text = f"restore {original.name}"
    return f"{text}, but not all; {exceptions}" if exceptions else text


def _restore(
    api: Api | None, original: Original, jobs: Sequence[MovedJob], all_jobs: Sequence[MovedJob]
) -> None:
    """Give back the ``jobs`` of one original. ``all_jobs`` has those of all originals."""
    originals.wait_for_quiet()  # or cron could run the slot that the node has just run
    # Several moves can share a crontab. Once the record of one is gone, its active lines would
    # look like lines of the others that have come back. So all are switched on together.
    originals.switch_on(original, all_jobs if original.path else jobs)
    if api:
        for job in jobs:
            # Otherwise both would run it after the next `service install`.
            if stored_job := move.stored_job(api, job.uuid):
                move.give_back(api, stored_job)
    elif jobs:
        names = _some([job.name for job in jobs])
        say(f"warning: disable these jobs before Everbell runs here again: {names}")
    record.save([other for other in record.load() if other != original])


def _say_what_stops(
    moved: Sequence[Original],
    restored: Sequence[MovedJob],
    jobs: Jobs | None,
    stopping: Sequence[Mapping[str, Any]],
) -> None:
    restored_uuids = {job.uuid for job in restored}
    other = "other " if restored_uuids else ""
    replaced = {job for original in moved for job in originals.jobs_replaced(original)}
    if names := [job.name for job in restored if job not in replaced]:
        say(f"cron and systemd will run again: {_some(names)}")
    if names := [job.name for job in restored if job in replaced]:
        say(f"warning: cron has only a similar line for these jobs, not their own: {_some(names)}")
    if jobs is None:
        names = [
            job.name
            for original in moved
            for job in original.jobs
            if job.uuid not in restored_uuids
        ]
        among = f", including {_some(names)}" if names else ""
        say(f"warning: all {other}jobs of this machine will stop{among}")
        return
    timers = {job.uuid for original in moved if original.timer for job in original.jobs}
    stored_jobs = [jobs[job.uuid] for job in restored if job.uuid in jobs]
    timer_jobs = [job for job in stored_jobs if job["uuid"] in timers]
    if names := [job["name"] for job in timer_jobs if AT_BOOT in job["tags"]]:
        say(f"warning: systemd may start a timer with a boot trigger at once: {_some(names)}")
    if names := [job["name"] for job in stored_jobs if job["jitter"]]:
        say(f"warning: a slot that still waits for its random delay won't run: {_some(names)}")
    changed = [
        job for job in restored if job.uuid in jobs and job.work != move.work_of(jobs[job.uuid])
    ]
    if changed:
        names = [jobs[job.uuid]["name"] for job in changed]
        say(f"warning: edited since the move, but restored as they were: {_some(names)}")
    unrestored = [job for job in stopping if job["uuid"] not in restored_uuids]
    if unrestored:
        names = [job["name"] for job in unrestored]
        say(f"warning: {count(len(names), 'job')} will stop: {_some(names)}")
    else:
        say(f"no {other}job will stop")
    if changed or any(job["schedule"] or AT_BOOT in job["tags"] for job in unrestored):
        say("  hint: `everbell export --crontab --system` writes jobs as a crontab;")
        say("  after the uninstall, call the program by its full path")


def _units(kind: Kind) -> list[Path]:
    units = (kind.unit, TMP_UNIT) if kind is NODE else (kind.unit,)
    return [unit for unit in units if unit.exists()]


def _stop_steps(kind: Kind, *, is_readable: bool, delete_data: bool) -> Iterator[Step]:
    """Yield the steps after which the service runs nothing."""
    if service.SYSTEMD.is_dir() and kind.unit.exists():
        stop = partial(run_program, "systemctl", "disable", "--now", kind.unit.name)
        yield Step(f"stop and disable {kind.unit.name}", stop)
    if kind is NODE and is_readable:
        yield Step(f"stop any other node in {kind.home}", partial(_stop_others, kind))
    if kind is NODE and (is_readable or (delete_data and kind.home.exists())):
        check = partial(_refuse_living_nodes, kind, delete_data=delete_data)
        yield Step(f"check that no node uses {kind.home}", check)


def _stop_others(kind: Kind) -> None:
    """Stop nodes that systemd doesn't reach, such as one that was started by hand."""
    words = (str(service.own_program()), "--config", str(config_in(kind.home)), "stop")
    process = subprocess.run(words, capture_output=True, text=True, check=False)
    if process.returncode not in {EXIT_OK, EXIT_NOT_FOUND}:
        message = f"a node is still running in {kind.home}: {' '.join(process.stderr.split())}"
        raise ConflictError(message, hint="stop it, then run this command again")


def _refuse_living_nodes(kind: Kind, *, delete_data: bool) -> None:
    """Raise ConflictError if a node runs in the service's directory, or may do so."""
    cli_state = _state_of(kind)
    try:
        nodes = local_nodes.find(cli_state, cli_state.load(notes=False))
    except (EverbellError, ClientError):
        if delete_data:
            _refuse_unasked_nodes(kind)
        return
    # Wherever a node with the label ALONE runs, it has this directory's database open.
    suspects = [*nodes.unknown, *(node for node in nodes.others if ALONE in node["labels"])]
    if not delete_data:
        # A node without an address is part of another program, which may outlive the service.
        suspects = [node for node in suspects if node.get("address") != ""]
    pids = [node["pid"] for node in suspects]
    pids += [local.process.pid for local in nodes.current]
    pids += [process.pid for process in nodes.finishing]
    if pids:
        raise _still_in_use(kind, pids)


def _refuse_unasked_nodes(kind: Kind) -> None:
    """Raise ConflictError unless it is certain, without the database, that no node is left."""
    if pids := local_nodes.pids_with_files_in(kind.home):
        raise _still_in_use(kind, pids)
    try:
        loaded = _state_of(kind).load(notes=False)
    except EverbellError:
        return  # an installation that was interrupted has no settings
    # A node whose database is on a server keeps no file of its directory open.
    if loaded.database_directory is None:
        message = f"can't ask the database whether a node still uses {kind.home}, so it is kept"
        hint = (
            "omit --delete-data; before you delete the directory yourself, check that no"
            " node uses it, and copy its .everbell if you still need the database"
        )
        raise ConflictError(message, hint=hint)


def _still_in_use(kind: Kind, pids: Sequence[int]) -> ConflictError:
    message = f"a node may still use {kind.home} (pid {', '.join(map(str, pids))})"
    return ConflictError(message, hint="stop it, then run this command again")


def _remove_steps(kind: Kind, *, delete_data: bool) -> Iterator[Step]:
    for unit in reversed(_units(kind)):
        yield Step(f"remove {unit}", partial(_remove_unit, unit))
    if delete_data:
        drop_ins = kind.unit.with_name(f"{kind.unit.name}.d")
        if drop_ins.is_dir():
            yield Step(f"delete {drop_ins}", partial(shutil.rmtree, drop_ins))
        if kind is AGENT and service.AGENT_ENVIRONMENT.exists():
            yield Step(f"delete {service.AGENT_ENVIRONMENT}", service.AGENT_ENVIRONMENT.unlink)
        if kind.home.exists():
            lost = "its credential" if kind is AGENT else "the jobs, history and secrets in it"
            yield Step(f"delete {kind.home}, with {lost}", partial(_delete, kind.home))
        if service.has_user(kind):
            yield Step(f"delete the user {kind.user}", partial(run_program, "userdel", kind.user))
    other_kind = AGENT if kind is NODE else NODE
    is_needed = other_kind.unit.exists()
    link = service.LINK
    if link.is_symlink() and link.readlink() == service.own_program() and not is_needed:
        yield Step(f"remove the link {link}", link.unlink)


def _remove_unit(unit: Path) -> None:
    is_booted = service.SYSTEMD.is_dir()
    if is_booted:
        run_program("systemctl", "stop", unit.name)
    (unit.parent / "multi-user.target.wants" / unit.name).unlink(missing_ok=True)
    unit.unlink()
    if is_booted:
        run_program("systemctl", "daemon-reload")


def _delete(directory: Path) -> None:
    run_program("rm", "-rf", "--one-file-system", "--", str(directory))


def _some(names: Sequence[str]) -> str:
    return plain(some(names, NAMED))
