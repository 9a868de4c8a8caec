"""Whole programs: how a node ends with its host, and what the host still hears and prints."""

import signal
import socket
import subprocess
import sys

import pytest

from support.processes.nodes import until
from support.processes.web_servers import SECRET_KEY, rows

pytestmark = pytest.mark.slow

JOBS = """
import asyncio, logging.config, sys, threading, time
from pathlib import Path
from everbell import Everbell

app = Everbell("shop")

@app.job(None)
async def work():
    Path("started").touch()
    while not Path("may-end").exists():
        await asyncio.sleep(0.02)

async def serve(on_started=lambda: None, then_s=600):
    async with app.running():
        await work.run_now()
        while not Path("started").exists():
            await asyncio.sleep(0.02)
        on_started()
        try:
            Path("serving").touch()
            await asyncio.sleep(then_s)
        finally:
            asyncio.get_running_loop().call_later(0.3, Path("stopping").touch)
"""
ASYNCIO_TIMEOUT = """
async def main():
    async with asyncio.timeout(None) as timeout:
        await serve(lambda: timeout.reschedule(asyncio.get_running_loop().time() + 0.1), {then_s})
asyncio.run(main())
"""
ANYIO_TIMEOUT = """
import anyio

async def main():
    with anyio.fail_after(None) as scope:
        await serve(lambda: setattr(scope, "deadline", anyio.current_time() + 0.1), {then_s})
anyio.run(main)
"""
ALL_TASKS = """
async def main():
    started = asyncio.Event()
    task = asyncio.create_task(serve(started.set))
    await started.wait()
asyncio.run(main())
"""
NO_LOGGERS = 'logging.config.dictConfig({"version": 1})\n'
LOST_DATABASE = """
async def main():
    async with app.running():
        Path("everbell.db").rename("elsewhere.db")
        while not app.failure:
            await asyncio.sleep(0.02)
asyncio.run(main())
"""
SERVER_IN_THREAD = """
app.start_background(delay_s={delay_s})
if not {delay_s}:
    app.wait_background(60)
threading.Thread(target=time.sleep, args=[600]).start()
"""
EXIT_DURING_START = """
from everbell.engine.node import NodeEngine

has_joined = threading.Event()
start = NodeEngine.start

async def slow_start(engine):
    await start(engine)
    has_joined.set()
    await asyncio.sleep({pause_s})

NodeEngine.start = slow_start
app.start_background(delay_s=0)
has_joined.wait(60)
"""
NO_THREADS_AT_EXIT = """
import _thread

def refuse(*_):
    raise RuntimeError("can't create new thread at interpreter shutdown")

_thread.start_new_thread = refuse
"""
EXIT_WHEN_TOLD = """
app.start_background(delay_s=0)
while not Path("may-end").exists():
    time.sleep(0.02)
"""
FREEZEGUN = """
from freezegun import freeze_time

app.start_background(delay_s=0)
app.wait_background(60)
with freeze_time("2020-01-01"):
    time.sleep(0.6)
time.sleep(0.3)
"""
LATER_PRINTS = """
import multiprocessing
from concurrent.futures import ProcessPoolExecutor
from everbell.services import secrets
from everbell.services.context import LOCAL

pool = ProcessPoolExecutor(1, multiprocessing.get_context("fork"))
has_ended = asyncio.Event()
tasks = []

async def print_later(token):
    await has_ended.wait()
    print("task", token)

@app.job(None, data="${secret.token}")
async def first_user():
    from everbell import context
    tasks.append(asyncio.create_task(print_later(context().data)))
    await asyncio.wrap_future(pool.submit(print, "pool", context().data, flush=True))
    await asyncio.wrap_future(pool.submit(print, chr(0xD800)))  # no stream can encode it

async def main():
    async with Everbell("setup").running() as setup:
        await secrets.put(setup.services, LOCAL, "token", "a-private-value")
    async with app.running():
        await (await first_user.run_now()).result(60)
        has_ended.set()
        await tasks[0]
        await asyncio.wrap_future(pool.submit(print, "for the host", flush=True))
asyncio.run(main())
"""


class Program:
    def __init__(self, home):
        self.home = home
        self.process = None

    def start(self, code):
        (self.home / "shop.py").write_text(JOBS + code)
        with (self.home / "output").open("w") as output:
            words = [sys.executable, "shop.py"]
            self.process = subprocess.Popen(words, cwd=self.home, stdout=output, stderr=output)

    def wait_for(self, name):
        until(lambda: (self.home / name).exists() or self.process.poll() is not None, 60, name)

    def let_job_end(self):
        """Let the job end during the shutdown, and return the states of all runs at the exit."""
        self.wait_for("stopping")
        (self.home / "may-end").touch()
        self.process.wait(60)
        url = f"sqlite:///{self.home}/everbell.db"
        return [state for (state,) in rows(url, "SELECT state FROM runs")]

    @property
    def output(self):
        return (self.home / "output").read_text()


