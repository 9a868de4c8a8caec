"""A Django project with real runners: `manage.py scheduled_jobs_runner` in separate processes.

The project's 20 jobs are due every second. Each call of these jobs, or of the task `count`, appends
a line to `ran.log`. Two more jobs have errors: the check of one raises, and the other's module is
missing.
"""

import json
import os
import signal
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import NamedTuple

import psutil
import pytest

from support.offline.loopback_only import python_path
from support.processes import program
from support.processes.nodes import until
from support.servers.limited_role import LimitedRole
from support.servers.postgres_server import PostgresServer

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(480)]

JOBS = 20
SETTINGS = f"""
from support.shop.settings import *

del EVERBELL["node.lease"]
SCHEDULED_JOBS = {{
    f"load-{{number}}": {{
        "function": "load.note",
        "schedule": "every 1 second",
        "overlap": "allow",
        "misfire": "all",
        "anchor": "2026-01-01",
    }}
    for number in range({JOBS})
}}

def broken():
    raise ValueError("no such table")

SCHEDULED_JOBS["broken-check"] = {{
    "function": "load.greet", "schedule": "every 1 second", "check": broken
}}
SCHEDULED_JOBS["no-module"] = {{"function": "gone.greet", "schedule": "every 1 second"}}
"""
TASKS = 100
ENQUEUE_TASKS = f"""
import django
django.setup()
from django.db import transaction
from load import count
with transaction.atomic():
    print(*(count.enqueue().id for _ in range({TASKS})))
"""
LOAD = """
import os
from everbell import context
from support.shop.tasks import task

LOG = os.open("ran.log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)

@task
def count():
    note()

def note():
    it = context()
    os.write(LOG, f"{it.run_id} {it.attempt} {os.getpid()}\\n".encode())

def greet():
    print("hello")
"""
DEBUG_SETTINGS = """
SECRET_KEY = 'x'
DEBUG = True
INSTALLED_APPS = ['everbell.django', 'new']
from support.shop.settings import BASE_DIR, DATABASES, EVERBELL
"""
FIXED_SCHEDULES = """
from everbell.django import scheduled
from load import note
scheduled("every 1 second")(note)
"""


class Call(NamedTuple):
    """A line of `ran.log`."""

    run_id: str
    attempt: int
    pid: int


