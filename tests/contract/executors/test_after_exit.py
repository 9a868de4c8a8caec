"""The helper that ends the programs of given-up functions."""

import signal
import subprocess
import sys
from contextlib import ExitStack

import psutil
import pytest

from everbell.executors.python import after_exit
from support.processes.nodes import until

pytestmark = pytest.mark.slow
SHELL_COUNT = 20
"""A wrong order of signals would be random, so there are many shells."""


def test_a_shell_that_ignores_sigterm_is_killed_before_its_command(monkeypatch):
    killed = []
    send_signal = psutil.Process.send_signal

    def record_kill(process, number):
        if number == signal.SIGKILL:
            killed.append(process.pid)
        send_signal(process, number)

    with ExitStack() as stack:
        shells = []
        for _ in range(SHELL_COUNT):
            shell = subprocess.Popen("trap '' TERM; sleep 600; echo next step", shell=True)
            stack.enter_context(shell)
            stack.callback(shell.kill)
            shells.append(psutil.Process(shell.pid))
        until(lambda: all(shell.children() for shell in shells), 60, "each command runs")
        command_pids = {shell.pid: shell.children()[0].pid for shell in shells}
        monkeypatch.setattr(psutil.Process, "send_signal", record_kill)
        monkeypatch.setattr(after_exit, "TERM_S", 0.01)
        monkeypatch.setattr(after_exit, "_wait_for_exit", lambda _: None)
        monkeypatch.setattr(sys, "argv", ["after_exit", *map(str, command_pids)])

        after_exit.main()

    for shell_pid, command_pid in command_pids.items():
        assert killed.index(shell_pid) < killed.index(command_pid)
