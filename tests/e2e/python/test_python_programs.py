"""Web programs with Everbell inside, as real servers with many processes over one SQLite file.

Each server has two workers, and each worker is a node. The program's two jobs are due every second,
and each call appends a line to `ran.log`. Its home page shows the worker's process id.
"""

import contextlib
import os
import signal
import sqlite3
import subprocess
import sys
import urllib.request
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import psutil
import pytest

from support.offline.loopback_only import python_path
from support.processes.free_ports import free_port
from support.processes.nodes import PATIENT_SERVERS, until

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(240)]

JOBS = """
import os
from pathlib import Path
from everbell import Everbell, context, every

SETTINGS = {
    "node.heartbeat": 0.3, "node.lease": 6, "engine.poll": 0.2,
    "execution.shutdown_grace": 2, "execution.kill_grace": 0.5,
}
app = Everbell("shop", database="sqlite:///shop.db", settings=SETTINGS)
LOG = os.open("ran.log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)

def note(kind):
    it = context()
    os.write(LOG, f"{kind} {it.slot.timestamp():.0f} {it.attempt} {os.getpid()}\\n".encode())

@app.job(every(1).seconds, overlap="allow", misfire="all", anchor="2026-01-01")
def plain():
    note("plain")

@app.job(every(1).seconds, overlap="allow", misfire="all", anchor="2026-01-01")
async def loop():
    note("loop")
"""

WSGI = (
    JOBS
    + """
def web(environ, start_response):
    start_response("200 OK", [("content-type", "text/plain")])
    return [str(os.getpid()).encode()]

app.start_background()
"""
)

FASTAPI = (
    JOBS
    + """
from fastapi import FastAPI
web = FastAPI(lifespan=app.lifespan)
web.mount("/everbell", app.asgi)

@web.get("/")
def home():
    return os.getpid()
"""
)

GUNICORN = "gunicorn --workers 2 --graceful-timeout 10 program:web --bind 127.0.0.1:{port}"
UVICORN = "uvicorn --workers 2 --port {port} program:web"
NOTICES_A_KILL = {"UVICORN_TIMEOUT_WORKER_HEALTHCHECK": "30"}
"""If a worker dies while uvicorn pings it, uvicorn waits this long before it starts another."""


class Call(NamedTuple):
    """A line of `ran.log`."""

    job: str
    slot_s: int
    attempt: int
    pid: int


def calls(home: Path) -> list[Call]:
    path = home / "ran.log"
    lines = path.read_text().splitlines() if path.exists() else []
    return [Call(job, *map(int, numbers)) for job, *numbers in map(str.split, lines)]


def count_called_slots(home: Path) -> int:
    return len({call.slot_s for call in calls(home)})


def rows(home: Path, query: str) -> list[tuple]:
    """Query the program's database. Return no rows while it can't be read yet."""
    if not (home / "shop.db").exists():
        return []
    database = sqlite3.connect(f"file:{home / 'shop.db'}?mode=ro", uri=True, timeout=10)
    try:
        return database.execute(query).fetchall()
    except sqlite3.OperationalError:
        return []
    finally:
        database.close()


def server_log(home: Path) -> str:
    return (home / "server.log").read_text()


@contextlib.contextmanager
def running_server(command: str, home: Path) -> Iterator[subprocess.Popen[bytes]]:
    env = {
        **os.environ, **PATIENT_SERVERS, **NOTICES_A_KILL,
        "PYTHONPATH": python_path(home), "HOME": str(home),
    }  # fmt: skip
    with (home / "server.log").open("wb") as log:
        server = subprocess.Popen(
            [sys.executable, "-m", *command.split()],
            cwd=home, env=env, stdout=log, stderr=log, start_new_session=True,
        )  # fmt: skip
    try:
        yield server
    finally:
        if server.poll() is None:
            os.killpg(server.pid, signal.SIGKILL)
        server.wait(60)


