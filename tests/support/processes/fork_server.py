"""The process that nodes and commands of tests are forked from. See ``program``."""

import atexit
import contextlib
import ctypes
import gc
import io
import marshal
import os
import runpy
import select
import signal
import socket
import sys
import tempfile
import time
from collections.abc import Sequence
from importlib import import_module

PIDFD_OPEN = 434
"""The number of that system call. Portable builds of Python lack ``os.pidfd_open``."""
MOST_BYTES = 200_000
"""The size of a request: the words of the command, its directory and environment."""


def serve(server: str, modules: Sequence[str]) -> list[str]:
    """Import Everbell and these modules. Then fork for each request, until standard input ends.

    Return the words of the command, in the new process.
    """
    _import_everything()
    for name in modules:
        import_module(name)
    gc.freeze()  # the collector would copy the memory that all processes share
    signal.signal(signal.SIGHUP, signal.SIG_DFL)  # with `nohup make test`, it is ignored
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    listener.bind(f"\0{server}")
    listener.listen(64)
    print("ready", flush=True)
    while listener.fileno() in select.select([0, listener.fileno()], [], [])[0]:
        client, _ = listener.accept()
        if not os.fork():
            listener.close()
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            return _attend(client)
        client.close()
    sys.exit()


def _attend(client: socket.socket) -> list[str]:
    """Start the command of one request, and report its end."""
    given, files, _, _ = socket.recv_fds(client, MOST_BYTES, 3)
    pid = os.fork()
    if not pid:
        client.close()
        return _prepare(marshal.loads(given), files)
    client.send(b"%d" % pid)
    for file in files:
        os.close(file)
    process = ctypes.CDLL(None).syscall(PIDFD_OPEN, pid, 0)
    if client.fileno() in select.select([process, client.fileno()], [], [])[0]:
        os.kill(pid, signal.SIGKILL)
    _, status = os.waitpid(pid, 0)
    with contextlib.suppress(BrokenPipeError):
        client.send(b"%d" % os.waitstatus_to_exitcode(status))
    os._exit(0)


def _import_everything() -> None:
    """Import what commands need, and run some, because the first takes three times as long."""
    from everbell.cli.main import COMMANDS, run

    for name in (
        *(place.partition(":")[0] for place, _ in COMMANDS.values()),
        "everbell.bootstrap.running",
        "everbell.bootstrap.embedded",
        "everbell.bootstrap.standalone",
        "everbell.queues.redis",
        "everbell.stores.postgres",
    ):
        import_module(name)
    with (
        tempfile.TemporaryDirectory() as home,
        contextlib.chdir(home),
        contextlib.redirect_stdout(io.StringIO()),
        contextlib.redirect_stderr(io.StringIO()),
    ):
        for command in ("init", "job list"):
            assert run(command.split()) == 0


def _prepare(given: tuple[list[str], str, dict[str, str]], files: Sequence[int]) -> list[str]:
    """Take over what a command gets from who starts it; return its words."""
    words, directory, env = given
    os.setsid()
    for number, file in enumerate(files):
        os.dup2(file, number)
        os.close(file)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(env)
    time.tzset()
    sys.argv = ["everbell", *words]
    unbuffered = bool(env.get("PYTHONUNBUFFERED"))
    assert isinstance(sys.stdout, io.TextIOWrapper)
    sys.stdout.reconfigure(line_buffering=sys.stdout.isatty(), write_through=unbuffered)
    return words


def _run_module(name: str, *arguments: str) -> None:
    """Do what ``python -m`` does, with the directory and environment of this process."""
    sys.orig_argv = [sys.executable, "-m", name, *arguments]
    sys.argv = [name, *arguments]
    sys.path[:0] = [os.getcwd(), *os.environ["PYTHONPATH"].split(os.pathsep)]
    runpy.run_module(name, run_name="__main__", alter_sys=True)
    sys.exit(0)


def _leave(code: object) -> None:
    """Exit without freeing each object, which would copy the memory that all processes share."""
    assert isinstance(code, int)
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(code)


if __name__ == "__main__":
    words = serve(sys.argv[1], sys.argv[2:])
    from everbell.cli.main import main

    code: object = 1
    atexit.register(lambda: _leave(code))  # after the command's threads and exit functions
    try:
        if words[:1] == ["-m"]:
            _run_module(*words[1:])
        else:
            main(words)
    except SystemExit as end:
        code = end.code
        raise
