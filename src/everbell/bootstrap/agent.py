"""Joins a server as an agent, and runs the agent. It imports no database and no web server.

This is behind ``everbell agent start``. An agent runs commands on its own machine for a server. It
regularly sends the server a *sync*: a request that reports its runs, and is answered with new ones.

The server recognizes the sender by two values. The *instance* stands for one directory on one
machine. The *start* numbers the instance's sessions, such as one for each process, and a higher
start ends the earlier sessions.
"""

import asyncio
import contextlib
import fcntl
import hashlib
import logging
import os
import secrets
import socket
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from everbell import __version__
from everbell.bootstrap.containers import label_reader
from everbell.bootstrap.watches.labels import watch_labels
from everbell.bootstrap.watches.side_tasks import SideTasks
from everbell.config.agent_file import (
    FILE_NAME,
    NAME_FILE,
    AgentFile,
    read_agent_file,
    write_agent_file,
)
from everbell.config.schema import Settings
from everbell.domain.agents.agents import PROTOCOL, Token
from everbell.domain.cluster.formats import FORMAT
from everbell.domain.errors import ConfigError, ConflictError
from everbell.engine.agents.attempt import Workplace
from everbell.engine.agents.loop import AgentEngine, Installation
from everbell.executors.container.executor import ContainerExecutor
from everbell.executors.launcher.linux import keep_capabilities
from everbell.executors.output import BoundedSink
from everbell.executors.process import users
from everbell.executors.process.commands import CommandExecutor
from everbell.executors.process.environment import remove_leftovers
from everbell.ports.agents import MAX_WORKERS, Boot, Sync
from everbell.ports.executor import Executor
from everbell.remote.agent_link import HttpLink, check_url
from everbell.system import SystemClock, SystemEntropy
from everbell.telemetry.signals import catch_signals
from everbell.telemetry.systemd import Supervisor

log = logging.getLogger(__name__)

_USER_AGENT = f"everbell-agent/{__version__}"


