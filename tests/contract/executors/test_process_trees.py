"""What happens to the other processes of a run: on Linux, and without its calls, as on macOS."""

import asyncio
import contextlib
import gzip
import os
import signal
import subprocess
import sys
import uuid
from pathlib import Path

import psutil
import pytest
from msgspec.structs import replace

import everbell
from everbell.config.schema import Execution
from everbell.domain.job import CommandAction, ScriptAction
from everbell.executors.launcher import connection
from everbell.executors.process import running as process
from everbell.executors.process.commands import CommandExecutor
from support.contracts.executor_contract import ListSink, assignment, leased, settled
from support.offline.loopback_only import python_path

AS_ON_MACOS = """
import os, resource, signal, sys
sys.path += sys.argv[1:]
import psutil, selectors
from everbell.executors.launcher import linux
sys.platform, linux._LIBC = "darwin", None
del os.waitid, os.pipe2, resource.prlimit
vars(os).pop("pidfd_open", None)
vars(os).pop("memfd_create", None)
vars(signal).pop("pidfd_send_signal", None)
"""
PORTABLE = """
import os, signal
def posix_spawn(*words, setsid=False, real=os.posix_spawn, **options):
    if setsid:
        raise NotImplementedError("posix_spawn: setsid unavailable on this platform")
    return real(*words, **options)
os.posix_spawn = posix_spawn
vars(os).pop("memfd_create", None)
vars(os).pop("copy_file_range", None)
vars(signal).pop("pidfd_send_signal", None)
"""
"""A Python for Linux that was built for an old C library, as those of conda-forge are."""


@pytest.fixture(params=["linux", "portable", "macos"])
def system(request, monkeypatch):
    prefix = {"linux": "", "portable": PORTABLE, "macos": AS_ON_MACOS}[request.param]
    monkeypatch.setattr(connection, "PROGRAM", prefix + connection.PROGRAM)
    return request.param


@pytest.fixture
def name():
    """A first argument that only the processes of this test have."""
    name = f"sleeper-{uuid.uuid4().hex}"
    yield name
    for one in living(name):
        one.kill()


def living(name):
    found = []
    for one in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            if one.cmdline()[:1] == [name]:
                found.append(one)
    return found


def sleeper(name):
    return f"bash -c 'exec -a {name} sleep 900'"


def escapes(name, system="linux"):
    """Return a script whose processes leave its group, session, parent and environment."""
    lines = [f"timeout 900 {sleeper(name)} &", f"setsid {sleeper(name)} &"]
    if system != "macos":
        lines.append(f"(trap '' TERM; env -i setsid {sleeper(name)} &)")
        lines.append(f"(ulimit -Sx unlimited; {sleeper(name)} &)")
    return "\n".join([*lines, "wait"]), len(lines)


def start(executor, text, *, timeout_s=60.0, **fields):
    cancel, sink = asyncio.Event(), ListSink()
    work = assignment(ScriptAction(text=text, interpreter="bash", **fields), timeout_s=timeout_s)
    return asyncio.ensure_future(executor.run(work, cancel, sink)), cancel, sink


@pytest.mark.usefixtures("system")
async def test_output_filters_finish(tmp_path):
    command = CommandExecutor(Execution(kill_grace=60))
    text = "exec 2> >(sleep 0.1; cat); seq 100000 > >(sleep 0.1; gzip > rows.gz); echo last >&2"
    running, _, sink = start(command, text, cwd=str(tmp_path))
    assert (await running).state == "succeeded"
    assert sink.text() == "last\n"
    assert gzip.decompress((tmp_path / "rows.gz").read_bytes()).endswith(b"\n100000\n")


@pytest.mark.usefixtures("system")
async def test_idle_leftovers_are_stopped_and_named(command, name):
    running, _, sink = start(command, f"(trap '' TERM; exec {sleeper(name)}) &")
    assert (await running).state == "succeeded"
    assert "stopped what the program left running: sleep." in sink.text("err")
    assert not living(name)


async def test_leftovers_that_still_work_at_the_timeout_fail_the_run(command):
    running, _, _ = start(command, "(while :; do :; done) &", timeout_s=0.7)
    assert (await running).state == "timed_out"


async def test_leftovers_cannot_work_forever(command, monkeypatch):
    patched = connection.PROGRAM.replace("main()", "main.__globals__['WORKING_MAX_S'] = 0; main()")
    monkeypatch.setattr(connection, "PROGRAM", patched)
    outcome = await start(command, "(while :; do :; done) &")[0]
    assert outcome.state == "failed"
    assert outcome.retryable is False
    assert "stopped bash, still working" in outcome.error


@pytest.mark.usefixtures("system")
async def test_a_kept_program_can_write_after_the_run_and_after_the_node(command, tmp_path):
    os.mkfifo(tmp_path / "gate")
    text = "(read < gate; seq 100000 && touch done) &"
    running, _, sink = start(command, text, cwd=str(tmp_path), keep_background=True)
    assert (await running).state == "succeeded"
    await command.close()
    await settled(lambda: _open_gate(tmp_path / "gate"))
    await settled((tmp_path / "done").exists)
    assert sink.chunks == []


