"""A script's function behaves as a job like the script, or gets advice and then does."""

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
START = ("-m", "everbell", "start", "--init", "--app", "shop:app")
OWNERS = {"start": START, "run": ("shop.py", "--verbose")}
SETTINGS = {"EVERBELL_EXECUTION_SHUTDOWN_GRACE": "0.2", "EVERBELL_EXECUTION_KILL_GRACE": "0.2"}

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
TABLE = """
import bodies

neighbour = app.add(bodies.neighbour)
for name, function in bodies.BODIES.items():
    app.add(function, name=name)
    app.add(function, name=f"{name}-advised", mode="subprocess")

def drive():
    rows = {}
    for name in bodies.BODIES:
        jobs = (app.jobs[name], app.jobs[name], neighbour, app.jobs[f"{name}-advised"])
        rows[name] = [outcome(job) for job in jobs]
    return rows
"""


@pytest.fixture
def start(tmp_path):
    started = []

    def start_program(code, words, **settings):
        (tmp_path / "shop.py").write_text(HEAD + code + TAIL)
        env = {**os.environ, **SETTINGS, **settings, "EVERBELL_SERVER_PORT": str(free_port())}
        with (tmp_path / "log").open("w") as log:
            options = {"cwd": tmp_path, "env": env, "stdout": log, "stderr": log, "umask": 0o022}
            started.append(
                subprocess.Popen([sys.executable, *words], start_new_session=True, **options)
            )
        return started[-1]

    yield start_program
    for process in started:
        subprocess.run(["kill", "-9", "--", f"-{process.pid}"], capture_output=True, check=False)
        process.wait()


def driven(process, directory):
    until(lambda: process.poll() is not None or (directory / "driven").exists(), 60, "its runs")
    assert process.poll() is None, (directory / "log").read_text()
    return json.loads((directory / "driven").read_text())


def as_script(directory, name):
    code = f"import bodies, json; file = open('{name}', 'w'); json.dump(bodies.{name}(), file)"
    code += "; file.close()"
    subprocess.run([sys.executable, "-c", code], cwd=directory, umask=0o022, check=True)
    return json.loads((directory / name).read_text())


@pytest.mark.system
@pytest.mark.parametrize("owner", OWNERS)
def test_each_function_behaves_like_its_script_or_gets_advice(start, tmp_path, owner):
    shutil.copy(script_bodies.__file__, tmp_path / "bodies.py")

    rows = driven(start(TABLE, OWNERS[owner]), tmp_path)

    assert rows.keys() == script_bodies.BODIES.keys()
    for name, (*runs, neighbour, advised) in rows.items():
        expected = as_script(tmp_path, name)
        for run in runs:
            assert run["result"] == expected or ADVICE in run["error"], (name, run)
        assert advised["result"] == expected, (name, advised)
        assert neighbour["result"] == [str(tmp_path), 0o022], (name, neighbour)
        assert neighbour["output"] == "still here", name
    warnings = [
        line for line in (tmp_path / "log").read_text().splitlines() if "changed the" in line
    ]
    blamed = [line.partition("job ")[2].split()[0] for line in warnings]
    assert blamed == ["changed_directory", "changed_umask", "wrapped_output", "reopened_output"]


LONG_WORK = """
import long_work

@app.job
def start_service():
    return subprocess.Popen(["sleep", "600"]).pid

work = app.add(long_work.{function})

def drive():
    work.run_now_sync()
    while not Path("pids").exists() or not Path("pids").read_text():
        time.sleep(0.02)
    return [OWN_SERVICE.pid, outcome(start_service)["result"]]

if __name__ != "__mp_main__":
    OWN_SERVICE = subprocess.Popen(["sleep", "600"])
"""
LONG_FUNCTIONS = (
    "program",
    "stubborn_program",
    "thread_pool",
    "busy_thread_pool",
    "plain_pool",
    "process_pool",
    "spawned_pool",
    "pool_in_system_call",
    "beside_idle_pool",
    "in_shared_pool",
    "logging_loop",
    "full_queue",
    "feeds_program",
    "feeds_program_during_slow_exit",
    "reads_program",
    "closes_input_at_exit",
    "shared_memory",
    "without_private_name",
)


