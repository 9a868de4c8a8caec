"""Starts this node's rqlite, watches it, and stops it."""

import asyncio
import contextlib
import ctypes
import errno
import fcntl
import logging
import os
import re
import shutil
import signal
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

import msgspec

from everbell.config.addresses import CLUSTER_LOCK, CLUSTER_USER
from everbell.config.schema import Cluster
from everbell.config.secrets import write_private
from everbell.domain.errors import ConfigError, ConflictError
from everbell.ports.clock import Clock
from everbell.stores.rqlite import versions
from everbell.stores.rqlite.certificates import NAME, write_certificates
from everbell.stores.rqlite.client import Client
from everbell.stores.rqlite.disk import watch_disk

log = logging.getLogger(__name__)

LOCK_S = 10.0
"""How long to wait for a previous rqlite in the same directory."""
STOP_S = 10.0
READY_S = 0.1
RESTART_MIN_S = 0.5
RESTART_MAX_S = 10.0
LOG_BYTES = 8_388_608
"""If rqlite's log is larger than this when rqlite is started, the log is emptied."""
WAIT_LOG_S = 15.0
"""How often to log that the cluster isn't complete yet."""
START_TRIES = 3
"""A starting node gives up if rqlite exits at once this many times in a row."""
_PR_SET_PDEATHSIG = 1
_REFUSED_FLAG = re.compile(rb"^flag provided but not defined: .*", re.MULTILINE)
_MISSING_ADDRESS = re.compile(r"cannot assign requested address|: lookup ")
"""Go's words for an address that this machine lacks, and for a name that it can't resolve."""


