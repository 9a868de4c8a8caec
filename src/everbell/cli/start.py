"""``everbell start`` and ``everbell stop``."""

from __future__ import annotations

import contextlib
import fcntl
import importlib
import os
import signal
import sys
import traceback
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from everbell import __version__, compat
from everbell.cli.base import Command, state
from everbell.cli.config import (
    apply_assignments,
    set_option,
)
from everbell.cli.connection import connect
from everbell.cli.messages import EXIT_PENDING, UsageError, note, say
from everbell.cli.sign_in import browser_address
from everbell.config.addresses import CLUSTER_LOCK
from everbell.config.loader import Loaded, without_password
from everbell.config.secrets import permission_note, require_secrets
from everbell.domain.errors import NotFoundError, StoreError
from everbell.domain.machines import MAX_PORT

if TYPE_CHECKING:
    from everbell.bootstrap.assembly import Program
    from everbell.config.schema import Settings
    from everbell.config.secrets import Secrets
    from everbell.services.context import Services

STOP_EXTRA_S = 15.0
"""How much longer than ``execution.shutdown_grace`` a node may take to stop."""
POLL_S = 0.2


def other_flags(function: Any) -> Any:
    """Accept the flags of other schedulers too, without listing them in the help."""
    for name in compat.START_FLAGS:
        function = click.option(f"--{name}", name, hidden=True)(function)
    return function


@click.command(cls=Command)
@click.option("--host", help="Listen on this address (server.host).")
@click.option("--port", metavar="N", type=click.IntRange(0, MAX_PORT), help="Listen on this port.")
@click.option("--log-level", help="ERROR, WARN, INFO or DEBUG (log.level).")
@click.option(
    "--app", "target", metavar="MODULE:NAME", help="Also run the jobs of this Python program."
)
@click.option(
    "--processes",
    metavar="N",
    type=click.IntRange(1, 64),
    default=1,
    help="Run N nodes on this port, to use N cores.",
)
@click.option("--init", "prepare", is_flag=True, help="Run `everbell init` first.")
@click.option(
    "--database-only", is_flag=True, help="In a cluster: no jobs and no API, to migrate or restore."
)
@click.option(
    "--link/--no-link",
    default=None,
    help="Print a link that signs in to the dashboard (default: only on a terminal).",
)
@set_option
@other_flags
def start(
    assignments: tuple[str, ...],
    host: str | None,
    port: int | None,
    log_level: str | None,
    target: str | None,
    processes: int,
    *,
    prepare: bool,
    database_only: bool,
    link: bool | None,
    **others: str | None,
) -> int:
    """Start a node: scheduler, workers and API. Stop it with Ctrl-C or `everbell stop`."""
    at = state()
    if at.server:
        raise UsageError("`start` starts a node here, not on a --server", hint="use --host")
    apply_assignments(at, assignments)
    at.overrides |= compat.settings_from_flags({k: v for k, v in others.items() if v is not None})
    for name, value in (("host", host), ("port", port)):
        if value is not None:
            at.overrides[f"server.{name}"] = str(value)
    if log_level:
        at.overrides["log.level"] = log_level
    program = _program(target) if target else None
    if program is not None:
        for name, value in program.settings.items():
            at.overrides.setdefault(name, value)
    if prepare:
        from everbell.cli.config import set_up as set_up_directory

        set_up_directory(at, Path(at.config).expanduser().parent if at.config else Path())
    loaded = at.load(own=True)
    if processes > 1:
        _refuse_unshared(loaded.settings)
    return serve(loaded, program, database_only=database_only, link=link, processes=processes)


def _refuse_unshared(settings: Settings) -> None:
    """Raise UsageError for settings that several processes on one port can't share."""
    own_ports = "start one node for each core instead, each with its own --port"
    for is_set, why, hint in (
        (settings.database.url == "memory:", "a database in memory", "set database.url"),
        (settings.cluster.members, "cluster.members", "add machines to the cluster instead"),
        # Each scrape would reach another process, so the counters would jump.
        (settings.telemetry.metrics, "telemetry.metrics", own_ports),
    ):
        if is_set:
            raise UsageError(f"--processes can't be used with {why}", hint=hint)


