"""Ending the processes of a run touches no launcher and no other run, for every kind of action."""

import asyncio
import contextlib
import fcntl
import os
import signal
import subprocess
import sys
import uuid
from pathlib import Path

import msgspec
import psutil
import pytest
from msgspec.structs import replace

import everbell
from everbell.config.schema import Execution, Settings
from everbell.core.attempts.sequence import Worker, perform
from everbell.domain.job import Action, CommandAction, PythonAction, ScriptAction
from everbell.domain.jobs.kinds import KINDS, kind_of
from everbell.executors.launcher import connection
from everbell.executors.process.commands import CommandExecutor
from everbell.executors.registry import build_executors
from everbell.telemetry.clock import SystemClock
from support.contracts.executor_contract import ListSink, assignment, settled
from support.offline.loopback_only import python_path

RUNNING_SHELL_TEXT = {
    "command": lambda text: CommandAction(argv=("sh", "-c", text)),
    "script": lambda text: ScriptAction(text=text, interpreter="sh"),
    "python": lambda text: PythonAction(
        function="subprocess:check_call", args=(["sh", "-c", text],), mode="subprocess"
    ),
}
# The processes in a container belong to its engine; tests/e2e/actions/test_containers.py ends them.
LAUNCHED = [kind for kind in KINDS if kind.needs_worker and kind.name != "container"]
STEPS = [(kind.name, "action") for kind in LAUNCHED]
STEPS += [(kind.name, "check") for kind in LAUNCHED if kind.can_check]
RLIMIT_LOCKS = 10

KEEPS_ITS_MARK = """
import resource
def setrlimit(kind, limits, real=resource.setrlimit):
    if limits[0] != resource.RLIM_INFINITY:
        real(kind, limits)
resource.setrlimit = setrlimit
"""
"""Makes a launcher behave like one of release 1.4."""
WAITS_FOR_EVENTS = """
import sys
sys.path += sys.argv[1:]
from everbell.executors.launcher import main as loop
loop.POLL_S = 30
loop.Meter.step = lambda _: 30
"""
"""Keeps a launcher in one poll while it is suspended: a poll that times out returns no events."""
DOOMED_NODE = """
import asyncio, runpy, sys
asyncio.run(runpy.run_path(sys.argv[1])["attempt_once"](*sys.argv[2:]))
"""


class Node:
    """The executors of a node, and so its launchers."""

    def __init__(self):
        settings = Settings(execution=Execution(kill_grace=0.1))
        settings = replace(settings, python=replace(settings.python, allow=("subprocess",)))
        self._executors = build_executors(settings, SystemClock(), "test")

    def start(self, job_uuid, action, *, step="action", cancel=None, **run):
        """Start an attempt in which ``action`` is the job's action or its check."""
        cancel = cancel or asyncio.Event()

        async def call(work, sink):
            return await self._executors[kind_of(work.action).name].run(work, cancel, sink)

        check = None
        if step == "check":
            check = action
            action = CommandAction(argv=("false",))
        work = replace(assignment(action, timeout_s=900, **run), job_uuid=job_uuid)
        worker = Worker(call, ListSink(), None, SystemClock(), cancel)
        return asyncio.ensure_future(perform(worker, work, check, None))

    async def close(self):
        for executor in self._executors.values():
            await executor.close()


async def attempt_once(job_uuid, action_json, step):
    await Node().start(job_uuid, msgspec.json.decode(action_json, type=Action), step=step)


class Program:
    """Shell text that notes each of its starts, and waits until the test opens its gate."""

    def __init__(self, directory):
        self.job_uuid = str(uuid.uuid4())
        self._starts = directory / f"{self.job_uuid}.starts"
        self._starts.touch()
        gate_path = directory / f"{self.job_uuid}.gate"
        self._gate = gate_path.open("w")
        fcntl.flock(self._gate, fcntl.LOCK_EX)
        self.text = f"echo $$ >> {self._starts}; flock {gate_path} true"

    def pids(self):
        return [int(line) for line in self._starts.read_text().split()]

    async def started(self, count=1):
        await settled(lambda: len(self.pids()) == count, 300)  # Python may have to start first
        return self.pids()[-1]

    def open_gate(self):
        self._gate.close()


@pytest.fixture
def new_program(tmp_path):
    with contextlib.ExitStack() as stack:

        def create():
            program = Program(tmp_path)
            stack.callback(program.open_gate)
            return program

        yield create


@pytest.fixture
async def node():
    started = Node()
    yield started
    await started.close()


def is_alive(pid):
    with contextlib.suppress(psutil.NoSuchProcess):
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    return False


def launcher_of(pid):
    return next(parent for parent in psutil.Process(pid).parents() if "-S" in parent.cmdline())


async def crash_during(program, action, step, directory):
    """Start an attempt on another node, and kill that node and its launcher at the same time."""
    path = python_path(Path(everbell.__file__).parents[1], Path(__file__).parents[2])
    env = os.environ | {"PYTHONPATH": path, "TMPDIR": str(directory)}
    arguments = [__file__, program.job_uuid, msgspec.json.encode(action), step]
    with subprocess.Popen([sys.executable, "-c", DOOMED_NODE, *arguments], env=env) as doomed:
        try:
            launcher = launcher_of(await program.started())
            doomed.send_signal(signal.SIGSTOP)  # or it would clean up after its launcher
            os.waitpid(doomed.pid, os.WUNTRACED)
            launcher.kill()
            await settled(lambda: not is_alive(launcher.pid))
        finally:
            doomed.kill()


