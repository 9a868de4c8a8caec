"""Runs a program in a separate process group, reads its output, and stops the whole group.

This uses ``subprocess.Popen`` with file descriptors on the event loop instead of asyncio's process
transport, for two reasons: the leader isn't reaped before its group is killed (so no other process
can get its id meanwhile), and children need no thread or signal handler.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Coroutine
from functools import lru_cache
from typing import IO, Any, Literal
from weakref import WeakKeyDictionary

from everbell.domain.errors import MissingInProcess, RefusedError
from everbell.domain.job import Record
from everbell.domain.run import Outcome
from everbell.executors.deadline import NOT_STARTED
from everbell.executors.users import User
from everbell.ports.executor import LEASE_RECHECK_S, OutputSink

READ_SIZE = 64 * 1024
DRAIN_GRACE_S = 0.5
"""Seconds to wait for the end of the output after the group has ended. It only takes this long if a
daemon left the group and kept the pipe open."""

FIRST_ERRORS = 4096
"""Bytes of standard error that are searched for errors of the wrapper; longer than any path."""

_SHORTAGES = frozenset({errno.EMFILE, errno.ENFILE, errno.EAGAIN, errno.ENOMEM, errno.ENOSPC})
"""Errors because of temporary shortages on this machine, after which a retry may succeed."""

Ended = Literal["exited", "timed_out", "cancelled"]

_TURNS: WeakKeyDictionary[asyncio.AbstractEventLoop, asyncio.Lock] = WeakKeyDictionary()


class Spawn(Record, frozen=True):
    """A program to start. ``program`` is its full path; ``user`` None = the node's user."""

    argv: tuple[str, ...]
    program: str
    env: dict[str, str]
    cwd: str | None
    user: User | None
    stdin: bytes | None
    umask: int = -1
    keep_background: bool = False


class ChildGroup:
    """A running child that leads its own session and process group."""

    def __init__(self, spawn: Spawn, sink: OutputSink) -> None:
        """Start the process. Raises OSError."""
        self._loop = asyncio.get_running_loop()
        self._sink = sink
        self._open: dict[int, IO[bytes]] = {}
        self._output_ended = asyncio.Event()
        self.exited = asyncio.Event()
        self.first_errors = b""
        self._popen = _popen(spawn, death_signal_prefix())
        for stream, pipe in (("out", self._popen.stdout), ("err", self._popen.stderr)):
            assert pipe is not None
            self._watch(stream, pipe)
        self._watch_exit()

    @property
    def pid(self) -> int:
        """The process id of the leader, and the id of the group."""
        return self._popen.pid

    def signal_group(self, number: int) -> None:
        """Send a signal to the group. No other group can get its id until the leader is reaped."""
        if self._popen.returncode is None:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self.pid, number)

    async def stop(self, grace_s: float, kill: asyncio.Event) -> None:
        """Send SIGTERM to the group, wait for the leader, then SIGKILL the rest.

        ``kill`` ends the wait.
        """
        self.signal_group(signal.SIGTERM)
        # Otherwise, a suspended process (SIGSTOP, SIGTTIN) couldn't handle the SIGTERM.
        self.signal_group(signal.SIGCONT)
        await _first(self.exited, kill, grace_s)
        self.signal_group(signal.SIGKILL)
        await self.exited.wait()

    async def collect(self, *, keep: bool = False) -> int:
        """Kill the rest of the group, read the last output, and return the exit code."""
        if not keep:
            self.signal_group(signal.SIGKILL)
        code = self._popen.wait()
        await _wait(self._output_ended, DRAIN_GRACE_S)
        self.release()
        return code

    def release(self) -> None:
        """Close every descriptor that is still open."""
        for fd in list(self._open):
            self._close(fd)
        if not self.exited.is_set():
            self._forget_exit()

    def _watch(self, stream: str, pipe: IO[bytes]) -> None:
        fd = pipe.fileno()
        os.set_blocking(fd, False)
        self._open[fd] = pipe
        self._loop.add_reader(fd, self._read, fd, stream)

    def _read(self, fd: int, stream: str) -> None:
        try:
            data = os.read(fd, READ_SIZE)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self._close(fd)
            return
        if stream == "err" and len(self.first_errors) < FIRST_ERRORS:
            self.first_errors += data[:FIRST_ERRORS]
        self._sink.write(stream, data)

    def _close(self, fd: int) -> None:
        pipe = self._open.pop(fd)
        self._loop.remove_reader(fd)
        pipe.close()
        if not self._open:
            self._output_ended.set()

    def _watch_exit(self) -> None:
        self._pidfd = -1
        if hasattr(os, "pidfd_open"):
            with contextlib.suppress(OSError):
                self._pidfd = os.pidfd_open(self.pid)
        if self._pidfd >= 0:
            self._loop.add_reader(self._pidfd, self._on_exit)
        else:  # not Linux: a thread waits without reaping
            self._loop.run_in_executor(None, _wait_unreaped, self.pid, self._on_exit_threaded)

    def _on_exit(self) -> None:
        self._forget_exit()
        self.exited.set()

    def _on_exit_threaded(self) -> None:
        self._loop.call_soon_threadsafe(self.exited.set)

    def _forget_exit(self) -> None:
        if self._pidfd >= 0:
            self._loop.remove_reader(self._pidfd)
            os.close(self._pidfd)
            self._pidfd = -1