def serve(
    loaded: Loaded,
    program: Any = None,
    *,
    database_only: bool = False,
    link: bool | None = None,
    processes: int = 1,
) -> int:
    """Run a node until it is stopped, and return the exit code.

    ``link``: whether to print a link that signs in; None = on a terminal, so that no log gets it.
    """
    if database_only and not loaded.settings.cluster.members:
        raise UsageError("--database-only needs a cluster", hint="set cluster.members")
    scheme, _, file = loaded.settings.database.url.partition(":///")
    database = Path(loaded.directory) / file if scheme == "sqlite" else None
    secrets = require_secrets(loaded.directory, os.environ, database)
    if warning := permission_note(loaded.directory):
        note(warning)
    import asyncio

    from everbell.bootstrap.cluster import serve_database
    from everbell.bootstrap.running import run_node
    from everbell.telemetry.logs import set_up

    set_up(loaded.settings.log, loaded.directory)
    if database_only:
        text = "the database of the cluster is ready; no jobs run here · Ctrl-C to stop"
        asyncio.run(serve_database(loaded, secrets, lambda: say(text)))
        return 0
    runs = program.program() if program is not None else None
    if not (sys.stderr.isatty() if link is None else link):
        return run_node(loaded, secrets, partial(_show_ready, loaded), runs, processes)
    return _serve_with_link(loaded, secrets, runs, processes)


def _serve_with_link(
    loaded: Loaded, secrets: Secrets, program: Program | None, processes: int
) -> int:
    """Run a node, and print a link that signs an administrator in when it is ready."""
    from everbell.bootstrap.assembly import Program
    from everbell.bootstrap.running import run_node
    from everbell.services import sessions
    from everbell.services.context import LOCAL

    tokens: list[str] = []

    async def prepare(services: Services) -> None:
        if program is not None:
            await program.prepare(services)
        try:
            tokens.append(await sessions.create_link(services, LOCAL))
        except StoreError as error:
            note(f"can't create a link to the dashboard: {error}")

    def ready(address: str) -> None:
        for token in tokens:
            link = sessions.link_url(browser_address(loaded.settings.server, address), token)
            say(f"dashboard: {link}")
            say("this link signs in once, within ten minutes")
        _show_ready(loaded, address)

    extended = program._replace(prepare=prepare) if program else Program(None, prepare)
    return run_node(loaded, secrets, ready, extended, processes)


def _program(target: str) -> Any:
    """Import ``module:name`` from this directory. Raises UsageError if it isn't an Everbell app."""
    module_name, _, name = target.partition(":")
    name = name or "app"
    sys.path.insert(0, str(Path.cwd()))
    try:
        module = importlib.import_module(module_name)
    except ModuleNotFoundError as error:
        if error.name != module_name.partition(".")[0]:
            raise _import_error(module_name, error) from None
        hint = "run this in the module's directory, or install it; the format is module:name"
        raise UsageError(f"no module {module_name!r}", hint=hint) from None
    except Exception as error:  # noqa: BLE001  (the program's own code may raise anything)
        raise _import_error(module_name, error) from None
    found = getattr(module, name, None)
    if not hasattr(found, "program"):
        known = [
            one
            for one, value in vars(module).items()
            if hasattr(value, "program") and not isinstance(value, type)
        ]
        hint = (
            f"did you mean {module_name}:{known[0]}?" if known else "create one: app = Everbell()"
        )
        raise UsageError(f"{module_name} has no Everbell object {name!r}", hint=hint)
    return found


