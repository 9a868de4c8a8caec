"""A Django project on PostgreSQL with two real runners, of which one is killed."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections import Counter
from pathlib import Path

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
ENQUEUE = f"""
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
FIXED = """
from everbell.django import scheduled
from load import note
scheduled("every 1 second")(note)
"""


class Shop:
    """The project in its own directory."""

    def __init__(self, home: Path, database: str) -> None:
        self.home = home
        (home / "load_settings.py").write_text(SETTINGS)
        (home / "load.py").write_text(LOAD)
        self.env = {
            **os.environ,
            "DJANGO_SETTINGS_MODULE": "load_settings",
            "PYTHONPATH": python_path(home),
            "SHOP_DIR": str(home),
            "SHOP_POSTGRES": database,
        }

    def start(self, *words: str) -> subprocess.Popen[bytes]:
        with (self.home / "log").open("ab") as log:
            return subprocess.Popen(
                [sys.executable, "-m", "support.shop.manage", *words],
                cwd=self.home, env=self.env, stdout=log, stderr=log,
            )  # fmt: skip

    def everbell(self, *words: str) -> str:
        """Return what a command of `manage.py everbell` prints."""
        done = program.run_django("support.shop.manage", ["everbell", *words], self.home, self.env)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def python(self, *words: str) -> str:
        """Return what a Python program prints."""
        command = [sys.executable, *words]
        done = subprocess.run(
            command, cwd=self.home, env=self.env, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def ran(self) -> list[tuple[str, int, int]]:
        """Return run, attempt and process of each call."""
        path = self.home / "ran.log"
        lines = path.read_text().splitlines() if path.exists() else []
        return [(run, int(attempt), int(pid)) for run, attempt, pid in map(str.split, lines)]

    def ran_tasks(self) -> set[str]:
        """Return the results of the tasks that have run."""
        found = (run.partition("-")[2] for run, *_ in self.ran())
        return {result for result in found if "-" in result}


def test_with_debug_the_runner_restarts_when_broken_code_is_fixed(tmp_path: Path) -> None:
    shop = Shop(tmp_path, "")
    settings = "SECRET_KEY = 'x'\nDEBUG = True\nINSTALLED_APPS = ['everbell.django', 'new']\n"
    settings += "from support.shop.settings import BASE_DIR, DATABASES, EVERBELL"
    (tmp_path / "load_settings.py").write_text(settings)
    code = tmp_path / "new/schedules.py"
    code.parent.mkdir()
    code.write_text("import typo")
    assert shop.start("migrate").wait(120) == 0, (tmp_path / "log").read_text()
    runner = shop.start("scheduled_jobs_runner")
    try:
        until(lambda: "Watching for file" in (tmp_path / "log").read_text(), 30, "the reloader")
        (first,) = psutil.Process(runner.pid).children()
        code.write_text(FIXED)
        # The reloader doesn't notice a change before it has read the times of all files.
        until(lambda: not first.is_running() or code.touch(), 30, "the restart")
        until(shop.ran, 30, "the new code runs")
    finally:
        runner.send_signal(
            signal.SIGINT
        )  # as Ctrl-C, which also reaches the process that it started
        for child in psutil.Process(runner.pid).children():
            child.send_signal(signal.SIGINT)
        runner.wait(30)


def test_no_run_is_lost_or_doubled_when_one_of_two_runners_is_killed(
    postgres_server: PostgresServer, tmp_path: Path
) -> None:
    shop = Shop(tmp_path, f"{postgres_server.port}/{postgres_server.new_database()}")
    assert shop.start("migrate").wait(120) == 0, (tmp_path / "log").read_text()
    runners = [shop.start("scheduled_jobs_runner") for _ in range(2)]
    try:
        until(lambda: len({pid for *_, pid in shop.ran()}) == 2, 40, "both runners run jobs")
        until(lambda: len(shop.ran()) >= 5 * JOBS, 20, "load")
        tasks = set(shop.python("-c", ENQUEUE).split())
        until(lambda: shop.ran_tasks() & tasks, 20, "the first tasks")
        os.kill(runners[0].pid, signal.SIGKILL)
        runners[0].wait(10)
        before = len(shop.ran())
        until(lambda: len(shop.ran()) >= before + 5 * JOBS, 30, "the other one continues")
        until(lambda: shop.ran_tasks() == tasks, 60, "all tasks run")
        runners[1].terminate()
        assert runners[1].wait(40) == 0, (tmp_path / "log").read_text()
    finally:
        for one in runners:
            one.kill()
            one.wait(10)
    calls = Counter((run, attempt) for run, attempt, _ in shop.ran())
    assert [call for call, count in calls.items() if count > 1] == []
    assert "every slot is accounted for" in shop.everbell("verify")
    # Not a run that was taken over: it skips its check, or hasn't started again.
    runs = shop.everbell("run", "list", "--job", "broken-check", "--state", "succeeded", "--json")
    checked = next(run for run in json.loads(runs)["data"] if run["attempt"] == 1)
    said = shop.everbell("run", "logs", checked["id"])
    assert said.endswith("check failed, so the job runs: ValueError: no such table\nhello\n")
    log = (tmp_path / "log").read_text()
    assert "SCHEDULED_JOBS['no-module']: ModuleNotFoundError" in log


def test_an_idle_runner_keeps_the_same_four_connections(postgres_server, tmp_path):
    role = LimitedRole(postgres_server, 20)
    shop = Shop(tmp_path, f"{postgres_server.port}/{role.name}")
    (tmp_path / "load_settings.py").write_text(f"""{SETTINGS}
DATABASES["default"]["USER"] = "{role.name}"
SCHEDULED_JOBS = {{"tick": {{"function": "load.note", "schedule": "every 2 seconds"}}}}
""")
    assert shop.start("migrate").wait(120) == 0, (tmp_path / "log").read_text()
    runner = shop.start("scheduled_jobs_runner")
    try:
        until(shop.ran, 60, "the first run")
        until(lambda: role.is_steady(at_most=4), 150, "four connections that outlast two runs")
    finally:
        runner.terminate()
        runner.wait(40)
