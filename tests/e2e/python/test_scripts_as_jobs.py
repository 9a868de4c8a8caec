"""A script's function behaves as a job like the script, or gets advice and then does.

Each test puts its own jobs between HEAD and TAIL, which gives the program `shop.py`. Once the node
is up, a thread in that program calls the test's `drive()`, and writes the result to the file
`driven`. The node is started by `everbell start --app`, or by the program's own `app.run()`.
The advice is to give the job `mode="subprocess"`.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from support.applications import long_work, script_bodies
from support.processes.free_ports import free_port
from support.processes.nodes import until

pytestmark = pytest.mark.slow
ADVICE = 'mode="subprocess"'
EVERBELL_START = ("-m", "everbell", "start", "--init", "--app", "shop:app")
APP_RUN = ("shop.py", "--verbose")
SETTINGS = {"EVERBELL_EXECUTION_SHUTDOWN_GRACE": "0.2", "EVERBELL_EXECUTION_KILL_GRACE": "0.2"}
UMASK = 0o022

HEAD = """
import atexit, json, logging, multiprocessing, os, subprocess, sys, threading, time
from pathlib import Path
from everbell import Everbell
from everbell.core.attempts.functions import is_child_of_run

app = Everbell("shop")
HOME = Path.cwd()
FORK = multiprocessing.get_context("fork")

def outcome(job):
    handle = job.run_now_sync()
    run = handle.wait_sync()
    result = handle.result_sync() if run.state == "succeeded" else None
    return {"error": run.error, "result": result, "output": app.call(handle.output())}
"""
TAIL = """
def when_started():
    while app.link.node is None:
        time.sleep(0.02)
    (HOME / "draft").write_text(json.dumps(drive()))
    (HOME / "draft").rename(HOME / "driven")

if not is_child_of_run():
    threading.Thread(target=when_started, daemon=True).start()
if __name__ == "__main__":
    atexit.register(Path("atexit").touch)
    code = app.run()
    Path("after").touch()
    sys.exit(code + 7)
"""
OWN_EXIT_CODE = 7
OWN_EXIT_FILES = ["after", "atexit"]
"""With APP_RUN, this code and these files show that the end of TAIL and its exit handler ran."""


@pytest.fixture
def start(tmp_path):
    """A function that writes `shop.py` around some code, and starts Python with some arguments."""
    started = []

    def start_program(code, words, **settings):
        (tmp_path / "shop.py").write_text(HEAD + code + TAIL)
        env = {**os.environ, **SETTINGS, **settings, "EVERBELL_SERVER_PORT": str(free_port())}
        with (tmp_path / "log").open("w") as log:
            options = {"cwd": tmp_path, "env": env, "stdout": log, "stderr": log, "umask": UMASK}
            started.append(
                subprocess.Popen([sys.executable, *words], start_new_session=True, **options)
            )
        return started[-1]

    yield start_program
    for process in started:
        subprocess.run(["kill", "-9", "--", f"-{process.pid}"], capture_output=True, check=False)
        process.wait()


def result_of_drive(process, directory):
    """Wait for the result of the program's `drive()`. Fail if the program ends."""
    until(lambda: process.poll() is not None or (directory / "driven").exists(), 60, "its runs")
    assert process.poll() is None, (directory / "log").read_text()
    return json.loads((directory / "driven").read_text())


def run_to_its_end(code, directory):
    """Run a program that consists of HEAD and this code, without TAIL."""
    words = [sys.executable, "-c", HEAD + code]
    return subprocess.run(words, cwd=directory, capture_output=True, text=True, check=True)


