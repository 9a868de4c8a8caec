"""Starts, watches and stops the nodes of one port: several for more cores, or one for systemd.

This process, the *supervisor*, forks the nodes, and normally restarts one that dies or hangs.
``everbell start --processes 4`` needs that to use four cores.

A service needs it even for one node, so that ``systemctl restart`` doesn't kill running jobs. The
restart sends SIGUSR2, and each node *steps aside*: it frees the port, and stays only to finish its
runs. It is then called *finishing*. systemd starts the new service when the main process has ended,
so the supervisor exits as soon as all nodes have stepped aside, and they continue without it.
"""

import contextlib
import logging
import math
import os
import select
import signal
import socket
import threading
from dataclasses import dataclass
from typing import NamedTuple

from everbell.bootstrap.finishing import finishing_pids
from everbell.config.schema import Settings
from everbell.system import awake_s
from everbell.telemetry.signals import has_terminal
from everbell.telemetry.systemd import ASIDE, GRACES, Parent, Supervisor

log = logging.getLogger(__name__)

POLL_S = 0.2
STEADY_S = 5.0
"""The longest wait while all processes are up. A report or a signal, also SIGCHLD, ends it."""
RESTART_S = 1.0
SILENT_S = 30.0
"""A process whose event loop hasn't reported for this long is killed, and started again."""
_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR2)


class Member(NamedTuple):
    """What a forked node knows about its place among the supervisor's processes."""

    number: int
    """Counts from 1."""
    supervisor_pid: int
    is_first_start: bool
    """False if it replaces a process that had been ready."""
    reports: Parent
    """Where it sends the notifications that would otherwise go to systemd."""


@dataclass
class _Child:
    """The supervisor's view of one node. Times are those of ``awake_s``."""

    number: int
    pid: int = 0
    """0 = not running, or no longer watched because it has stepped aside."""
    kill_s: float = math.inf
    """When it is killed, unless it reports first. Infinite while it starts, which may take long."""
    was_ready: bool = False
    start_s: float = 0.0
    """The earliest time at which it is started again."""


def supervise(count: int, settings: Settings, directory: str) -> Member | int:
    """Fork ``count`` processes, and return in each of them. Call it before any thread starts.

    In this process, it returns the exit code when all have ended or stepped aside. They report to
    it as they would to systemd. The first starts alone, so an error in the settings is printed
    once. When systemd stops it, it also stops the finishing nodes of its unit, and waits for them.
    """
    return _Group(count, settings, directory).run()


