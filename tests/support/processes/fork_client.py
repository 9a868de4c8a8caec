"""Runs `everbell` for a shell, in a process that ``support.processes.fork_server`` forks.

This program starts quickly, because it imports almost nothing.
"""

import marshal
import os
import signal
import socket
import sys
from collections.abc import Mapping, Sequence


def request(
    server: str, words: Sequence[str], directory: str, env: Mapping[str, str], files: Sequence[int]
) -> tuple[int, socket.socket]:
    """Start a command with three files as standard streams.

    Return its process id, and a connection on which its exit code arrives. The process is killed if
    the connection is closed before.
    """
    line = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    line.connect(f"\0{server}")
    socket.send_fds(line, [marshal.dumps((list(words), directory, dict(env)))], files)
    return int(line.recv(32)), line


def run(server: str, *words: str) -> int:
    """Run a command in place of this program: pass signals on, and return its exit code."""
    pid, line = request(server, words, os.getcwd(), os.environ, (0, 1, 2))
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda number, _: os.kill(pid, number))
    code = int(line.recv(32))
    if code < 0:
        signal.signal(-code, signal.SIG_DFL)
        os.kill(os.getpid(), -code)
    return code


if __name__ == "__main__":
    sys.exit(run(*sys.argv[1:]))