# `bodies` is support/applications/script_bodies.py: functions that do what scripts usually do.
RUNS_EACH_FUNCTION = """
import bodies

neighbour = app.add(bodies.neighbour)  # it prints, and returns its directory and umask
for name, function in bodies.BODIES.items():
    app.add(function, name=name)
    app.add(function, name=f"{name}-advised", mode="subprocess")

def drive():
    outcomes = {}
    for name in bodies.BODIES:
        outcomes[name] = {
            "first": outcome(app.jobs[name]),
            "second": outcome(app.jobs[name]),
            "neighbour": outcome(neighbour),
            "advised": outcome(app.jobs[f"{name}-advised"]),
        }
    return outcomes
"""


def result_as_script(directory, name):
    code = f"import bodies, json; file = open('{name}', 'w'); json.dump(bodies.{name}(), file)"
    code += "; file.close()"
    subprocess.run([sys.executable, "-c", code], cwd=directory, umask=UMASK, check=True)
    return json.loads((directory / name).read_text())


def jobs_blamed_for_changing_the_process(log):
    """Return NAME of each warning "job NAME has changed the ..."."""
    warnings = [line for line in log.splitlines() if "changed the" in line]
    return [line.partition("job ")[2].split()[0] for line in warnings]


@pytest.mark.deep_after_first_case
@pytest.mark.system
@pytest.mark.parametrize("words", [EVERBELL_START, APP_RUN], ids=["start", "run"])
def test_each_function_behaves_like_its_script_or_gets_advice(start, tmp_path, words):
    shutil.copy(script_bodies.__file__, tmp_path / "bodies.py")

    outcomes = result_of_drive(start(RUNS_EACH_FUNCTION, words), tmp_path)

    assert outcomes.keys() == script_bodies.BODIES.keys()
    for name, runs in outcomes.items():
        expected = result_as_script(tmp_path, name)

        # In the node's process, the function has the script's result, or fails with the advice.
        for run in (runs["first"], runs["second"]):
            assert run["result"] == expected or ADVICE in run["error"], (name, run)

        # If the advice is followed, the function always has the script's result.
        assert runs["advised"]["result"] == expected, (name, runs["advised"])

        # The next job still has the original directory and umask, and can print.
        assert runs["neighbour"]["result"] == [str(tmp_path), UMASK], (name, runs["neighbour"])
        assert runs["neighbour"]["output"] == "still here", name

    blamed = jobs_blamed_for_changing_the_process((tmp_path / "log").read_text())
    assert blamed == ["changed_directory", "changed_umask", "wrapped_output", "reopened_output"]


# support/applications/long_work.py has functions that outlast a shutdown.
STARTS_LONG_WORK = """
import long_work

work = app.add(long_work.{function})

# Two services must survive the shutdown: one that a finished job has started, and the program's.
@app.job
def start_service():
    return subprocess.Popen(["sleep", "600"]).pid

if __name__ != "__mp_main__":
    OWN_SERVICE = subprocess.Popen(["sleep", "600"])

def drive():
    work.run_now_sync()
    while not Path("pids").exists() or not Path("pids").read_text():
        time.sleep(0.02)
    return [OWN_SERVICE.pid, outcome(start_service)["result"]]
"""
LONG_FUNCTIONS = (
    "program",  # waits for a shell command
    "stubborn_program",  # the command ignores SIGTERM
    "thread_pool",  # two more commands wait in the pool's queue
    "busy_thread_pool",  # another thread of the pool sleeps
    "plain_pool",  # the command runs in a `multiprocessing.Pool`
    "process_pool",  # the pool's pipe is full of later tasks
    "spawned_pool",  # the worker keeps the pipe of the resource tracker open
    "pool_in_system_call",  # the command inherits that pipe
    "beside_idle_pool",  # another thread has started a pool, which is idle
    "in_shared_pool",  # the command runs in that pool
    "logging_loop",  # logs without end
    "full_queue",  # waits for a multiprocessing queue that no process reads
    "feeds_program",  # the command waits for the end of its input
    "feeds_program_during_slow_exit",  # the same, while an exit handler takes 6 s
    "reads_program",  # the command writes to a pipe that isn't read
    "closes_input_at_exit",  # an exit handler waits for a second command
    "shared_memory",  # has created shared memory
    "without_private_name",  # Python lacks `threading._register_atexit`
)
"""Each function starts a command, which adds a line to the file `pids`, and then blocks. If the
function or its command ever continues, even in a `finally`, it creates the file `noticed`."""