def two_nodes(server: subprocess.Popen[bytes], home: Path, *, without: int = 0) -> set[int]:
    """Return the pids of the nodes that are up, once there are two. Fail if the server ends."""
    assert server.poll() is None, server_log(home)
    pids = {pid for (pid,) in rows(home, "SELECT pid FROM nodes WHERE state = 'up'")} - {without}
    return pids if len(pids) >= 2 else set()


def assert_one_run_per_second_and_no_failure(home: Path, job_id: int) -> None:
    runs = rows(home, f"SELECT slot_us, state FROM runs WHERE job_id = {job_id} ORDER BY slot_us")
    seconds = [slot_us // 1_000_000 for slot_us, _ in runs]
    consecutive_seconds = list(range(seconds[0], seconds[0] + len(seconds)))
    assert seconds == consecutive_seconds, "a slot is missing, or has two runs"

    end_states = {state for _, state in runs} - {"claimed", "queued", "running"}
    assert end_states == {"succeeded"}


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize(
    ("program", "command"),
    [
        pytest.param(WSGI, GUNICORN, id="gunicorn"),
        pytest.param(WSGI, f"{GUNICORN} --preload", id="gunicorn-preload"),
        pytest.param(FASTAPI, UVICORN, id="uvicorn-fastapi"),
    ],
)
def test_two_workers_run_each_slot_once_even_if_one_is_killed(program, command, tmp_path):
    (tmp_path / "program.py").write_text(program)
    port = free_port()

    with running_server(command.format(port=port), tmp_path) as server:
        # The two workers that answer requests are the nodes, and their parent is not.
        nodes = until(lambda: two_nodes(server, tmp_path), 40, "both nodes are up")
        assert len(nodes) == 2
        assert server.pid not in nodes
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/", timeout=60) as response:
            answering_pid = int(response.read())
        assert answering_pid in nodes

        # The worker that made the latest call is killed, and the jobs continue.
        until(lambda: count_called_slots(tmp_path) >= 3, 20, "slots run")
        victim = calls(tmp_path)[-1].pid
        os.kill(victim, signal.SIGKILL)
        slots_at_kill = count_called_slots(tmp_path)
        until(lambda: count_called_slots(tmp_path) >= slots_at_kill + 4, 20, "the jobs continue")

        # The server replaces that worker, and later shuts down normally.
        until(lambda: two_nodes(server, tmp_path, without=victim), 20, "a new node")
        assert psutil.pid_exists(server.pid)
        server.terminate()
        assert server.wait(60) in {0, -signal.SIGTERM}, server_log(tmp_path)

    # No attempt was called twice.
    calls_per_attempt = Counter((call.job, call.slot_s, call.attempt) for call in calls(tmp_path))
    doubled = [attempt for attempt, count in calls_per_attempt.items() if count > 1]
    assert doubled == []

    # Each of the two jobs was stored once, and has a complete history.
    assert rows(tmp_path, "SELECT count(*) FROM jobs") == [(2,)]
    assert_one_run_per_second_and_no_failure(tmp_path, job_id=1)
    assert_one_run_per_second_and_no_failure(tmp_path, job_id=2)
    assert "Traceback" not in server_log(tmp_path)


EXITS_DURING_A_RUN = """
import threading, time
from concurrent.futures import ThreadPoolExecutor
from everbell import Everbell

app, has_begun = Everbell("shop", database="sqlite:///shop.db"), threading.Event()
later = app.add(print)

@app.job
def upload():
    has_begun.set()
    while app.node is not None:  # until the program exits, which shuts the node down
        time.sleep(0.05)
    with ThreadPoolExecutor() as pool:
        pool.submit(later.run_now_sync).result()

app.start_background(delay_s=0)
app.wait_background(120)
upload.run_now_sync()
has_begun.wait()
"""


def test_a_job_can_use_threads_and_start_runs_while_its_program_exits(tmp_path: Path):
    subprocess.run([sys.executable, "-c", EXITS_DURING_A_RUN], cwd=tmp_path, check=True)

    later_run, upload_run = rows(tmp_path, "SELECT state, error FROM runs ORDER BY job_id")
    assert upload_run == ("succeeded", "")
    assert later_run == ("queued", ""), "the run that `upload` has requested waits for a node"