class Server:
    """One process of rqlite, with its data in ``directory``.

    All nodes have the same ``password``, and the same ``authority`` that signs their certificates.
    ``name`` is unique in the cluster and never changes.
    """

    def __init__(
        self,
        settings: Cluster,
        home: Path,
        clock: Clock,
        *,
        name: str,
        port: int,
        password: str,
        authority: bytes,
    ) -> None:
        self._settings = settings
        self._home = home
        self._directory = home / settings.directory
        self._log = self._directory / "rqlited.log"
        self._clock = clock
        self._name = name
        self._port = port
        self._password = password
        self._authority = authority
        self._lock = -1
        self._version: versions.Version = ()
        self._log_start = 0
        self._failures: deque[str] = deque(maxlen=START_TRIES)
        self._process: asyncio.subprocess.Process | None = None
        self._watcher: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Start the process, and start it again whenever it ends.

        Raises ConfigError (not installed, directory), ConflictError (the directory is in use).
        """
        program = find_program(self._settings.program, self._home)
        self._version = await read_version(program)
        if risk := versions.warning(self._version):
            log.warning("%s %s", program, risk)
        try:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            await self._take_directory()
            users = [{"username": CLUSTER_USER, "password": self._password, "perms": ["all"]}]
            write_private(self._directory / "auth.json", msgspec.json.encode(users), replace=True)
            if not self._settings.tls.cert:
                write_certificates(self._directory, self._authority)
        except OSError as error:
            message = f"can't use {self._directory}: {error.strerror or error}"
            raise ConfigError(message, hint="check its owner, or set cluster.directory") from error
        await self._launch(program)
        self._watcher = asyncio.get_running_loop().create_task(self._watch(program))

    async def _take_directory(self) -> None:
        """Lock the directory. rqlite inherits the lock, so the lock lasts until both have ended.

        A second rqlite in a directory would wait forever, without a message.
        """
        path = self._directory / CLUSTER_LOCK
        self._lock = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        until_s = self._clock.monotonic() + LOCK_S
        while True:
            try:
                fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                if self._clock.monotonic() > until_s:
                    os.close(self._lock)
                    self._lock = -1
                    message = f"another node uses {self._directory}"
                    hint = "stop it, or set another cluster.directory and cluster.address"
                    raise ConflictError(message, hint=hint) from None
                await self._clock.sleep(0.1)
            else:
                # The fixed width overwrites the previous number.
                os.write(self._lock, b"%10d" % os.getpid())
                return

    def options(self) -> list[str]:
        """Return the command line of rqlite. It is the same at the first and at every other start.

        With ``-bootstrap-expect``, nodes form a cluster only together. So a node that lost its
        disk joins the others, instead of forming a second, empty cluster.
        """
        settings = self._settings
        directory = self._directory
        tls = settings.tls
        files = (tls.cert, tls.key, tls.ca)
        cert, key, ca = (
            (self._home / name for name in files)
            if tls.cert
            else (directory / name for name in ("node.pem", "node.key", "ca.pem"))
        )
        # Raft requires leader lease <= heartbeat <= election, so one value sets all three.
        election = _duration(settings.election_timeout)
        flags: dict[str, object] = {
            "node-id": self._name,
            "http-addr": f"127.0.0.1:{self._port}",
            "raft-addr": settings.address,
            **dict.fromkeys(versions.election_flags(self._version), election),
            "raft-apply-timeout": _duration(settings.apply_timeout),
            "raft-snap": settings.snapshot_threshold,
            "raft-snap-int": _duration(settings.snapshot_interval),
            "cluster-connect-timeout": _duration(settings.connect_timeout),
            "auth": directory / "auth.json",
            "node-cert": cert,
            "node-key": key,
            "node-ca-cert": ca,
        }
        if self._version >= versions.COLLECTS_STATISTICS:
            # Statistics from a moment with a short queue lead to slow plans when the queue is long.
            flags["auto-optimize-int"] = "0h"
        if not tls.cert:
            flags["node-verify-server-name"] = NAME
        if len(settings.members) > 1:
            flags |= {
                "bootstrap-expect": len(settings.members),
                "join": ",".join(settings.members),
                "join-as": CLUSTER_USER,
            }
        words = [word for name, value in flags.items() for word in (f"-{name}", str(value))]
        return ["-fk", "-node-verify-client", *words, str(directory / "data")]

    async def _launch(self, program: str) -> None:
        if self._log.exists() and self._log.stat().st_size > LOG_BYTES:
            self._log.write_bytes(b"")
        with self._log.open("ab") as output:
            self._log_start = output.tell()
            self._process = await asyncio.create_subprocess_exec(
                program,
                *self.options(),
                stdin=asyncio.subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                # Ctrl-C stops this node first, which needs the database until its end.
                start_new_session=True,
                pass_fds=(self._lock,),
                preexec_fn=_die_with_parent(),
            )

    async def _watch(self, program: str) -> None:
        pause_s = RESTART_MIN_S
        # In old versions of rqlite, a failed snapshot damages the later ones, unless they are full.
        is_old = self._version < versions.SAFE_SNAPSHOTS
        while self._process is not None:
            started_s = self._clock.monotonic()
            # This returns only when rqlite has ended and the disk has space. It kills rqlite if the
            # disk fills up.
            await watch_disk(self._process, self._directory, self._clock, full_snapshots=is_old)
            code = await self._process.wait()
            if self._clock.monotonic() - started_s > RESTART_MAX_S:
                pause_s = RESTART_MIN_S
                self._failures.clear()
            self._failures.append(self._refused_flag() or self.last_lines()[-1])
            log.error("rqlite ended (%s), starting it again: %s", code, self._failures[-1])
            await self._clock.sleep(pause_s)
            pause_s = min(pause_s * 2, RESTART_MAX_S)
            try:
                await self._launch(program)
            except OSError as error:
                log.error("rqlite can't be started: %s", error)  # noqa: TRY400 - no bug

    def _refused_flag(self) -> str:
        """Return rqlite's complaint about a flag, which a long help text follows; "" = none."""
        with contextlib.suppress(OSError), self._log.open("rb") as file:
            file.seek(self._log_start)
            if flag_match := _REFUSED_FLAG.search(file.read(4096)):
                return flag_match[0].decode(errors="replace")
        return ""

    def last_lines(self) -> list[str]:
        """Return the end of rqlite's log; its last line says why it ended."""
        with contextlib.suppress(OSError), self._log.open("rb") as file:
            file.seek(max(0, self._log.stat().st_size - 4096))
            return file.read().decode(errors="replace").strip().split("\n")
        return [""]

    def _raise_failed_start(self, last_line: str) -> NoReturn:
        hint = f"check cluster.address, cluster.port and cluster.tls; see {self._log}"
        if _REFUSED_FLAG.match(last_line.encode()):
            hint = versions.INSTALL
        error = ConfigError(f"rqlite doesn't start: {last_line}", hint=hint)
        if _MISSING_ADDRESS.search(last_line):
            # Early in a boot, a VPN may still bring the address. With this cause, the service
            # exits so that systemd tries again (`cli/server/early_boot.py`).
            raise error from OSError(errno.EADDRNOTAVAIL, self._settings.address)
        raise error

    async def wait_for_leader(self, client: Client) -> None:
        """Return when more than half of the nodes are running, and this one has all data.

        So the next node can be restarted when this one is ready. Raises ConfigError if rqlite
        doesn't start.
        """
        own = self._settings.address
        others = ", ".join(member for member in self._settings.members if member != own)
        warn_at_s = self._clock.monotonic() + WAIT_LOG_S / 5  # the first warning comes sooner
        while True:
            if await client.is_caught_up():
                return
            if len(self._failures) == START_TRIES:
                self._raise_failed_start(self._failures[-1])
            await self._clock.sleep(READY_S)
            if self._clock.monotonic() > warn_at_s:
                refusals = [line for line in self.last_lines() if "x509" in line]
                if refusals and self._settings.tls.cert:
                    log.error("a certificate was refused; check cluster.tls: %s", refusals[-1])
                elif refusals:
                    log.error("the other nodes have a different .everbell file; copy theirs here")
                # A node that was removed from the cluster normally asks to join again. But if the
                # leader was still sending it that removal, rqlite doesn't ask, and logs this line.
                if any(
                    "not part of stable configuration" in line for line in self.last_lines()[-2:]
                ):
                    log.error("this node was removed from the cluster; restart it to join again")
                log.warning("waiting for other nodes of the cluster: %s", others)
                warn_at_s = self._clock.monotonic() + WAIT_LOG_S

    async def stop(self) -> None:
        """Stop the process. A leader hands over to another node first."""
        if self._watcher is not None:
            self._watcher.cancel()
            await asyncio.wait([self._watcher])
        process = self._process
        self._process = None
        if process is not None and process.returncode is None:
            process.send_signal(signal.SIGTERM)
            try:
                async with asyncio.timeout(STOP_S):
                    await process.wait()
            except TimeoutError:
                process.kill()
                await process.wait()
        if self._lock >= 0:
            os.close(self._lock)
            self._lock = -1