def _open_gate(path):
    with contextlib.suppress(OSError):
        os.close(os.open(path, os.O_WRONLY | os.O_NONBLOCK))
        return True
    return False


async def test_a_cancel_ends_all_processes_of_its_run_and_no_others(command, name, system):
    text, count = escapes(name, system)
    other_text, _ = escapes(f"{name}-other", system)
    running, cancel, _ = start(command, text, keep_background=True)
    other, cancel_other, _ = start(command, other_text)
    await settled(lambda: len(living(name)) == len(living(f"{name}-other")) == count)
    cancel.set()
    assert (await running).state == "cancelled"
    assert len(living(name)) == 0
    assert len(living(f"{name}-other")) == count
    cancel_other.set()
    await other
    assert not living(f"{name}-other")


NODE = """
import asyncio, sys
from everbell.config.schema import Execution
from everbell.domain.job import ScriptAction
from everbell.executors.process.commands import CommandExecutor
from everbell.executors.launcher import connection
from support.contracts.executor_contract import ListSink, assignment
connection.PROGRAM = sys.argv[2]
work = assignment(ScriptAction(text=sys.argv[1], interpreter="bash"), timeout_s=900)
asyncio.run(CommandExecutor(Execution()).run(work, asyncio.Event(), ListSink()))
"""


@pytest.mark.system
async def test_all_processes_die_with_a_killed_node(name, system, tmp_path):
    text, count = escapes(name, system)
    path = python_path(Path(everbell.__file__).parents[1], Path(__file__).parents[2])
    env = os.environ | {"PYTHONPATH": path, "TMPDIR": str(tmp_path)}
    with subprocess.Popen([sys.executable, "-c", NODE, text, connection.PROGRAM], env=env) as node:
        try:
            await settled(lambda: len(living(name)) == count, 300)  # Python has to start first
        finally:
            node.kill()
    await settled(lambda: not living(name))


async def test_a_killed_launcher_ends_its_runs_and_is_replaced(command, name):
    running, _, sink = start(command, f"echo $PPID; setsid {sleeper(name)} & wait")
    await settled(lambda: living(name) and sink.text())
    os.kill(int(sink.text()), signal.SIGKILL)
    assert "launcher" in (await running).error
    await settled(lambda: not living(name))
    assert (await start(command, "true")[0]).state == "succeeded"


async def test_an_order_that_waited_too_long_needs_the_lease_again(command, monkeypatch):
    monkeypatch.setattr(process, "ORDER_VALID_S", -1)
    cancel, sink, answers = asyncio.Event(), ListSink(), [True, True]

    def holds():
        return answers.pop() if answers else cancel.set()

    work = assignment(CommandAction(argv=("echo", "started")))
    outcome = await leased(command, replace(work, holds=holds), cancel, sink)
    assert outcome.state == "cancelled"
    assert sink.chunks == []
    assert answers == []


@pytest.mark.usefixtures("system")
async def test_a_program_gets_ordinary_signals_and_only_its_three_files(command):
    text = "trap; yes | head -1; cd /proc/$$/fd; echo [0-9] [1-9][0-9]"
    sink = ListSink()
    work = assignment(CommandAction(argv=("bash", "-c", text)))
    await command.run(work, asyncio.Event(), sink)
    assert sink.text() == "y\n0 1 2 3 [1-9][0-9]\n"  # 3 is the directory that bash lists


BROKEN = """
import os
def chdir(path, real=os.chdir):
    return real(path) if b"broken" not in os.fsencode(path) else 1 / 0
os.chdir = chdir
"""


@pytest.mark.usefixtures("system")
async def test_an_unexpected_error_fails_only_the_run_that_it_concerns(
    command, monkeypatch, tmp_path
):
    monkeypatch.setattr(connection, "PROGRAM", BROKEN + connection.PROGRAM)
    (tmp_path / "broken").mkdir()
    other, cancel, sink = start(command, "echo up; sleep 60")
    await settled(sink.text)
    outcome = await start(command, "true", cwd=str(tmp_path / "broken"))[0]
    assert outcome.error == "bash can't be started: ZeroDivisionError: division by zero"
    cancel.set()
    assert (await other).state == "cancelled"


@pytest.mark.parametrize(("leftovers", "daemons"), [("stop", 0), ("stop_group", 1)])
async def test_a_job_can_stop_what_is_left_when_its_program_exits(name, leftovers, daemons):
    command, sink = CommandExecutor(Execution(kill_grace=60)), ListSink()
    text = f"(exec -a {name}-loop bash -c 'while :; do :; done') & setsid {sleeper(name)} &"
    text += "\nuntil grep -q sleep /proc/$!/comm; do :; done"
    work = assignment(ScriptAction(text=text, interpreter="bash"), timeout_s=60)
    outcome = await command.run(replace(work, leftovers=leftovers), asyncio.Event(), sink)
    await command.close()
    assert outcome.state == "succeeded"
    assert sink.chunks == []
    assert len(living(f"{name}-loop")) == 0
    assert len(living(name)) == daemons