def _wait_unreaped(pid: int, then: Callable[[], None]) -> None:
    os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
    then()


@lru_cache(maxsize=1)
def death_signal_prefix() -> tuple[str, ...]:
    """Return a wrapper command that makes the kernel kill the child if this node dies.

    Measured on 2 cores: the wrapper takes 0.8 ms in the child and nothing on the event loop.
    ``preexec_fn`` with prctl would block the event loop for 1.3 ms, or 9 ms if the node uses 200
    MB, and isn't thread-safe. Without util-linux (BusyBox lacks the option), the child runs without
    the wrapper. This is only checked once.
    """
    program = shutil.which("setpriv")
    if program is None:
        return ()
    prefix = (program, "--pdeathsig", "KILL", "--")
    probe = subprocess.run(
        (*prefix, program, "--version"), capture_output=True, check=False, timeout=5
    )
    return prefix if probe.returncode == 0 else ()


_ENTER = """cd "$0" 2> /dev/null || { echo "everbell: can't enter" >&2; exit 126; }; exec "$@\""""
"""Enters the directory as the job's user. ``Popen`` would do it as root, which may enter any."""


def _popen(spawn: Spawn, prefix: tuple[str, ...]) -> subprocess.Popen[bytes]:
    user, cwd = spawn.user, spawn.cwd
    uid, gid, groups = (user and user.ids) or (None, None, None)
    argv = (*prefix, spawn.program, *spawn.argv[1:]) if prefix else spawn.argv
    program = None if prefix else spawn.program
    if uid is not None and cwd is not None:
        argv = ("/bin/sh", "-c", _ENTER, cwd, *prefix, spawn.program, *spawn.argv[1:])
        program, cwd = None, "/"
    with contextlib.ExitStack() as stack:
        stdin: int | IO[bytes] = subprocess.DEVNULL
        if spawn.stdin is not None:
            # A file, not a pipe, because a program that never reads a pipe would block us.
            stdin = stack.enter_context(tempfile.TemporaryFile())
            stdin.write(spawn.stdin)
            stdin.seek(0)
        return subprocess.Popen(
            argv,
            executable=program,
            stdin=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=spawn.env,
            cwd=cwd,
            user=uid,
            group=gid,
            extra_groups=groups,
            umask=spawn.umask,
            start_new_session=True,
            close_fds=True,
            bufsize=0,
        )


async def _wait_for_turn(holds: Callable[[], bool], cancel: asyncio.Event) -> None:
    """Wait until the lease is valid and no other process starts in this pass of the event loop.

    Starting a process blocks the event loop for a millisecond or more. A hundred in one pass would
    delay all other jobs.
    """
    loop = asyncio.get_running_loop()
    async with _TURNS.setdefault(loop, asyncio.Lock()):
        others_had_theirs = asyncio.Event()
        loop.call_soon(others_had_theirs.set)
        await others_had_theirs.wait()
    while not holds() and not await _wait(cancel, LEASE_RECHECK_S):
        pass


async def _wait(event: asyncio.Event, seconds: float) -> bool:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()
    return event.is_set()


async def run_group(
    spawn: Spawn,
    sink: OutputSink,
    cancel: asyncio.Event,
    *,
    timeout_s: float,
    grace_s: float,
    holds: Callable[[], bool],
    kill: asyncio.Event,
) -> Outcome:
    """Run a program to its end and return its outcome. No process of its group is left running.

    ``cancel`` stops it, and then has ``grace_s`` until it is killed; ``kill`` ends that time.
    ``holds`` returns whether the run may still start, see ``ports.executor.AttemptRequest``.
    """
    await _wait_for_turn(holds, cancel)
    if cancel.is_set():
        return Outcome(state="cancelled", error=NOT_STARTED)
    try:
        group = ChildGroup(spawn, sink)
    except (OSError, ValueError) as error:
        short = isinstance(error, OSError) and error.errno in _SHORTAGES
        return Outcome(state="failed", error=_start_problem(spawn, error), retryable=short)
    try:
        ended = await _first(group.exited, cancel, timeout_s)
        if ended != "exited":
            await group.stop(grace_s, kill)
        code = await group.collect(keep=spawn.keep_background and ended == "exited")
    except BaseException:  # a cancellation or a bug; in either case, no process may be left
        await _finish_or_kill(_end(group, grace_s, kill), group)
        raise
    return _outcome(ended, code, timeout_s, _exec_failure(spawn, group, code))