@pytest.mark.parametrize(("kind", "step"), STEPS)
@pytest.mark.system
async def test_a_crash_a_retry_and_a_cancel_end_only_the_processes_of_their_run(
    node, new_program, tmp_path, kind, step
):
    as_action = RUNNING_SHELL_TEXT[kind]
    program = new_program()
    action = as_action(program.text)
    await crash_during(program, action, step, tmp_path)
    [leftover] = program.pids()
    assert is_alive(leftover)
    bystander = new_program()
    unrelated = node.start(bystander.job_uuid, as_action(bystander.text))
    await bystander.started()

    repeat = node.start(program.job_uuid, action, step=step, attempt=2, crashes=1)
    second = await program.started(2)
    assert not is_alive(leftover)
    psutil.Process(second).kill()
    assert (await repeat).state in {"failed", "skipped"}  # a check that exits with 1 skips

    cancel = asyncio.Event()
    retry = node.start(program.job_uuid, action, step=step, cancel=cancel, attempt=3, crashes=1)
    third = await program.started(3)
    cancel.set()
    assert (await retry).state == "cancelled"
    assert not is_alive(third)

    bystander.open_gate()
    assert (await unrelated).state == "succeeded"
    assert len(bystander.pids()) == 1


@pytest.mark.parametrize("prefix", ["", KEEPS_ITS_MARK], ids=["current", "1.4"])
async def test_what_a_living_launcher_has_is_no_leftover(node, new_program, monkeypatch, prefix):
    """As on a node that is paused, or on the original of a restored copy."""
    monkeypatch.setattr(connection, "PROGRAM", prefix + connection.PROGRAM)
    program = new_program()
    original = node.start(program.job_uuid, CommandAction(argv=("sh", "-c", program.text)))
    pid = await program.started()
    mark, _ = psutil.Process(pid).rlimit(RLIMIT_LOCKS)
    launcher = launcher_of(pid)
    if not prefix:
        await settled(lambda: launcher.rlimit(RLIMIT_LOCKS)[0] != mark)

    other_node = Node()
    repeat = await other_node.start(program.job_uuid, CommandAction(argv=("true",)), crashes=1)
    await other_node.close()
    program.open_gate()
    assert repeat.state == "succeeded"
    assert (await original).state == "succeeded"


async def test_a_kept_program_outlives_the_retries_of_its_run(node, new_program):
    program = new_program()
    text = f"sh -c '{program.text}' >/dev/null 2>&1 & exit 1"
    keeps = CommandAction(argv=("sh", "-c", text), keep_background=True)
    assert (await node.start(program.job_uuid, keeps, crashes=1)).code == 1
    kept_pid = await program.started()
    retry = node.start(program.job_uuid, CommandAction(argv=("true",)), crashes=1)
    assert (await retry).state == "succeeded"
    assert is_alive(kept_pid)


async def test_a_cancel_and_the_end_of_output_can_arrive_in_one_poll(new_program, monkeypatch):
    def start(text, cancel, **fields):
        work = assignment(CommandAction(argv=("sh", "-c", text), **fields))
        return asyncio.ensure_future(executor.run(work, cancel, ListSink()))

    monkeypatch.setattr(connection, "PROGRAM", WAITS_FOR_EVENTS + connection.PROGRAM)
    executor = CommandExecutor(Execution(kill_grace=900))
    bystander = new_program()
    unrelated = start(bystander.text, asyncio.Event())
    launcher = launcher_of(await bystander.started())
    background = new_program()
    cancel = asyncio.Event()
    cancelled = start(f"sh -c '{background.text}' &", cancel, keep_background=True)
    background_pid = await background.started()
    # The launcher has adopted the background program, and has reaped the program that started it.
    expected_children = {*bystander.pids(), background_pid}
    await settled(lambda: {child.pid for child in launcher.children()} == expected_children)

    sent = []
    send = connection._Connection.send
    monkeypatch.setattr(connection._Connection, "send", lambda *both: sent.append(send(*both)))
    launcher.suspend()
    try:
        await settled(lambda: launcher.status() == psutil.STATUS_STOPPED)
        cancel.set()
        await settled(lambda: sent)
        background.open_gate()
        await settled(lambda: not is_alive(background_pid))
    finally:
        launcher.resume()
    await cancelled
    bystander.open_gate()
    assert (await unrelated).state == "succeeded"
    await executor.close()


def test_a_run_has_the_marks_that_earlier_releases_gave_it():
    work = assignment(CommandAction(argv=("true",)))
    assert connection.launch_ids_of(work) == range(4340472300964806656, 4340472300964872192)


def test_there_may_be_more_launch_ids_than_len_can_count_as_on_32_bit_python(monkeypatch):
    all_ids = range(4 * sys.maxsize, 8 * sys.maxsize)
    monkeypatch.setattr(connection.messages, "LAUNCH_IDS", all_ids)

    launch_ids = connection.launch_ids_of(assignment(CommandAction(argv=("true",))))

    assert connection.Launch(ListSink(), launch_ids, None).launch_id in all_ids