def _import_error(module_name: str, error: Exception) -> UsageError:
    """Return why a module can't be imported, and the line of the program where it fails."""
    own = [
        frame
        for frame in traceback.extract_tb(error.__traceback__)
        if "importlib" not in frame.filename and Path(frame.filename) != Path(__file__)
    ]
    where = f"{Path(own[-1].filename).name}, line {own[-1].lineno}" if own else ""
    if isinstance(error, SyntaxError):
        where = f"{Path(error.filename or '').name}, line {error.lineno}"
    message = f"module {module_name!r} can't be imported: {type(error).__name__}: {error}"
    return UsageError(message, hint=f"see {where}" if where else "")


def _show_ready(loaded: Loaded, address: str) -> None:
    settings = loaded.settings
    url = without_password(settings.database.url)
    say(f"everbell {__version__} · {address} · API {address}/api/v1")
    page = browser_address(settings.server, address)
    prefix = "docker exec CONTAINER " if "container" in os.environ else ""  # the image sets it
    say(f"dashboard {page}/ui/ · `{prefix}everbell open` prints a link that signs in")
    say(f"config {loaded.path or 'defaults'} · database {url} · Ctrl-C to stop")


@click.command("stop", cls=Command)
@click.argument("name", required=False)
def stop(name: str | None) -> int | None:
    """Stop the node of this directory (NAME, if there are several).

    Running jobs have execution.shutdown_grace seconds to finish.
    """
    at = state()
    loaded = at.load_here("stop")
    if loaded.settings.cluster.members and name in {None, loaded.settings.node.name}:
        nodes = _own_member(loaded)
    else:
        nodes = connect(at).call("nodes_list")["data"]
    found = [(one, process) for one in nodes if (process := _process(one, loaded.directory))]
    chosen = [pair for pair in found if name in {None, pair[0]["name"]}]
    if not chosen:
        what = f"node `{name}`" if name else "node"
        hint = "run this on the node's machine; `everbell status` lists the nodes"
        raise NotFoundError(f"no {what} is running in {loaded.directory}", hint=hint)
    if len(chosen) > 1:
        names = ", ".join(one["name"] for one, _ in chosen)
        raise UsageError(f"{len(chosen)} nodes are running here", hint=f"choose one: {names}")
    node, process = chosen[0]
    if "NOTIFY_SOCKET" in process.environ():
        message = f"node {node['name']} is a service, which systemd would start again"
        raise UsageError(message, hint="`systemctl stop everbell`")
    os.kill(process.pid, signal.SIGTERM)
    grace_s = loaded.settings.execution.shutdown_grace
    say(f"stopping node {node['name']}; running jobs have {grace_s:g} s to finish")
    if not _has_ended(process, grace_s + STOP_EXTRA_S):
        say(f"node {node['name']} is still running (pid {process.pid})")
        return EXIT_PENDING
    say(f"node {node['name']} stopped")
    return None


def _own_member(loaded: Loaded) -> list[dict[str, Any]]:
    """Return this node of a cluster, if it is running. The database may need the other nodes."""
    path = Path(loaded.directory) / loaded.settings.cluster.directory / CLUSTER_LOCK
    with contextlib.suppress(FileNotFoundError, ValueError), path.open() as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            name, pid = loaded.settings.node.name, int(lock.read())
            return [{"name": name, "state": "up", "host": state().host(), "pid": pid}]
    return []


def _has_ended(process: Any, timeout_s: float) -> bool:
    """Wait for the end of a process; return whether it ended in time."""
    import psutil

    for _ in range(int(timeout_s / POLL_S)):
        try:
            process.wait(POLL_S)
        except psutil.TimeoutExpired:
            # Its parent may not have read its exit code yet.
            if process.is_running() and process.status() != psutil.STATUS_ZOMBIE:
                continue
        return True
    return False


def _process(node: dict[str, Any], directory: str) -> Any:
    """Return the process of a node of this machine and directory; None if there is none."""
    import psutil

    if node["state"] in {"dead", "left"} or node["host"] != state().host():
        return None
    try:
        process = psutil.Process(node["pid"])
        # The pid may have been reused.
        same = Path(process.cwd()) == Path(directory) and "everbell" in " ".join(process.cmdline())
    except psutil.Error:
        return None
    return process if same else None