class Shop:
    """The project in its own directory. ``postgres`` is `PORT/DATABASE`, or empty for SQLite."""

    def __init__(self, home: Path, postgres: str = "", settings: str = SETTINGS) -> None:
        self.home = home
        (home / "load_settings.py").write_text(settings)
        (home / "load.py").write_text(LOAD)
        self.env = {
            **os.environ,
            "DJANGO_SETTINGS_MODULE": "load_settings",
            "PYTHONPATH": python_path(home),
            "SHOP_DIR": str(home),
            "SHOP_POSTGRES": postgres,
        }

    def start(self, *words: str) -> subprocess.Popen[bytes]:
        """Start a command of `manage.py`, which writes to the log."""
        with (self.home / "log").open("ab") as log:
            return subprocess.Popen(
                [sys.executable, "-m", "support.shop.manage", *words],
                cwd=self.home, env=self.env, stdout=log, stderr=log,
            )  # fmt: skip

    def log(self) -> str:
        return (self.home / "log").read_text()

    def migrate(self) -> None:
        assert self.start("migrate").wait(120) == 0, self.log()

    def everbell(self, *words: str) -> str:
        """Return what a command of `manage.py everbell` prints."""
        done = program.run_django("support.shop.manage", ["everbell", *words], self.home, self.env)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def enqueue_tasks(self) -> set[str]:
        """Enqueue the tasks in another process, and return their ids."""
        command = [sys.executable, "-c", ENQUEUE_TASKS]
        done = subprocess.run(
            command, cwd=self.home, env=self.env, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return set(done.stdout.split())

    def calls(self) -> list[Call]:
        path = self.home / "ran.log"
        lines = path.read_text().splitlines() if path.exists() else []
        return [Call(run, int(attempt), int(pid)) for run, attempt, pid in map(str.split, lines)]

    def called_tasks(self) -> set[str]:
        """Return the ids of the tasks that have run.

        A scheduled run has the id `JOB-SLOT`. A task's run has `JOB-TASK`, and TASK has a dash too.
        """
        task_runs = [call.run_id for call in self.calls() if call.run_id.count("-") > 1]
        return {run_id.partition("-")[2] for run_id in task_runs}

    def output_of_a_first_attempt(self, job: str) -> str:
        """Avoid runs that were taken over: those skip their check, or haven't started again."""
        listed = self.everbell("run", "list", "--job", job, "--state", "succeeded", "--json")
        run = next(run for run in json.loads(listed)["data"] if run["attempt"] == 1)
        return self.everbell("run", "logs", run["id"])


def press_ctrl_c(runner: subprocess.Popen[bytes]) -> None:
    """Interrupt a runner and the process that it has started, as a terminal does."""
    runner.send_signal(signal.SIGINT)
    for child in psutil.Process(runner.pid).children():
        child.send_signal(signal.SIGINT)


def test_with_debug_the_runner_restarts_when_broken_code_is_fixed(tmp_path: Path) -> None:
    shop = Shop(tmp_path, settings=DEBUG_SETTINGS)
    schedules = tmp_path / "new/schedules.py"
    schedules.parent.mkdir()
    schedules.write_text("import typo")
    shop.migrate()

    runner = shop.start("scheduled_jobs_runner")
    try:
        # The runner starts although the module is broken, and watches the files.
        until(lambda: "Watching for file" in shop.log(), 30, "the reloader")
        [first_child] = psutil.Process(runner.pid).children()

        # The reloader misses changes until it has read the times of all files, so keep touching.
        schedules.write_text(FIXED_SCHEDULES)
        until(lambda: not first_child.is_running() or schedules.touch(), 30, "the restart")
        until(shop.calls, 30, "the new code runs")
    finally:
        press_ctrl_c(runner)
        runner.wait(30)


def test_no_run_is_lost_or_doubled_when_one_of_two_runners_is_killed(
    postgres_server: PostgresServer, tmp_path: Path
) -> None:
    shop = Shop(tmp_path, f"{postgres_server.port}/{postgres_server.new_database()}")
    shop.migrate()
    victim = shop.start("scheduled_jobs_runner")
    survivor = shop.start("scheduled_jobs_runner")
    try:
        # Both runners call jobs, and begin with a batch of tasks.
        until(lambda: len({call.pid for call in shop.calls()}) == 2, 40, "both runners run jobs")
        until(lambda: len(shop.calls()) >= 5 * JOBS, 20, "five rounds of the jobs")
        tasks = shop.enqueue_tasks()
        until(lambda: shop.called_tasks() & tasks, 20, "the first tasks")

        # One runner is killed. The other continues the jobs, and finishes all tasks.
        os.kill(victim.pid, signal.SIGKILL)
        victim.wait(10)
        calls_at_kill = len(shop.calls())
        until(lambda: len(shop.calls()) >= calls_at_kill + 5 * JOBS, 30, "the other one continues")
        until(lambda: shop.called_tasks() == tasks, 60, "all tasks run")
        survivor.terminate()
        assert survivor.wait(40) == 0, shop.log()
    finally:
        for runner in (victim, survivor):
            runner.kill()
            runner.wait(10)

    # No attempt ran twice, and no slot was lost.
    calls_per_attempt = Counter((call.run_id, call.attempt) for call in shop.calls())
    doubled = [attempt for attempt, count in calls_per_attempt.items() if count > 1]
    assert doubled == []
    assert "every slot is accounted for" in shop.everbell("verify")

    # The job with the broken check ran anyway, and its output has the error.
    output = shop.output_of_a_first_attempt("broken-check")
    assert output.endswith("check failed, so the job runs: ValueError: no such table\nhello\n")

    # The missing module was reported in the log.
    assert "SCHEDULED_JOBS['no-module']: ModuleNotFoundError" in shop.log()


@pytest.mark.deep
def test_an_idle_runner_keeps_the_same_four_connections(postgres_server, tmp_path):
    role = LimitedRole(postgres_server, limit=20)
    settings = f"""{SETTINGS}
DATABASES["default"]["USER"] = "{role.name}"
SCHEDULED_JOBS = {{"tick": {{"function": "load.note", "schedule": "every 2 seconds"}}}}
"""
    shop = Shop(tmp_path, f"{postgres_server.port}/{role.name}", settings)
    shop.migrate()

    runner = shop.start("scheduled_jobs_runner")
    try:
        until(shop.calls, 60, "the first run")
        until(lambda: role.is_steady(at_most=4), 150, "four connections that outlast two runs")
    finally:
        runner.terminate()
        runner.wait(40)
