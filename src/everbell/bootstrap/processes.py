"""Starts, watches and stops several nodes on one port, to use more than one core."""

from __future__ import annotations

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

from everbell.telemetry.clock import SystemClock
from everbell.telemetry.signals import stops_on_hangup
from everbell.telemetry.systemd import Parent, Supervisor

log = logging.getLogger(__name__)

POLL_S = 0.2
RESTART_S = 1.0
SILENT_S = 30.0
"""A process whose event loop hasn't reported for this long is killed, and started again."""
_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


class Member(NamedTuple):
    """A process of a group: its ``number`` from 1, and the process that watches it.

    ``is_first_start``: it isn't a replacement for one that died.
    """

    number: int
    supervisor_pid: int
    is_first_start: bool
    reports: Supervisor


@dataclass
class _Child:
    """``pid`` 0 = not running. It is killed at ``kill_s`` unless it reports before."""

    number: int
    pid: int = 0
    kill_s: float = math.inf
    was_ready: bool = False
    start_s: float = 0.0


def supervise(count: int, *, log_file: bool, shutdown_s: float) -> Member | int:
    """Fork ``count`` processes, and return in each of them. Call it before any thread starts.

    In this process, it returns the exit code when all have ended. They report to it as they would
    to systemd. The first starts alone, so an error in the settings is printed once. A process
    that shuts down may be silent for ``shutdown_s`` longer.
    """
    return _Group(count, shutdown_s, log_file=log_file).run()


class _Group:
    def __init__(self, count: int, shutdown_s: float, *, log_file: bool) -> None:
        self._shutdown_s = shutdown_s
        self._children = [_Child(number) for number in range(1, count + 1)]
        self._clock, self._systemd, self._pid = SystemClock(), Supervisor(os.environ), os.getpid()
        self._pairs = [socket.socketpair(type=socket.SOCK_DGRAM) for _ in self._children]
        self._lifeline = os.pipe()
        self._hangup_stops = stops_on_hangup(log_file=log_file)
        self._handlers = {number: signal.getsignal(number) for number in _SIGNALS}
        self._is_stopping = self._is_ready = False
        self._code = 0

    def run(self) -> Member | int:
        for number, handler in self._handlers.items():
            if number != signal.SIGHUP or handler is signal.SIG_DFL:  # not under nohup
                signal.signal(number, self._on_signal)
        first = self._children[0]
        while not self._is_stopping or any(child.pid for child in self._children):
            for child in self._children if first.was_ready else [first]:
                is_due = not child.pid and child.start_s <= self._clock.monotonic()
                if is_due and (member := self._fork(child)):
                    return member
            self._listen()
            for child in self._children:
                self._check(child)
            if not self._is_ready and all(child.was_ready for child in self._children):
                self._is_ready = True
                self._systemd.notify("READY=1", f"STATUS={len(self._children)} processes")
            if self._systemd.watchdog_s:
                self._systemd.notify("WATCHDOG=1")
        return self._code

    def _fork(self, child: _Child) -> Member | None:
        """Start a process unless the group is stopping. Returns a member only in that process."""
        signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
        try:
            if self._is_stopping:
                return None
            child.pid, child.kill_s = os.fork(), math.inf  # a migration may take long
            if child.pid:
                return None
            os.setpgid(0, 0)  # Ctrl-C must arrive once, through the supervisor
            for number, handler in self._handlers.items():
                signal.signal(number, handler)
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)
        os.close(self._lifeline[1])
        threading.Thread(target=_stop_at_end, args=(self._lifeline[0],), daemon=True).start()
        reports = Parent(self._pairs[child.number - 1][1], SILENT_S)
        return Member(child.number, self._pid, not child.was_ready, reports)

    def _listen(self) -> None:
        """Wait a moment for reports."""
        ours = [pair[0] for pair in self._pairs]
        for ready in select.select(ours, [], [], POLL_S)[0]:
            child = self._children[ours.index(ready)]
            report = ready.recv(4096)
            child.was_ready |= b"READY=1" in report
            if b"READY=1" in report or child.kill_s < math.inf:
                more_s = self._shutdown_s if b"STOPPING=1" in report else 0
                child.kill_s = self._clock.monotonic() + SILENT_S + more_s

    def _check(self, child: _Child) -> None:
        """Notice the end of a process, or kill one that hangs."""
        if not child.pid:
            return
        now_s = self._clock.monotonic()
        pid, status = os.waitpid(child.pid, os.WNOHANG)
        if not pid:
            if self._is_stopping and child.kill_s == math.inf:
                child.kill_s = now_s + SILENT_S
            if now_s > child.kill_s:
                log.error("process %d doesn't respond; killing it", child.number)
                os.kill(child.pid, signal.SIGKILL)
            return
        code = os.waitstatus_to_exitcode(status)
        child.pid, child.start_s = 0, now_s + RESTART_S
        if self._is_stopping or not child.was_ready:
            self._code = self._code or (code if code >= 0 else 128 - code)
            if not self._is_stopping:
                self._on_signal(signal.SIGTERM, None)
        else:
            log.error("process %d ended with code %d; starting it again", child.number, code)

    def _on_signal(self, number: int, _: object) -> None:
        if number != signal.SIGHUP or self._hangup_stops:
            self._is_stopping = True
            self._systemd.notify("STOPPING=1")
        for child in self._children:
            if child.pid:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(child.pid, number)


def _stop_at_end(lifeline: int) -> None:
    """Shut this node down when the supervisor dies, which closes the pipe."""
    os.read(lifeline, 1)
    os.kill(os.getpid(), signal.SIGTERM)