class _Group:
    def __init__(self, count: int, settings: Settings, directory: str) -> None:
        self._graces_s = (settings.execution.shutdown_grace, settings.execution.kill_grace)
        self._directory = directory
        self._children = [_Child(number) for number in range(1, count + 1)]
        self._systemd = Supervisor(os.environ)
        self._pid = os.getpid()
        self._pairs = [socket.socketpair(type=socket.SOCK_DGRAM) for _ in self._children]
        # Nothing is written to this pipe. It closes when the supervisor dies, which the nodes see.
        self._lifeline_reader, self._lifeline_writer = os.pipe()
        self._signal_reader, self._signal_writer = socket.socketpair()
        self._hangup_stops = has_terminal()
        self._handlers = {number: signal.getsignal(number) for number in _SIGNALS}
        self._is_stopping = False
        self._is_ready = False
        self._code = 0
        self._status = f"STATUS={count} processes"
        self._is_service = "NOTIFY_SOCKET" in os.environ
        # With a single node under systemd, we only stand in for it. The unit's watchdog period
        # applies, and if the node dies, we exit with its code, so the unit decides on a restart.
        self._is_proxy = self._is_service and count == 1
        self._silent_s = (self._systemd.watchdog_s or math.inf) if self._is_proxy else SILENT_S
        self._stops_finishing = False
        """Set by `systemctl stop`, which must also end the finishing nodes of earlier restarts."""
        self._stopped: set[int] = set()
        """The finishing nodes that have been sent SIGTERM, so that each gets it once."""

    def run(self) -> Member | int:
        for number, handler in self._handlers.items():
            if number != signal.SIGHUP or handler is signal.SIG_DFL:  # not under nohup
                signal.signal(number, self._on_signal)
        self._signal_writer.setblocking(False)
        signal.set_wakeup_fd(self._signal_writer.fileno(), warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)

        first = self._children[0]
        while self._is_busy():
            startable = self._children if first.was_ready else [first]
            for child in startable:
                if child.pid or child.start_s > awake_s():
                    continue
                if member := self._fork(child):
                    return member

            self._listen()
            for child in self._children:
                self._check(child)

            if not self._is_ready and all(child.was_ready for child in self._children):
                self._is_ready = True
                self._systemd.notify("READY=1", self._status)
            if self._systemd.watchdog_s:
                self._systemd.notify("WATCHDOG=1")
        return self._code

    def _is_busy(self) -> bool:
        """Return whether a process is left to watch. In a stop, that includes finishing nodes."""
        if not self._is_stopping:
            return True
        finishing = (
            finishing_pids(self._directory, own_service=True) if self._stops_finishing else []
        )
        for pid in set(finishing) - self._stopped:
            self._stopped.add(pid)
            _send(pid, signal.SIGTERM)
        return bool(finishing) or any(child.pid for child in self._children)

    def _fork(self, child: _Child) -> Member | None:
        """Start a process unless the group is stopping. Returns a member only in that process."""
        signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
        try:
            if self._is_stopping:
                return None
            child.pid = os.fork()
            child.kill_s = math.inf  # a migration may take long
            if child.pid:
                return None

            # From here on, this is the new node. Undo the supervisor's signal handling.
            os.setpgid(0, 0)  # Ctrl-C must arrive once, through the supervisor
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            self._signal_reader.close()
            self._signal_writer.close()
            for number, handler in self._handlers.items():
                signal.signal(number, handler)
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)

        os.close(self._lifeline_writer)
        _, report_writer = self._pairs[child.number - 1]
        reports = Parent(report_writer, min(self._silent_s, SILENT_S))
        threading.Thread(
            target=_stop_at_end, args=(self._lifeline_reader, reports), daemon=True
        ).start()
        return Member(child.number, self._pid, not child.was_ready, reports)

    def _listen(self) -> None:
        """Wait a moment for reports."""
        report_readers = [reader for reader, _ in self._pairs]
        wait_s = POLL_S
        if not self._is_stopping and all(child.pid and child.was_ready for child in self._children):
            wait_s = min(STEADY_S, (self._systemd.watchdog_s or math.inf) / 4)
        readable, _, _ = select.select([*report_readers, self._signal_reader], [], [], wait_s)
        for reader in readable:
            report = reader.recv(4096)
            if reader is not self._signal_reader:
                self._on_report(self._children[report_readers.index(reader)], report)

    def _on_report(self, child: _Child, report: bytes) -> None:
        if report == ASIDE.encode():
            # Stop watching it. In a restart, we are stopping too. If someone sent SIGUSR2 to this
            # node alone, we aren't, and `run` forks a replacement.
            child.pid = 0
            return

        if report.startswith(GRACES.encode()):
            grace, kill_grace = report.removeprefix(GRACES.encode()).split()
            self._graces_s = (float(grace), float(kill_grace))
            return

        is_ready = b"READY=1" in report
        if is_ready:
            child.was_ready = True
            if self._is_proxy:
                self._status = report.decode().rpartition("\n")[2]

        # Once it is ready, each report postpones its kill. A shutdown also gets its grace periods.
        if is_ready or child.kill_s < math.inf:
            grace_s = sum(self._graces_s) if b"STOPPING=1" in report else 0
            child.kill_s = awake_s() + self._silent_s + grace_s

    def _check(self, child: _Child) -> None:
        """Notice the end of a process, or kill one that hangs."""
        if not child.pid:
            return
        now_s = awake_s()
        pid, status = os.waitpid(child.pid, os.WNOHANG)
        if not pid:
            # A node that is still starting has no deadline, but must not hold up a stop forever.
            if self._is_stopping and child.kill_s == math.inf:
                child.kill_s = now_s + SILENT_S
            if now_s > child.kill_s:
                log.error("process %d doesn't respond; killing it", child.number)
                os.kill(child.pid, signal.SIGKILL)
            return

        # It has ended. We don't replace it in a stop, if that is up to systemd, or if it has never
        # been ready, as with bad settings. Then all stop, and the first failure is our exit code.
        code = os.waitstatus_to_exitcode(status)
        child.pid = 0
        child.start_s = now_s + RESTART_S
        if self._is_stopping or self._is_proxy or not child.was_ready:
            if not self._code:
                # A negative code is a signal, which shells report as 128 plus its number.
                self._code = code if code >= 0 else 128 - code
            if not self._is_stopping:
                self._stop(signal.SIGTERM)
        else:
            log.error("process %d ended with code %d; starting it again", child.number, code)

    def _on_signal(self, number: int, _: object) -> None:
        # Without a terminal, SIGHUP only asks the nodes to reopen their log files.
        if number == signal.SIGHUP and not self._hangup_stops:
            self._forward(number)
            return
        if number == signal.SIGTERM and self._is_service:
            self._stops_finishing = True
        self._stop(number)

    def _stop(self, number: int) -> None:
        self._is_stopping = True
        self._silent_s = SILENT_S
        self._systemd.stopping(*self._graces_s)
        self._forward(number)

    def _forward(self, number: int) -> None:
        for child in self._children:
            if child.pid:
                _send(child.pid, number)


def _send(pid: int, number: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, number)


def _stop_at_end(lifeline: int, parent: Parent) -> None:
    """Shut this node down when the supervisor dies, which closes the pipe."""
    os.read(lifeline, 1)
    # A node that has stepped aside is detached: it is meant to outlive the supervisor.
    if not parent.is_detached.is_set():
        os.kill(os.getpid(), signal.SIGTERM)