async def _end(group: ChildGroup, grace_s: float, kill: asyncio.Event) -> None:
    if not group.exited.is_set():
        await group.stop(grace_s, kill)
    await group.collect()


async def _finish_or_kill(work: Coroutine[Any, Any, None], group: ChildGroup) -> None:
    """Finish ``work``; a second cancellation kills the group at once."""
    task = asyncio.ensure_future(work)
    while not task.done():
        try:
            await asyncio.shield(task)
        except asyncio.CancelledError:
            group.signal_group(signal.SIGKILL)


async def _first(exited: asyncio.Event, cancel: asyncio.Event, timeout_s: float) -> Ended:
    waits = [asyncio.ensure_future(exited.wait()), asyncio.ensure_future(cancel.wait())]
    try:
        await asyncio.wait(waits, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for wait in waits:
            wait.cancel()
    if exited.is_set():
        return "exited"
    return "cancelled" if cancel.is_set() else "timed_out"


def _outcome(ended: Ended, code: int, timeout_s: float, exec_failure: str) -> Outcome:
    if ended == "timed_out":
        error = f"still running after {timeout_s:g} s, stopped"
        return Outcome(state="timed_out", code=_exit_code(code), error=error)
    if ended == "cancelled":
        return Outcome(state="cancelled", code=_exit_code(code), error="cancelled, stopped")
    if exec_failure:
        return Outcome(state="failed", error=exec_failure, retryable=False)
    if code == 0:
        return Outcome(state="succeeded", code=0)
    if code < 0:
        return Outcome(state="failed", error=f"killed by {_signal_name(-code)}")
    return Outcome(state="failed", code=code, error=f"exit code {code}")


def _exit_code(code: int) -> int | None:
    return code if code >= 0 else None


def _signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:
        return f"signal {number}"


def _exec_failure(spawn: Spawn, group: ChildGroup, code: int) -> str:
    """Return the wrapper's error if it could not start the program (bad ``#!`` line)."""
    text = group.first_errors.decode(errors="replace")
    if code == 126 and text == "everbell: can't enter\n" and spawn.user is not None:
        return f"can't enter the working directory {spawn.cwd} as {spawn.user.name}"
    if code not in {126, 127} or not text.startswith("setpriv: failed to execute"):
        return ""
    reason = text.splitlines()[0].rpartition(": ")[2]
    return f"{spawn.argv[0]} can't be started: {reason.lower()}"


def _start_problem(spawn: Spawn, error: OSError | ValueError) -> str:
    reason = (error.strerror if isinstance(error, OSError) else str(error)) or str(error)
    return f"{spawn.argv[0]} can't be started: {reason.lower()}"


_SHELL_LINE = re.compile(r"[\s|&;<>]")


def find_program(name: str, path: str, cwd: str | None) -> str:
    """Return the full path of a program: searched in ``path``, or relative to ``cwd``.

    Raises RefusedError if it isn't executable, MissingInProcess if it doesn't exist.
    """
    if _SHELL_LINE.search(name) and not os.path.exists(name):  # noqa: PTH110
        hint = f"a pipe, a redirection or several words need a shell: sh -c {shlex.quote(name)}"
        raise RefusedError(f"{name[:100]!r} is a shell command, not a program", hint=hint)
    if os.sep not in name:
        found = shutil.which(name, path=path)
        if found is None:
            raise MissingInProcess(
                f"no program {name!r} on this node", hint="install it, or give its full path"
            )
        full = os.path.abspath(found)  # noqa: PTH100 - a Path would resolve nothing more
        _check_format(full)
        return full
    full = os.path.abspath(os.path.join(cwd or os.curdir, name))  # noqa: PTH100, PTH118
    if os.path.isdir(full):  # noqa: PTH112
        raise RefusedError(f"{full} is a directory, not a program", hint="name the program in it")
    if not os.path.isfile(full):  # noqa: PTH113
        raise MissingInProcess(
            f"no program {full} on this node", hint="install it, or fix the path"
        )
    if not os.access(full, os.X_OK):
        raise RefusedError(f"{full} is not executable", hint=f"chmod +x {full}")
    _check_format(full)
    return full


def _check_format(program: str) -> None:
    """Refuse a text file without a ``#!`` line. Like a shell, the wrapper would run it with ``sh``.

    Raises RefusedError. Files that are executable but not readable aren't checked.
    """
    if not death_signal_prefix():
        return  # the kernel refuses it
    try:
        # If a named pipe has replaced the program meanwhile, it must not block the event loop.
        file = os.open(program, os.O_RDONLY | os.O_NONBLOCK)
        try:
            start = os.read(file, 5)
        finally:
            os.close(file)
    except OSError:
        return
    if not start.startswith((b"#!", b"\x7fELF\x01", b"\x7fELF\x02")):
        raise RefusedError(
            f"{program} can't be started: it is not a program for this system and has no #! line",
            hint="begin it with a line like #!/bin/sh, or name its interpreter first",
        )
