"""Runs `everbell` in new processes that are forked from one which has already imported it.

To import it takes a second of CPU time, and the tests start it a thousand times. A forked process
has its own directory, environment, files and signals, so tests can kill and pause it as usual.
"""

import atexit
import functools
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import IO

from support.processes import fork_client, fork_server

OWN = dict(os.environ)
"""The environment before any test changed it."""
DJANGO = (
    "django.contrib.admin",
    "django.core.management.commands.migrate",
    "django.db.backends.postgresql.base",
    "django.db.backends.sqlite3.base",
)
"""The large parts of Django that can be imported without a project."""


@functools.cache
def _server(*modules: str) -> str:
    """Start a process to fork from, which ends with this one. Return its name.

    ``modules``: what it imports besides Everbell.
    """
    name = f"everbell-tests-{os.getpid()}-{hash(modules)}"
    process = subprocess.Popen(
        [sys.executable, "-P", fork_server.__file__, name, *modules],
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=OWN,
    )  # fmt: skip
    assert process.stdout is not None
    assert process.stdout.readline() == b"ready\n"
    atexit.register(process.communicate)  # closes its standard input, which ends it
    return name


class _Forked(subprocess.Popen[bytes]):
    """A command of `everbell` in a new session, forked from the server."""

    def __init__(
        self,
        words: Sequence[str],
        directory: Path,
        env: Mapping[str, str],
        output: tuple[IO[bytes], IO[bytes]],
        *,
        modules: Sequence[str] = (),
        stdin: Path | None = None,
    ) -> None:
        self.args = ["everbell", *words]
        self.returncode: int | None = None
        with open(stdin or os.devnull, "rb") as source:
            files = [file.fileno() for file in (source, *output)]
            server = _server(*modules)
            self.pid, self._line = fork_client.request(server, words, str(directory), env, files)

    def poll(self) -> int | None:
        """Return the exit code, or None if the process is running."""
        try:
            return self.wait(0)
        except subprocess.TimeoutExpired:
            return None

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the end of the process, and return its exit code. Raises TimeoutExpired."""
        if self.returncode is None:
            self._line.settimeout(timeout)
            try:
                self.returncode = int(self._line.recv(32))
            except (BlockingIOError, TimeoutError) as error:
                raise subprocess.TimeoutExpired(self.args, timeout or 0.0) from error
            self._line.close()
        return self.returncode


def start(
    words: Sequence[str],
    directory: Path,
    env: Mapping[str, str],
    log: IO[bytes],
    *,
    inside: Sequence[str] = (),
) -> subprocess.Popen[bytes]:
    """Start a command that writes to ``log``, in a new session.

    ``inside`` is a program that starts it, for example with other limits.
    """
    if not inside and env.get("LD_PRELOAD") == OWN.get("LD_PRELOAD"):
        return _Forked(words, directory, env, (log, log))
    return subprocess.Popen(
        [*inside, sys.executable, "-m", "everbell", *words],
        cwd=directory, env=env, stdout=log, stderr=log, start_new_session=True,
        # With `nohup make test`, the process would ignore it as well.
        preexec_fn=partial(signal.signal, signal.SIGHUP, signal.SIG_DFL),
    )  # fmt: skip


def run(
    words: Sequence[str],
    directory: Path,
    env: Mapping[str, str] | None = None,
    timeout: float = 60,
    *,
    modules: Sequence[str] = (),
    stdin: Path | None = None,
) -> subprocess.CompletedProcess[str]:
    """Run a command; return its exit code and output. Kill it, and raise, if it takes too long."""
    with tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as err:
        env = os.environ if env is None else env
        process = _Forked(words, directory, env, (out, err), modules=modules, stdin=stdin)
        try:
            code = process.wait(timeout)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
            raise
        out.seek(0)
        err.seek(0)
        return subprocess.CompletedProcess(words, code, out.read().decode(), err.read().decode())


def run_django(
    module: str,
    words: Sequence[str],
    directory: Path,
    env: Mapping[str, str],
    stdin: Path | None = None,
) -> subprocess.CompletedProcess[str]:
    """Run ``python -m MODULE WORDS`` in a process that has already imported Django."""
    # The first `migrate` of a project is slow on a busy machine.
    return run(["-m", module, *words], directory, env, timeout=240, modules=DJANGO, stdin=stdin)


def write_script(path: Path) -> None:
    """Write a program with which a shell runs `everbell`."""
    words = f"{sys.executable} -IS {fork_client.__file__} {_server()}"
    path.write_text(f'#!/bin/sh\nexec {words} "$@"\n')
    path.chmod(0o755)
