"""Programs and memory: whom the kernel prefers to kill, and a job's own limit."""

import asyncio
import marshal
import shlex
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import psutil
import pytest
from msgspec.structs import replace

from everbell.config.schema import Python, Settings
from everbell.core.attempts.functions import Functions
from everbell.domain.jobs.actions import CommandAction, PythonAction
from everbell.executors.launcher import connection, messages
from everbell.executors.python.executor import PythonExecutor
from support.contracts.executor_contract import ListSink, assignment

MIB = 1 << 20
LIMIT_MIB = 64
OVER_LIMIT = f"used more than {LIMIT_MIB} MiB of memory ("
SEVERAL_CHECKS_S = 0.6


@pytest.fixture(autouse=True)
async def close_launcher(command):
    yield
    await command.close()


def python(code):
    return f"{sys.executable} -I -S -c {shlex.quote(f'import mmap, os, time\n{code}')}"


def holding(mib, forks=0):
    """Return a command whose processes print their ids, and hold memory until they are killed."""
    hold = f"os.write(1, b'%d\\n' % os.getpid()); data = b'x' * ({mib} << 20); time.sleep(900)"
    return python("os.fork(); " * forks + hold)


async def run(command, text, **fields):
    work = assignment(CommandAction(argv=("sh", "-c", text)), timeout_s=30)
    sink = ListSink()
    outcome = await command.run(replace(work, **fields), asyncio.Event(), sink)
    return outcome, sink.text("out")


async def run_limited(command, text, **fields):
    return await run(command, text, max_memory_bytes=LIMIT_MIB * MIB, **fields)


def patch_launchers(monkeypatch, code):
    """Let each new launcher run ``code`` before its own program."""
    monkeypatch.setattr(connection, "PROGRAM", f"{code}\n{connection.PROGRAM}")


# --- the kernel kills jobs first ------------------------------------------------------------------


async def test_a_job_s_descendants_have_a_higher_score_than_its_launcher(command):
    own_score = int(await asyncio.to_thread(Path("/proc/self/oom_score_adj").read_text))

    _, output = await run(command, "echo $PPID; sh -c 'cat /proc/self/oom_score_adj; true'; true")

    launcher_pid, job_score = map(int, output.split())
    launcher_score = await asyncio.to_thread(Path(f"/proc/{launcher_pid}/oom_score_adj").read_text)
    assert job_score == min(own_score + 300, 1000)
    assert int(launcher_score) == own_score


@pytest.fixture
def count_a_kill(tmp_path, monkeypatch):
    """A command that raises the kernel's count of kills, as new launchers see it."""
    counter = tmp_path / "memory.events"
    counter.write_text("oom 7\noom_kill 7\noom_group_kill 0\n")
    patch_launchers(
        monkeypatch,
        "import sys; sys.path += sys.argv[1:]\nfrom everbell.executors.launcher import oom\n"
        f"oom._counter_paths = lambda: [{str(counter)!r}]",
    )
    return f"printf 'oom 8\\noom_kill 8\\n' > {counter}"


@pytest.mark.parametrize(
    ("ending", "error"),
    [
        ("kill -KILL $$", "killed for lack of memory"),
        ("exit 137", "exit code 137: killed for lack of memory"),
        ("exit 1", "exit code 1; the kernel killed a process for lack of memory during this run"),
        ("exit 0", ""),
    ],
)
async def test_a_failure_names_a_kill_by_the_kernel(command, count_a_kill, ending, error):
    outcome, _ = await run(command, f"{count_a_kill}; {ending}")

    assert outcome.error == error


async def test_a_kill_before_a_run_is_not_its_cause(command, count_a_kill):
    await run(command, count_a_kill)

    outcome, _ = await run(command, "kill -KILL $$")

    assert outcome.error == "killed by SIGKILL"


async def test_the_exception_of_a_python_subprocess_does_not_hide_a_kill(count_a_kill):
    executor = PythonExecutor(Settings(python=Python(allow=("subprocess",))), Functions())
    argv = ["sh", "-c", f"{count_a_kill}; exit 1"]
    action = PythonAction(function="subprocess:check_call", args=(argv,), mode="subprocess")

    outcome = await executor.run(assignment(action, timeout_s=60), asyncio.Event(), ListSink())

    await executor.close()
    assert "CalledProcessError" in outcome.error
    assert "lack of memory" in outcome.error