def living_pids(processes):
    def is_alive(process):
        try:
            return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return False

    return {process.pid for process in processes if is_alive(process)}


def leaked_shared_memory(directory):
    """A function that creates shared memory writes its name to the file `memory`."""
    names = [file.read_text() for file in directory.glob("memory")]
    return [name for name in names if Path("/dev/shm", name).exists()]


@pytest.mark.deep_after_first_case
@pytest.mark.system
@pytest.mark.parametrize(
    ("words", "function", "wanted_code", "wanted_files"),
    [
        pytest.param(EVERBELL_START, "plain_pool", 0, [], id="start-plain_pool"),
        *(
            pytest.param(APP_RUN, name, OWN_EXIT_CODE, OWN_EXIT_FILES, id=f"run-{name}")
            for name in LONG_FUNCTIONS
        ),
    ],
)
def test_work_that_a_shutdown_gives_up_ends_unnoticed(
    start, tmp_path, words, function, wanted_code, wanted_files
):
    shutil.copy(long_work.__file__, tmp_path)
    process = start(STARTS_LONG_WORK.format(function=function), words)
    service_pids = set(result_of_drive(process, tmp_path))
    descendants = psutil.Process(process.pid).children(recursive=True)

    # The node gives the run up after a grace of 0.2 s.
    process.terminate()
    exit_code = process.wait(60)

    # The processes of the run end, and the function neither continues nor starts another command.
    until(lambda: living_pids(descendants) == service_pids, 20, "only the services are left")
    started_commands = (tmp_path / "pids").read_text().split()
    assert not (tmp_path / "noticed").exists()
    assert len(started_commands) == 1
    assert (tmp_path / "memory").exists() == (function == "shared_memory")
    assert leaked_shared_memory(tmp_path) == []

    # The log has the advice, and no error.
    log = (tmp_path / "log").read_text()
    assert "Traceback" not in log
    assert "while its run is repeated; give the job mode=" in log

    # The program has exited in its usual way.
    exit_files = [name for name in OWN_EXIT_FILES if (tmp_path / name).exists()]
    assert exit_code == wanted_code
    assert exit_files == wanted_files


REPORTS_ENDED_RUNS = """
import long_work

work = app.add(long_work.broken_pool)

def drive():
    while not (runs := [run for run in app.call(work.runs()) if run.finished_us]):
        time.sleep(0.05)
    return [run.state for run in runs]
"""


@pytest.mark.system
def test_a_run_whose_pool_a_stop_signal_breaks_is_repeated(start, tmp_path):
    # The first call of `broken_pool` waits for a process pool; a second call returns at once.
    shutil.copy(long_work.__file__, tmp_path)
    code = STARTS_LONG_WORK.format(function="broken_pool")
    process = start(code, EVERBELL_START, EVERBELL_EXECUTION_SHUTDOWN_GRACE="30")
    result_of_drive(process, tmp_path)
    (tmp_path / "driven").unlink()

    # The signal reaches the whole process group, including the pool's worker.
    os.killpg(process.pid, signal.SIGTERM)
    process.wait(60)

    # The run hasn't failed, and succeeds after the restart.
    restarted = start(REPORTS_ENDED_RUNS, EVERBELL_START)
    assert result_of_drive(restarted, tmp_path) == ["succeeded"]


HOST_WITH_SIGNAL_HANDLER = """
import asyncio, signal

@app.job
def work():
    child = FORK.Process(target=time.sleep, args=(600,))
    child.start()
    child.terminate()
    child.join(20)
    os.chdir("/")
    return child.exitcode

async def serve():
    signal.signal(signal.SIGTERM, lambda *_: os._exit(9))
    async with app.running():
        report = {"exit_of_jobs_fork": await (await work.run_now()).result()}
        if not (pid := os.fork()):
            signal.raise_signal(signal.SIGTERM)
        report["exit_of_hosts_fork"] = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        report["directory"] = os.getcwd()
        print(json.dumps(report))

asyncio.run(serve())
"""