def find_program(name: str, home: Path) -> str:
    """Return the path of ``cluster.program``. Raises ConfigError if it isn't installed."""
    program = shutil.which(str(home.absolute() / name) if "/" in name else name)
    if program is None:
        message = f"the cluster needs rqlite, but `{name}` is not installed"
        raise ConfigError(message, hint=versions.INSTALL)
    return program


async def read_version(program: str) -> versions.Version:
    """Return the version of rqlite. Raises ConfigError: it can't be run."""
    try:
        process = await asyncio.create_subprocess_exec(
            program, "-version", stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
        )
    except OSError as error:
        raise ConfigError(
            f"can't run {program}: {error.strerror}", hint=versions.INSTALL
        ) from error
    output, _ = await process.communicate()
    return versions.parse_version(output)


def _die_with_parent() -> Callable[[], None]:
    """Return a function for the child to call first, so that it stops if its parent is killed."""
    libc = ctypes.CDLL(None)
    if not hasattr(libc, "prctl"):
        return lambda: None
    return lambda: libc.prctl(_PR_SET_PDEATHSIG, int(signal.SIGTERM))


def _duration(seconds: float) -> str:
    """Return a duration for a flag. rqlite reads no exponents, and Raft needs at least 5 ms."""
    return f"{max(round(seconds, 3), 0.005):.13g}s"