def test_a_node_of_release_2_gets_only_messages_that_it_knows(count_a_kill):
    argv = [b"/bin/sh", b"-c", f"{count_a_kill}; exit 137".encode()]
    order = (argv[0], argv, {}, b"/", None, -1, None, False, 0.1, float("inf"), "wait")
    order += (True, False, b"", True, True, (0,))
    node, launcher = socket.socketpair()
    words = (*connection.PYTHON_OPTIONS, connection.PROGRAM, Path(connection.__file__).parents[3])

    with subprocess.Popen((sys.executable, *words), stdin=launcher), node, launcher:
        node.sendall(messages.encode(messages.START, messages.LAUNCH_IDS[0], order))
        kind, _, report = marshal.loads(node.recv(1000)[4:])

    assert kind == messages.ENDED
    assert report[0] == 137


# --- max_memory -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "leftovers"),
    [
        pytest.param(f"{holding(80)}; echo finished", "wait", id="one large process"),
        pytest.param(holding(9, forks=3), "wait", id="many small ones"),
        pytest.param(f"(setsid {holding(80)} &); sleep 900", "stop_group", id="a detached one"),
    ],
)
async def test_a_limit_kills_all_processes_of_a_run(command, text, leftovers):
    outcome, output = await run_limited(command, text, leftovers=leftovers)

    assert outcome.error.startswith(OVER_LIMIT)
    assert outcome.state == "failed"
    assert outcome.retryable
    assert outcome.memory_bytes > LIMIT_MIB * MIB
    assert not any(psutil.pid_exists(int(pid)) for pid in output.split())


async def test_a_limit_counts_a_process_whose_shares_are_unknown(command, monkeypatch):
    patch_launchers(
        monkeypatch,
        "import sys; sys.path += sys.argv[1:]\nfrom everbell.executors.launcher import memory\n"
        "memory.SHARED_MAX = 40 << 20",
    )

    outcome, _ = await run_limited(command, f"{holding(45)} & {holding(25)} & wait")

    assert outcome.error.startswith(OVER_LIMIT)


async def test_a_limit_spares_the_run_beside_it(command):
    beside = asyncio.ensure_future(run(command, holding(80)))

    outcome, _ = await run_limited(command, f"sleep {SEVERAL_CHECKS_S}")

    assert outcome.state == "succeeded"
    assert not beside.done()
    beside.cancel()
    await asyncio.wait([beside])


FORKS = f"os.fork(); os.fork(); os.fork(); time.sleep({SEVERAL_CHECKS_S})"
STARTS_A_PROGRAM_SLOWLY = f"""
os.mkfifo("gate")
os.system("(sleep {SEVERAL_CHECKS_S}; : > gate) &")
open_gate = (os.POSIX_SPAWN_OPEN, 0, "gate", os.O_RDONLY, 0)
os.posix_spawn("/bin/true", ["true"], {{}}, file_actions=[open_gate])
"""
"""Until its gate opens, the new process has the very same memory as its parent."""


@pytest.mark.parametrize("code", [FORKS, STARTS_A_PROGRAM_SLOWLY], ids=["fork", "vfork"])
async def test_a_limit_counts_shared_memory_once(command, tmp_path, code):
    program = python(f"data = b'x' * (35 << 20)\n{code}")

    outcome, _ = await run_limited(command, f"cd {tmp_path}; {program}")

    assert outcome.state == "succeeded", outcome.error


async def test_a_limit_does_not_count_a_mapped_file(command):
    # /tmp may be in memory, and its files then count.
    with tempfile.NamedTemporaryFile(dir="/var/tmp") as file:
        file.truncate(100 * MIB)
        code = (
            f"file = open({file.name!r})\n"
            "pages = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)\n"
            f"pages[::4096]; time.sleep({SEVERAL_CHECKS_S})"
        )

        outcome, _ = await run_limited(command, python(code))

    assert outcome.state == "succeeded", outcome.error