def test_a_host_keeps_its_own_forks_and_its_state(tmp_path):
    """A host is a program that owns its process, and runs a node with `app.running()`."""
    done = run_to_its_end(HOST_WITH_SIGNAL_HANDLER, tmp_path)

    # Only the host's own fork keeps the handler for SIGTERM, which exits with 9.
    report = json.loads(done.stdout)
    assert report["exit_of_jobs_fork"] == -signal.SIGTERM
    assert report["exit_of_hosts_fork"] == 9

    # The job's change of the directory is reported, but not undone.
    assert report["directory"] == "/"
    assert "job work has changed the working directory" in done.stderr
    assert ADVICE in done.stderr


BESIDE_ASYNC_JOB = """
import asyncio, contextlib

inside, started, left = threading.Event(), threading.Event(), threading.Event()

@app.job
async def build():
    with contextlib.chdir("/"):
        inside.set()
        await asyncio.to_thread(started.wait, 60)
    left.set()

@app.job
def neighbour():
    started.set()
    left.wait(60)

async def main():
    async with app.running():
        building = await build.run_now()
        await asyncio.to_thread(inside.wait, 60)
        await (await neighbour.run_now()).result()
        await building.result()
    print("is at home:", Path.cwd() == HOME)

from everbell.core.process import OWNED
OWNED.set()  # as if Everbell owned the process, in which case it undoes the changes of jobs
asyncio.run(main())
"""


def test_the_temporary_directory_of_an_async_job_is_not_restored(tmp_path):
    """`neighbour` starts while `build` is in `/`, and ends after `build` has returned home."""
    done = run_to_its_end(BESIDE_ASYNC_JOB, tmp_path)

    assert done.stdout == "is at home: True\n"
    assert "has changed the working directory" not in done.stderr


CRASH = """
@app.job
def read_nothing():
    import ctypes, resource
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    ctypes.string_at(0)

def drive():
    return outcome(read_nothing)
"""


@pytest.mark.parametrize(
    ("setting", "log_name"),
    [pytest.param("", "log", id="stderr"), pytest.param("node.log", "node.log", id="log file")],
)
def test_a_crash_leaves_a_traceback_in_the_log(start, tmp_path, monkeypatch, setting, log_name):
    monkeypatch.setenv("EVERBELL_LOG_FILE", setting)
    monkeypatch.delenv("PYTHONFAULTHANDLER", raising=False)

    exit_code = start(CRASH, EVERBELL_START).wait(120)

    assert exit_code == -signal.SIGSEGV
    assert "in read_nothing" in (tmp_path / log_name).read_text()


SETTINGS_OF_DJANGO = """
import sys

ARGUMENTS = sys.argv[:]
SECRET_KEY = "for this test"
INSTALLED_APPS = ["everbell.django"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
CODE = "import settings; open('seen', 'w').write(str(settings.ARGUMENTS[:3]))"
SCHEDULED_JOBS = {
    "look": {"command": "shell", "args": ["-c", CODE], "schedule": "every 1 second"}
}
"""


@pytest.mark.system
def test_a_command_of_django_has_its_own_arguments(start, tmp_path, monkeypatch):
    (tmp_path / "settings.py").write_text(SETTINGS_OF_DJANGO)
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    subprocess.run([sys.executable, "-m", "django", "migrate"], cwd=tmp_path, check=True)

    start("", ("-m", "django", "scheduled_jobs_runner"))

    seen_arguments = until((tmp_path / "seen").read_text, 30, "a run")
    assert seen_arguments == "['manage.py', 'shell', '-c']"
