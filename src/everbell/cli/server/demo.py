"""``everbell demo``: a temporary node with sample jobs and a month of made-up history."""

from __future__ import annotations

import os
import shutil
import socket
import sys
import tempfile
from pathlib import Path

import click

from everbell.cli.base import Command, state
from everbell.cli.messages import UsageError, note, say
from everbell.cli.server.config import create_admin, generate_secrets
from everbell.config.loader import Loaded, load_settings
from everbell.config.schema import Server
from everbell.config.secrets import Secrets, create_secrets, require_secrets
from everbell.domain.errors import ConfigError
from everbell.domain.machines.machines import MAX_PORT

DEMO_PORT = Server().port
_CONFIG = """[server]
port = {port}
name = "sample data"

[execution]
shutdown_grace = 3.0
"""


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
    import asyncio

    from everbell.bootstrap.running import run_node
    from everbell.telemetry.logs import set_up

    (home / "everbell.toml").write_text(_CONFIG.format(port=port), encoding="utf-8")
    # The environment is ignored: a variable for another node must not lead to its database.
    loaded = load_settings(home / "everbell.toml", {})
    create_secrets(home, generate_secrets())
    create_admin(loaded, require_secrets(home), create=True)
    secrets = require_secrets(home)
    count, link = asyncio.run(_fill(loaded, secrets))
    set_up(loaded.settings.log, home)
    return run_node(loaded, secrets, lambda address: _show_demo(home, address, count, link))


async def _fill(loaded: Loaded, secrets: Secrets) -> tuple[int, str]:
    """Store the sample jobs; return their number, and a link that signs in."""
    from msgspec.structs import replace

    from everbell.bootstrap.standalone import open_services
    from everbell.cli.server.demo_jobs import PROJECT, samples
    from everbell.usecases.context import LOCAL
    from everbell.usecases.projects import projects
    from everbell.usecases.rights import sessions
    from everbell.usecases.server.samples import add

    address, actor = loaded.settings.server.url, replace(LOCAL, name="demo")
    async with open_services(loaded, secrets) as services:
        await projects.create(services, actor, PROJECT, "sample jobs")
        await add(services, actor, jobs := samples(address))
        return len(jobs), sessions.link_url(address, await sessions.create_link(services, actor))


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
