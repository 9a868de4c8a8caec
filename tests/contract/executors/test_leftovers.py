"""Ending the processes of a run touches no launcher and no other run, for every kind of action.

The *launcher* is the process that starts a node's programs. It marks each program with a *launch
id*, a number from a range that belongs to the run. A *leftover* is a marked process whose launcher
has died. An attempt with `crashes=1` follows a crash, so it first kills the leftovers of its run.

Here, attempts with the same `job_uuid` belong to the same run. A *bystander* is another job's run.
"""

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
from everbell.domain.jobs.actions import Action, CommandAction, PythonAction, ScriptAction
from everbell.domain.jobs.kinds import KINDS, kind_of
from everbell.executors.launcher import connection
from everbell.executors.process.commands import CommandExecutor
from everbell.executors.registry import build_executors
from everbell.system import SystemClock
from support.contracts.executor_contract import ListSink, assignment, settled
from support.offline.loopback_only import python_path

ACTION_FOR_SHELL_TEXT = {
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
DO_NOTHING = CommandAction(argv=("true",))
RLIMIT_LOCKS = 10
"""The unused resource limit in which a process carries its launch id."""

KEEP_THE_LAUNCH_ID = """
import resource
def setrlimit(kind, limits, real=resource.setrlimit):
    if limits[0] != resource.RLIM_INFINITY:
        real(kind, limits)
resource.setrlimit = setrlimit
"""
"""A launcher has a program's launch id while it starts that program. With this patch, it never
resets the limit afterwards, like a launcher of release 1.4."""
POLL_FOR_30_SECONDS = """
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
"""The program of a node in another process. It calls `attempt_once` of this file."""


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
    """Shell text that notes each of its starts, and runs until the test calls ``let_exit``."""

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
        """Wait until the program has started that often, and return its latest pid."""
        await settled(lambda: len(self.pids()) == count, 300)  # Python may have to start first
        return self.pids()[-1]

    def let_exit(self):
        self._gate.close()


@pytest.fixture
def new_program(tmp_path):
    with contextlib.ExitStack() as stack:

        def create():
            program = Program(tmp_path)
            stack.callback(program.let_exit)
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
    """Return the ancestor that is a launcher, which runs as `python -I -S -c`."""
    return next(parent for parent in psutil.Process(pid).parents() if "-S" in parent.cmdline())


def launch_id_of(pid):
    soft_limit, _ = psutil.Process(pid).rlimit(RLIMIT_LOCKS)
    return soft_limit


def patch_launchers(monkeypatch, code):
    """Let each new launcher run ``code`` before its own program."""
    monkeypatch.setattr(connection, "PROGRAM", code + connection.PROGRAM)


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
    as_action = ACTION_FOR_SHELL_TEXT[kind]
    program = new_program()
    action = as_action(program.text)

    # The first attempt's node crashes, and its program stays. Then a bystander starts.
    await crash_during(program, action, step, tmp_path)
    [leftover_pid] = program.pids()
    assert is_alive(leftover_pid)
    bystander = new_program()
    bystander_run = node.start(bystander.job_uuid, as_action(bystander.text))
    await bystander.started()

    # The second attempt kills the leftover. It ends when the test kills its program.
    second = node.start(program.job_uuid, action, step=step, attempt=2, crashes=1)
    second_pid = await program.started(count=2)
    assert not is_alive(leftover_pid)
    psutil.Process(second_pid).kill()
    assert (await second).state in {"failed", "skipped"}  # a check that exits with 1 skips

    # The third attempt is cancelled, which ends its program.
    cancel = asyncio.Event()
    third = node.start(program.job_uuid, action, step=step, cancel=cancel, attempt=3, crashes=1)
    third_pid = await program.started(count=3)
    cancel.set()
    assert (await third).state == "cancelled"
    assert not is_alive(third_pid)

    # The bystander was neither killed nor started again.
    bystander.let_exit()
    assert (await bystander_run).state == "succeeded"
    assert len(bystander.pids()) == 1


async def take_over_on_another_node(program):
    """Run the next attempt as if the first node had crashed, and return its outcome."""
    other_node = Node()
    outcome = await other_node.start(program.job_uuid, DO_NOTHING, crashes=1)
    await other_node.close()
    return outcome


async def test_a_takeover_spares_a_program_whose_launcher_is_alive(node, new_program):
    """As on a node that is paused, or on the original of a restored copy."""
    program = new_program()
    original = node.start(program.job_uuid, CommandAction(argv=("sh", "-c", program.text)))
    pid = await program.started()
    launch_id, launcher = launch_id_of(pid), launcher_of(pid)
    await settled(lambda: launch_id_of(launcher.pid) != launch_id)  # only the program keeps the id

    takeover = await take_over_on_another_node(program)
    program.let_exit()

    assert takeover.state == "succeeded"
    assert (await original).state == "succeeded"


async def test_a_takeover_spares_a_launcher_that_has_the_launch_id_itself(
    node, new_program, monkeypatch
):
    # A launcher has the id only while it starts a program, so we make that moment last.
    patch_launchers(monkeypatch, KEEP_THE_LAUNCH_ID)
    program = new_program()
    original = node.start(program.job_uuid, CommandAction(argv=("sh", "-c", program.text)))
    await program.started()

    takeover = await take_over_on_another_node(program)
    program.let_exit()

    assert takeover.state == "succeeded"
    assert (await original).state == "succeeded"


async def test_a_program_that_is_kept_in_the_background_outlives_a_retry(node, new_program):
    program = new_program()
    start_it_and_fail = f"sh -c '{program.text}' >/dev/null 2>&1 & exit 1"
    action = CommandAction(argv=("sh", "-c", start_it_and_fail), keep_background=True)
    first = await node.start(program.job_uuid, action, crashes=1)
    assert first.code == 1
    kept_pid = await program.started()

    retry = await node.start(program.job_uuid, DO_NOTHING, crashes=1)

    assert retry.state == "succeeded"
    assert is_alive(kept_pid)


def record_messages_to_launchers(monkeypatch):
    """Return a list that gets each message once it is sent."""
    messages = []
    send = connection._Connection.send

    def send_and_record(self, message):
        send(self, message)
        messages.append(message)

    monkeypatch.setattr(connection._Connection, "send", send_and_record)
    return messages


async def test_a_launcher_survives_a_cancel_and_the_end_of_output_in_one_poll(
    new_program, monkeypatch
):
    patch_launchers(monkeypatch, POLL_FOR_30_SECONDS)
    executor = CommandExecutor(Execution(kill_grace=900))

    def start(text, cancel, **fields):
        work = assignment(CommandAction(argv=("sh", "-c", text), **fields))
        return asyncio.ensure_future(executor.run(work, cancel, ListSink()))

    # The bystander would fail if the launcher crashed.
    bystander = new_program()
    bystander_run = start(bystander.text, asyncio.Event())
    launcher = launcher_of(await bystander.started())

    # Another run's program exits, but leaves a background program that keeps its output open.
    background, cancel = new_program(), asyncio.Event()
    cancelled_run = start(f"sh -c '{background.text}' &", cancel, keep_background=True)
    background_pid = await background.started()
    # The launcher has adopted the background program, and has reaped the program that started it.
    expected_children = {*bystander.pids(), background_pid}
    await settled(lambda: {child.pid for child in launcher.children()} == expected_children)

    # While the launcher is suspended, that run is cancelled and its output ends.
    sent_messages = record_messages_to_launchers(monkeypatch)
    launcher.suspend()
    try:
        await settled(lambda: launcher.status() == psutil.STATUS_STOPPED)
        cancel.set()
        await settled(lambda: sent_messages)
        background.let_exit()
        await settled(lambda: not is_alive(background_pid))
    finally:
        launcher.resume()

    # The launcher gets both events at once. It ends that run, and still serves the bystander.
    await cancelled_run
    bystander.let_exit()
    assert (await bystander_run).state == "succeeded"
    await executor.close()


def test_a_run_has_the_launch_ids_that_earlier_releases_gave_it():
    """Otherwise, a node wouldn't find the leftovers of a node with another release."""
    work = assignment(DO_NOTHING)  # always the same job and run, whose hash selects the range

    launch_ids = connection.launch_ids_of(work)

    assert launch_ids == range(4340472300964806656, 4340472300964872192)


def test_there_may_be_more_launch_ids_than_len_can_count_as_on_32_bit_python(monkeypatch):
    all_ids = range(4 * sys.maxsize, 8 * sys.maxsize)
    monkeypatch.setattr(connection.messages, "LAUNCH_IDS", all_ids)

    launch_ids = connection.launch_ids_of(assignment(DO_NOTHING))

    assert connection.Launch(ListSink(), launch_ids, None).launch_id in all_ids