def is_alive(process):
    try:
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


@pytest.mark.system
@pytest.mark.parametrize(
    ("owner", "function", "wanted_code", "wanted_traces"),
    [
        pytest.param("start", "plain_pool", 0, [], id="start-plain_pool"),
        *(
            pytest.param("run", name, 7, ["after", "atexit"], id=f"run-{name}")
            for name in LONG_FUNCTIONS
        ),
    ],
)
def test_work_that_a_shutdown_gives_up_ends_unnoticed(
    start, tmp_path, owner, function, wanted_code, wanted_traces
):
    shutil.copy(long_work.__file__, tmp_path)
    process = start(LONG_WORK.format(function=function), OWNERS[owner])
    services = driven(process, tmp_path)
    family = psutil.Process(process.pid).children(recursive=True)

    process.terminate()
    code = process.wait(60)

    def survivors():
        return {member.pid for member in family if is_alive(member)}

    until(lambda: survivors() == set(services), 20, "only the services are left")
    assert not (tmp_path / "noticed").exists()
    assert len((tmp_path / "pids").read_text().split()) == 1
    log = (tmp_path / "log").read_text()
    assert "Traceback" not in log
    assert "while its run is repeated; give the job mode=" in log
    traces = [name for name in ("after", "atexit") if (tmp_path / name).exists()]
    assert code == wanted_code
    assert traces == wanted_traces
    if function == "shared_memory":
        assert not Path("/dev/shm", (tmp_path / "memory").read_text()).exists()


AFTER_RESTART = """
import long_work

work = app.add(long_work.broken_pool)

def drive():
    while not (runs := [run for run in app.call(work.runs()) if run.finished_us]):
        time.sleep(0.05)
    return [run.state for run in runs]
"""


@pytest.mark.system
def test_a_run_whose_pool_a_stop_signal_breaks_is_repeated(start, tmp_path):
    shutil.copy(long_work.__file__, tmp_path)
    code = LONG_WORK.format(function="broken_pool")
    process = start(code, START, EVERBELL_EXECUTION_SHUTDOWN_GRACE="30")
    driven(process, tmp_path)
    (tmp_path / "driven").unlink()

    os.killpg(process.pid, signal.SIGTERM)
    process.wait(60)

    assert driven(start(AFTER_RESTART, START), tmp_path) == ["succeeded"]


HOST = """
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
        of_job = await (await work.run_now()).result()
        if not (pid := os.fork()):
            signal.raise_signal(signal.SIGTERM)
        print(of_job, os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), os.getcwd())

asyncio.run(serve())
"""


def test_a_host_keeps_its_own_forks_and_its_state(tmp_path):
    words = [sys.executable, "-c", HEAD + HOST]

    done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, check=True)

    assert done.stdout == "-15 9 /\n"
    assert "job work has changed the working directory" in done.stderr
    assert ADVICE in done.stderr


BESIDE_ASYNC = """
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
    print(Path.cwd() == HOME)

from everbell.core.process import OWNED
OWNED.set()
asyncio.run(main())
"""


def test_the_temporary_directory_of_an_async_job_is_not_restored(tmp_path):
    words = [sys.executable, "-c", HEAD + BESIDE_ASYNC]

    done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, check=True)

    assert done.stdout == "True\n"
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


@pytest.mark.parametrize("log_file", ["", "node.log"])
def test_a_crash_leaves_a_traceback_in_the_log(start, tmp_path, monkeypatch, log_file):
    monkeypatch.setenv("EVERBELL_LOG_FILE", log_file)
    monkeypatch.delenv("PYTHONFAULTHANDLER", raising=False)

    code = start(CRASH, START).wait(120)

    assert code == -signal.SIGSEGV
    assert "in read_nothing" in Path(tmp_path, log_file or "log").read_text()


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

    assert until((tmp_path / "seen").read_text, 30, "a run") == "['manage.py', 'shell', '-c']"
