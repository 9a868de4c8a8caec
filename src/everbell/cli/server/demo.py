"""``everbell demo``: temporary nodes with sample jobs and a month of made-up history."""

import os
import shutil
import socket
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
lazy import asyncio

import click
from msgspec.structs import replace

from everbell.cli.base import Command, state
from everbell.cli.messages import note, say
from everbell.cli.server.init import generate_secrets
from everbell.config.loader import Loaded, load_settings
from everbell.config.schema import Server
from everbell.config.secrets import Secrets, create_secrets, require_secrets, save_cli_key
from everbell.domain.errors import ConfigError, UsageError
from everbell.domain.machines.machines import MAX_PORT
lazy from everbell.bootstrap.first_admin import create_first_admin
lazy from everbell.bootstrap.running import run_node
lazy from everbell.bootstrap.standalone import open_services
lazy from everbell.cli.server.demo_jobs import MONTH_H, PROJECT, frequent_samples, samples
lazy from everbell.domain.times import HOUR_US
lazy from everbell.telemetry.logs import set_up
lazy from everbell.usecases.context import LOCAL, Actor
lazy from everbell.usecases.projects import projects
lazy from everbell.usecases.rights import sessions
lazy from everbell.usecases.server.samples import add, earlier

DEMO_PORT = Server().port
MAX_NODES = 9
_CONFIG = """alerts.remind_at = "09:00"

[server]
port = {port}
name = "sample data"

[execution]
shutdown_grace = 3.0
"""


@click.command(cls=Command, is_long_running=True)
@click.option(
    "--port",
    metavar="N",
    type=click.IntRange(0, MAX_PORT),
    help=f"Port (default: {DEMO_PORT}, or a free one).",
)
@click.option("--keep", is_flag=True, help="Keep the directory at the end.")
@click.option(
    "--nodes",
    metavar="N",
    type=click.IntRange(1, MAX_NODES),
    default=1,
    help="Start a cluster of N nodes; the others take any free port.",
)
def demo(port: int | None, nodes: int, *, keep: bool) -> int:
    """Run a temporary node with a dozen sample jobs until Ctrl-C."""
    cli_state = state()
    if cli_state.server or cli_state.config:
        hint = "`everbell start` starts your own node"
        raise UsageError("`demo` creates its own directory and node", hint=hint)
    home = Path(tempfile.mkdtemp(prefix="everbell-demo-"))
    try:
        return _run(home, _choose_port(port), nodes)
    finally:
        if keep:
            say(f"kept {home}: EVERBELL_CONFIG={home}/everbell.toml everbell start")
        else:
            shutil.rmtree(home, ignore_errors=True)
            say(f"removed {home}")


def _choose_port(port: int | None) -> int:
    """Return the given port, else the usual one, else any free one. Raises ConfigError."""
    candidates = (DEMO_PORT, 0) if port is None else (port,)
    for number in candidates:
        try:
            with socket.socket() as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind(("127.0.0.1", number))
                return int(probe.getsockname()[1])
        except OSError:
            continue
    raise ConfigError(f"port {port} is in use", hint="choose another one with --port")


def _run(home: Path, port: int, nodes: int) -> int:
    (home / "everbell.toml").write_text(_CONFIG.format(port=port), encoding="utf-8")
    # The environment is ignored: a variable for another node must not lead to its database.
    env = {"EVERBELL_NODE_NAME": "node-1"} if nodes > 1 else {}
    loaded = load_settings(home / "everbell.toml", env)
    create_secrets(home, generate_secrets())
    secrets = require_secrets(home)
    actor = replace(LOCAL, name="demo")
    count, link = asyncio.run(_fill(loaded, secrets, actor, nodes))
    set_up(loaded.settings.log, home)
    with ExitStack() as stack:
        other_nodes = [stack.enter_context(_start(home, number)) for number in range(2, nodes + 1)]
        for process in other_nodes:
            stack.callback(process.terminate)

        def ready(address: str) -> None:
            _show_demo(home, address, count, link)
            if other_nodes:
                _show_cluster(address, other_nodes[0].pid)

        return run_node(loaded, secrets, ready)


def _start(home: Path, number: int) -> subprocess.Popen[bytes]:
    """Start another node on the same database, with its log in the demo's directory."""
    prefixes = ("EVERBELL_", "SCHEDULER0_", "PG", "REDIS")  # they are meant for another node
    env = {name: value for name, value in os.environ.items() if not name.startswith(prefixes)}
    words = ["start", "--config", "everbell.toml", "--port", "0", f"--set=node.name=node-{number}"]
    with (home / f"node-{number}.log").open("wb") as log:
        return subprocess.Popen(
            [sys.executable, "-m", "everbell", *words],
            cwd=home,
            env=env,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )


def _show_cluster(address: str, pid: int) -> None:
    say(f"{address}/ui/nodes shows how the jobs are spread. Then let a node fail:")
    for command, effect in (
        (f"kill -9 {pid}", "kills node-2; the dashboard is on node-1"),
        ("everbell node list", "the other nodes have taken over its jobs"),
        ("everbell verify", "no slot is missing"),
        ("everbell start --port 0", "adds a node, which gets its share"),
    ):
        say(f"  {command:<46}# {effect}")


async def _fill(loaded: Loaded, secrets: Secrets, actor: Actor, nodes: int) -> tuple[int, str]:
    """Create the database with its history; return the number of jobs, and a link that signs in."""
    address = loaded.settings.server.url
    async with open_services(loaded, secrets, create=True) as services:
        before_jobs = earlier(services, int((MONTH_H + 1) * HOUR_US))
        if key := await create_first_admin(before_jobs, actor):
            save_cli_key(loaded.secrets_home, key)
        await projects.create(before_jobs, actor, PROJECT, "sample jobs")
        jobs = samples(address)
        if nodes > 1:
            jobs += frequent_samples()
        await add(services, actor, jobs)
        token = await sessions.create_link(services, actor)
        return len(jobs), sessions.link_url(address, token)


def _show_demo(home: Path, address: str, count: int, link: str) -> None:
    say(f"demo with {count} sample jobs on {address}; Ctrl-C stops and removes everything")
    say(f"dashboard: {link}")
    if os.environ.get("EVERBELL_SERVER"):
        note("EVERBELL_SERVER is set: unset it in the other terminal")
    say("in another terminal:")
    say(f"  export EVERBELL_CONFIG={home}/everbell.toml")
    if shutil.which("everbell") is None:
        say(f'  export PATH="{Path(sys.executable).parent}:$PATH"')
    for line in (
        "everbell job list                             # all jobs with their next runs",
        "everbell why nightly-report                   # why its last run failed",
        "everbell run logs --job load-clickstream -f   # output while it runs",
        "everbell job run send-order-mails --wait      # fails twice, then succeeds",
        "everbell job run export-to-warehouse --wait   # starts another job when it succeeds",
        "everbell hold all --reason lunch              # pauses everything",
        "everbell verify                               # proves that no run is missing",
        "everbell open                                 # another link to the dashboard",
    ):
        say(f"  {line}")