@contextlib.contextmanager
def only_agent(directory: Path) -> Iterator[None]:
    """Lock a directory for one agent. Raises ConflictError, OSError."""
    lock = os.open(directory / f"{FILE_NAME}.lock", os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    try:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            message = f"an agent is already running in {directory}"
            raise ConflictError(message, hint="stop it first, or use another directory") from None
        yield
    finally:
        os.close(lock)


def credential(directory: Path, token: str, url: str | None, *, allow_http: bool) -> AgentFile:
    """Return the agent's credential; with a new ``token``, join the server first.

    ``url`` replaces the address in the token or the file. Raises UserError, StoreUnavailable.
    """
    path = directory / FILE_NAME
    saved = read_agent_file(path)
    join_token = Token.parse(token) if token else None
    if join_token is not None and (saved is None or saved.key != join_token.key):
        server_url = url or join_token.url
        check_url(server_url, allow_http=allow_http)

        # Joining replaces the token's one-time secret with one that we choose. Save ours first: if
        # the reply is lost, the server may already expect it, so the next try must use it again.
        # It goes into a separate file, so that a failed join leaves a working credential alone.
        draft_path = path.with_name(f"{FILE_NAME}.new")
        earlier_draft = read_agent_file(draft_path)
        if earlier_draft and earlier_draft.key == join_token.key:
            secret = earlier_draft.secret
        else:
            secret = secrets.token_urlsafe(32)
        draft = AgentFile(url=server_url, key=join_token.key, secret=secret, allow_http=allow_http)
        write_agent_file(draft_path, draft)

        name = asyncio.run(_join(draft, join_token.secret))
        saved = replace(draft, name=name)
        (directory / NAME_FILE).write_text(f"{saved.name}\n")
        (directory / NAME_FILE).chmod(0o644)
        write_agent_file(path, saved)
        draft_path.unlink()

    if saved is None:
        hint = "run `everbell agent add NAME` on the server, and here the command that it prints"
        raise ConfigError(f"no agent has joined a server in {directory}", hint=hint)
    saved = replace(saved, url=url or saved.url, allow_http=allow_http or saved.allow_http)
    check_url(saved.url, allow_http=saved.allow_http)
    return saved


async def _join(agent_file: AgentFile, token_secret: str) -> str:
    link = HttpLink(agent_file.url, agent_file.key, agent_file.secret, _USER_AGENT)
    async with contextlib.aclosing(link):
        return await link.join(token_secret)


class _Machine:
    """Describes the agent to its server, and keeps its file up to date."""

    def __init__(
        self, directory: Path, file: AgentFile, settings: Settings, on_ready: Callable[[], None]
    ) -> None:
        self._path = directory / FILE_NAME
        self._file = file
        self._on_ready = on_ready
        self.has_synced = asyncio.Event()
        """Set once the server has accepted a sync."""
        self._boot_id = _read_or_empty("/proc/sys/kernel/random/boot_id")

        # The instance comes from where the agent runs, not from its file. Otherwise a copy of the
        # file on another machine would look like a restart, and end this agent's session.
        place = (socket.gethostname(), _read_or_empty("/etc/machine-id"), directory.resolve())
        self._sync = Sync(
            protocol=PROTOCOL,
            instance=hashlib.sha256(ascii(place).encode()).hexdigest()[:8],
            start=0,
            version=__version__,
            format=FORMAT,
            workers=min(settings.engine.max_workers, MAX_WORKERS),
            has_project_users=bool(settings.execution.project_uids and not settings.execution.user),
        )

    def describe(self) -> Sync:
        """Return a sync without runs. It reports a new boot, for the jobs that run at boot."""
        boot = None
        if self._boot_id and self._boot_id != self._file.boot:
            boot = Boot(id=self._boot_id, ago_s=time.clock_gettime(time.CLOCK_BOOTTIME))
        page_counts = _read_or_empty("/proc/self/statm") or "0 0"
        resident_pages = int(page_counts.split()[1])
        return replace(self._sync, boot=boot, rss_bytes=resident_pages * os.sysconf("SC_PAGESIZE"))

    def next_start(self) -> int:
        """Store and return the number of a new session."""
        # A file that was restored from a backup has an old number, so counting up could repeat that
        # of an existing session. The time in milliseconds keeps the number growing.
        start = max(self._file.start + 1, SystemClock().now_us() // 1000)
        self._save(replace(self._file, start=start))
        return self._file.start

    def on_synced(self) -> None:
        """Note that the server knows of this boot, and call ``on_ready`` after the first sync."""
        if self._file.boot != self._boot_id:
            self._save(replace(self._file, boot=self._boot_id))
        if not self.has_synced.is_set():
            self._on_ready()
            self.has_synced.set()

    def _save(self, file: AgentFile) -> None:
        self._file = file
        try:
            write_agent_file(self._path, file)
        except OSError as error:  # jobs must run on a full disk too: one of them may clean it up
            log.warning("can't write %s: %s", self._path, error.strerror or error)


def _read_or_empty(path: str) -> str:
    try:
        return Path(path).read_text(errors="replace").strip()
    except OSError:
        return ""


def run_agent(
    directory: Path, file: AgentFile, settings: Settings, on_ready: Callable[[], None]
) -> None:
    """Run an agent until a signal stops it. ``on_ready`` is called after its first sync.

    Raises RefusedError if it can't run commands as the settings say, and like ``AgentEngine.run``.
    """
    if settings.execution.user:
        users.named_user(settings.execution.user)
    if settings.execution.project_uids:
        users.check_project_users(settings.execution.project_uids)

    keep_capabilities()  # for this process: commands must not inherit its Linux capabilities
    remove_leftovers()  # the temporary directories of agents and nodes that were killed

    asyncio.run(_run(_Machine(directory, file, settings, on_ready), file, settings))


async def _run(machine: _Machine, file: AgentFile, settings: Settings) -> None:
    stop = asyncio.Event()
    clock = SystemClock()
    supervisor = Supervisor(os.environ)
    catch_signals(stop)
    commands = CommandExecutor(settings.execution)
    executors: dict[str, Executor] = {
        "command": commands,
        "script": commands,
        "container": ContainerExecutor(settings, clock),
    }
    link = HttpLink(file.url, file.key, file.secret, _USER_AGENT)
    side_tasks = SideTasks(clock)

    def describe() -> Sync:
        return replace(machine.describe(), crashed_tasks=side_tasks.crashed())

    engine = AgentEngine(
        link,
        Workplace(clock, SystemEntropy(), executors, BoundedSink, settings.execution.kill_grace),
        Installation(describe, machine.next_start, machine.on_synced),
    )

    # Ready before the first sync: the service must start while the server is unavailable, too.
    supervisor.notify("READY=1", f"STATUS=agent {file.name} of {file.url}")
    grace_s = settings.execution.shutdown_grace

    async def report_stop() -> None:
        await stop.wait()
        supervisor.stopping(grace_s, settings.execution.kill_grace)

    async def report_labels() -> None:
        # The labels of containers define jobs. The server refuses the syncs of a copied machine
        # while the original is online, and such a copy must not change any job.
        await machine.has_synced.wait()
        if settings.containers.labels:
            await watch_labels(clock, label_reader(settings), link.send_labels)

    stop_report = asyncio.create_task(report_stop())
    try:
        with (
            side_tasks.running("container labels", report_labels),
            side_tasks.running("watchdog", partial(supervisor.watch, clock, lambda: True)),
        ):
            await engine.run(stop, grace_s)
    finally:
        stop_report.cancel()
        await link.aclose()
        await commands.close()