@pytest.fixture
def program(tmp_path, monkeypatch):
    # Longer than any wait of these tests, so an exit shows that the node didn't use it up.
    monkeypatch.setenv("EVERBELL_EXECUTION_SHUTDOWN_GRACE", "600")
    program = Program(tmp_path)
    yield program
    program.process.kill()
    program.process.wait()


@pytest.mark.parametrize("code", [ASYNCIO_TIMEOUT, ANYIO_TIMEOUT], ids=["asyncio", "anyio"])
@pytest.mark.parametrize("then_s", [600, 0], ids=["in the block", "during the shutdown"])
def test_a_cancellation_lets_the_job_finish_and_is_then_raised(program, code, then_s):
    program.start(code.format(then_s=then_s))

    assert program.let_job_end() == ["succeeded"]
    assert program.output.endswith("TimeoutError\n")


def interrupt(program):
    # A shell makes its background jobs ignore SIGINT, and Python then leaves it so.
    handler = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)\n"
    program.start(handler + "asyncio.run(serve())")
    program.wait_for("serving")
    program.process.send_signal(signal.SIGINT)


def test_ctrl_c_lets_the_job_finish(program):
    interrupt(program)

    assert program.let_job_end() == ["succeeded"]
    assert program.output.endswith("KeyboardInterrupt\n")


def test_a_second_ctrl_c_does_not_wait_for_the_job(program):
    interrupt(program)
    program.wait_for("stopping")

    program.process.send_signal(signal.SIGINT)

    assert program.process.wait(60) == -signal.SIGINT


def test_a_program_that_cancels_all_tasks_does_not_wait_for_them(program):
    program.start(ALL_TASKS)

    assert program.process.wait(60) == 0
    assert program.output == ""


@pytest.mark.system
@pytest.mark.parametrize(
    ("code", "message"),
    [
        (LOST_DATABASE, "the node inside shop stopped"),
        (SERVER_IN_THREAD.format(delay_s=0), "its main thread has ended"),
        (SERVER_IN_THREAD.format(delay_s=1), "its main thread has ended"),
    ],
    ids=["lost database", "main thread ends", "main thread ends before the start"],
)
def test_the_end_of_a_node_is_reported_without_a_logger(program, code, message):
    program.start(NO_LOGGERS + code)

    assert until(lambda: message in program.output, 60, "the message")


@pytest.fixture
def postgres_url(postgres_server, monkeypatch):
    """Give the program PostgreSQL. With SQLite, the store's own threads would delay its exit."""
    url = postgres_server.url(postgres_server.migrated_database())
    monkeypatch.setenv("EVERBELL_DATABASE_URL", url)
    monkeypatch.setenv("EVERBELL_SECRET_KEY", SECRET_KEY)
    return url


@pytest.mark.parametrize("python", ["", NO_THREADS_AT_EXIT], ids=["threads", "no threads"])
def test_a_node_leaves_quietly_if_its_program_exits_during_its_start(program, postgres_url, python):
    program.start(EXIT_DURING_START.format(pause_s=0.5) + python)

    program.process.wait(60)

    assert rows(postgres_url, "SELECT state FROM nodes") == [("left",)]
    assert "Traceback" not in program.output


@pytest.mark.usefixtures("postgres_url")
def test_an_exit_does_not_wait_for_a_start_that_hangs(program):
    program.start(EXIT_DURING_START.format(pause_s=600))

    assert program.process.wait(60) == 0


def test_an_exit_does_not_wait_for_a_database_that_is_silent(program, monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"postgresql://shop@127.0.0.1:{silent.getsockname()[1]}/shop?connect_timeout=60"
        monkeypatch.setenv("EVERBELL_DATABASE_URL", url)
        monkeypatch.setenv("EVERBELL_SECRET_KEY", SECRET_KEY)
        program.start(EXIT_WHEN_TOLD)
        silent.settimeout(60)
        connection, _ = silent.accept()

        with connection:
            (program.home / "may-end").touch()

            assert program.process.wait(30) == 0


def test_a_program_exits_after_a_frozen_time(program):
    program.start(FREEZEGUN)

    assert program.process.wait(60) == 0
    assert "main thread" not in program.output


def test_what_outlasts_a_run_prints_to_the_host_without_the_secrets(program):
    program.start(LATER_PRINTS)

    assert program.process.wait(60) == 0, program.output
    assert "a-private-value" not in program.output
    assert {"pool ***", "task ***", "for the host"} <= set(program.output.splitlines())
