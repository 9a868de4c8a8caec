"""``everbell start``, ``everbell stop`` and ``everbell demo``."""

from __future__ import annotations

import contextlib
import fcntl
import importlib
import os
import shutil
import signal
import socket
import sys
import tempfile
import traceback
from pathlib import Path
from typing import Any

import click

from everbell import __version__, compat
from everbell.cli.base import Command, state
from everbell.cli.config import (
    apply_assignments,
    create_admin,
    generate_secrets,
    open_api,
    set_option,
)
from everbell.cli.connection import connect
from everbell.cli.messages import EXIT_PENDING, UsageError, note, say
from everbell.config.addresses import CLUSTER_LOCK
from everbell.config.loader import Loaded, load_settings, without_password
from everbell.config.schema import Server
from everbell.config.secrets import create_secrets, permission_note, require_secrets
from everbell.domain.errors import ConfigError, NotFoundError
from everbell.domain.machines import MAX_PORT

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
@click.option("--init", "prepare", is_flag=True, help="Run `everbell init` first.")
@click.option(
    "--database-only", is_flag=True, help="In a cluster: no jobs and no API, to migrate or restore."
)
@set_option
@other_flags
def start(
    assignments: tuple[str, ...],
    host: str | None,
    port: int | None,
    log_level: str | None,
    target: str | None,
    *,
    prepare: bool,
    database_only: bool,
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
    return serve(at.load(), program, database_only=database_only)


def serve(loaded: Loaded, program: Any = None, *, database_only: bool = False) -> int:
    """Run a node until it is stopped, and return the exit code."""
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
    return run_node(loaded, secrets, lambda address: _show_ready(loaded, address), runs)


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


# --- everbell demo -------------------------------------------------------------------------------

DEMO_PORT = Server().port
_COUNT = 'for i in 1 2 3 4 5; do echo "step $i of 5"; sleep 1; done'
_FLAKY = "echo attempt $EVERBELL_ATTEMPT; test $EVERBELL_ATTEMPT -ge 3"
_SCRIPT = "import json, sys\nprint('data:', json.load(sys.stdin))\nprint('sum:', sum(range(10)))\n"


@click.command(cls=Command)
@click.option(
    "--port",
    metavar="N",
    type=click.IntRange(0, MAX_PORT),
    help=f"Port (default: {DEMO_PORT}, or a free one).",
)
@click.option("--keep", is_flag=True, help="Keep the directory at the end.")
def demo(port: int | None, *, keep: bool) -> int:
    """Run a temporary node with a dozen sample jobs until Ctrl-C."""
    at = state()
    if at.server or at.config:
        hint = "`everbell start` starts your own node"
        raise UsageError("`demo` creates its own directory and node", hint=hint)
    home = Path(tempfile.mkdtemp(prefix="everbell-demo-"))
    try:
        return _run(home, _choose(port))
    finally:
        if keep:
            say(f"kept {home}: EVERBELL_CONFIG={home}/everbell.toml everbell start")
        else:
            shutil.rmtree(home, ignore_errors=True)
            say(f"removed {home}")


def _choose(port: int | None) -> int:
    """Return the given port, else the usual one, else any free one. Raises ConfigError."""
    for number in (DEMO_PORT, 0) if port is None else (port,):
        try:
            with socket.socket() as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind(("127.0.0.1", number))
                return int(probe.getsockname()[1])
        except OSError:
            continue
    raise ConfigError(f"port {port} is in use", hint="choose another one with --port")


def _run(home: Path, port: int) -> int:
    text = f"[server]\nport = {port}\n\n[execution]\nshutdown_grace = 3.0\n"
    (home / "everbell.toml").write_text(text, encoding="utf-8")
    # The environment is ignored: a variable for another node must not lead to its database.
    loaded = load_settings(home / "everbell.toml", {})
    create_secrets(home, generate_secrets())
    count = _fill(loaded, f"http://127.0.0.1:{port}")
    from everbell.bootstrap.running import run_node
    from everbell.telemetry.logs import set_up

    set_up(loaded.settings.log, home)
    return run_node(loaded, require_secrets(home), lambda address: _show_demo(home, address, count))


def _fill(loaded: Loaded, address: str) -> int:
    """Create the database with the sample jobs; return their number."""
    secrets = require_secrets(loaded.directory)
    create_admin(loaded, secrets, create=True)
    api = open_api(loaded, secrets)
    try:
        api.call("projects_create", body={"name": "demo", "description": "sample jobs"})
        return len(api.call("jobs_create", body=sample_jobs(address))["data"])
    finally:
        api.close()


def _show_demo(home: Path, address: str, count: int) -> None:
    say(f"demo with {count} jobs on {address}; Ctrl-C stops and removes everything")
    if os.environ.get("EVERBELL_SERVER"):
        note("EVERBELL_SERVER is set: unset it in the other terminal")
    say("in another terminal:")
    say(f"  export EVERBELL_CONFIG={home}/everbell.toml")
    if shutil.which("everbell") is None:
        say(f'  export PATH="{Path(sys.executable).parent}:$PATH"')
    for line in (
        "everbell job list                      # all jobs with their next runs",
        "everbell run list --limit 20           # the latest runs",
        "everbell run logs --job countdown -f   # output while it runs",
        "everbell run list --job flaky          # fails twice, then succeeds",
        "everbell why crowded                   # skipped while the previous run is active",
        "everbell job resolve broken            # parked after three failures",
        "everbell job run extract --wait        # starts `load` when it succeeds",
        "everbell hold all --reason lunch       # pauses everything",
    ):
        say(f"  {line}")


def sample_jobs(address: str) -> list[dict[str, Any]]:
    """Return the jobs; each shows a different feature."""
    return [
        _job("hello", "@every 5s", ["echo", "hello from everbell"], "the simplest job"),
        _job("by-cron", "*/2 * * * *", ["date"], "every two minutes, as in a crontab"),
        _job("three-times-a-day", "times 07:00,12:30,18:00", ["date"], "at fixed times",
             timezone="Europe/Berlin"),
        _job("month-end", "0 22 L * *", ["date"], "on the last day of every month"),
        {**_job("scripted", "@every 15s", [], "a script that gets data"), "data": {"answer": 42},
         "action": {"kind": "script", "interpreter": "python", "text": _SCRIPT}},
        {**_job("own-health", "@every 10s", [], "a signed HTTP callback to this node"),
         "action": {"kind": "http", "method": "GET", "url": f"{address}/healthz"}},
        _job("flaky", "@every 20s", ["sh", "-c", _FLAKY], "fails twice, then succeeds",
             retry={"max": 3, "delay": 1.0}),
        _job("broken", "@every 10s", ["sh", "-c", "echo no such host >&2; exit 3"],
             "always fails, so it is parked after three runs", on_failure={"park_after": 3}),
        _job("crowded", "@every 3s", ["sleep", "7"], "runs too long, so runs are skipped"),
        _job("countdown", "@every 20s", ["sh", "-c", _COUNT], "output to follow"),
        _job("on-even-seconds", "@every 7s", ["echo", "there was something to do"],
             "a check decides whether it runs",
             check={"kind": "command",
                    "argv": ["sh", "-c", "test $(($(date +%s) % 2)) -eq 0"]}),
        _job("extract", "@every 30s", ["echo", "extracted"], "starts `load` when it succeeds",
             then=[{"job": "load", "delay": 1.0}]),
        _job("load", None, ["echo", "loaded"], "has no schedule"),
        _job("retired", "@every 1m", ["true"], "disabled", enabled=False),
    ]  # fmt: skip


def _job(
    name: str, schedule: str | None, argv: list[str], about: str, **more: Any
) -> dict[str, Any]:
    body = {"name": name, "project": "demo", "description": about, **more}
    if schedule is not None:
        body["schedule"] = schedule
    return {**body, "action": {"kind": "command", "argv": argv}}
