"""A Django job starts a process pool, whose workers use the project's models."""

import os
import subprocess
import sys

import pytest

from support.offline.loopback_only import python_path
from support.processes.nodes import until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(240), pytest.mark.xdist_group("django-pools")]

MANAGE = """
import sys
from django.core.management import execute_from_command_line

if __name__ == "__main__":
    execute_from_command_line(sys.argv)
"""
SETTINGS = """
import multiprocessing
multiprocessing.set_forkserver_preload(["__main__", "colorsys"])

SECRET_KEY = "for-tests-only"
INSTALLED_APPS = ["django.contrib.contenttypes", "reports", "everbell.django"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
TASKS = {
    "default": {"BACKEND": "everbell.django.backend.EverbellBackend"},
    "apart": {
        "BACKEND": "everbell.django.backend.EverbellBackend",
        "OPTIONS": {"mode": "subprocess"},
    },
}
SCHEDULED_JOBS = {
    "command": {"command": "report", "args": ["command"]},
    "command-apart": {"command": "report", "args": ["command-apart"], "mode": "subprocess"},
}
"""
JOBS = """
import asyncio, random, sys
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from django.contrib.contenttypes.models import ContentType
from django.tasks import task
from everbell.django import scheduled

def look():
    return f"{ContentType.objects.exists()} {'colorsys' in sys.modules}"

generator = random.Random()

def draw():
    return generator.random()

@scheduled()
def codes():
    drawn = set()
    for _ in range(2):
        with ProcessPoolExecutor(1) as pool:
            drawn.add(pool.submit(draw).result())
    Path("codes").write_text(str(len(drawn)))

def report(name):
    with ProcessPoolExecutor(1) as pool:
        Path(name).write_text(pool.submit(look).result())

@scheduled()
def function():
    report("function")

@scheduled(mode="subprocess")
def apart():
    report("apart")

@scheduled()
async def coroutine():
    await asyncio.to_thread(report, "coroutine")

@task
def enqueued(name):
    report(name)

@task(backend="apart")
def enqueued_apart(name):
    report(name)
"""
COMMAND = """
from django.core.management import BaseCommand
from reports.schedules import report

class Command(BaseCommand):
    def add_arguments(self, parser):
        parser.add_argument("name")

    def handle(self, name, **options):
        report(name)
"""
EXPECTED = "True True"
"""The worker has read a table, and has the module that the project itself preloads."""


class Project:
    def __init__(self, home):
        self.home = home
        env = {**os.environ, "DJANGO_SETTINGS_MODULE": "settings", "PYTHONPATH": python_path(home)}
        self.options = {"cwd": home, "env": env}
        (home / "reports/management/commands").mkdir(parents=True)
        (home / "reports/__init__.py").touch()
        (home / "reports/schedules.py").write_text(JOBS)
        (home / "reports/management/commands/report.py").write_text(COMMAND)
        (home / "settings.py").write_text(SETTINGS)
        (home / "manage.py").write_text(MANAGE)
        self.manage("migrate")

    def manage(self, *words):
        subprocess.run([sys.executable, "manage.py", *words], check=True, **self.options)

    def report(self, name):
        return until((self.home / name).read_text, 60, "the pool's worker has answered")


@pytest.fixture(scope="module")
def with_runner(tmp_path_factory):
    project = Project(tmp_path_factory.mktemp("project"))
    command = [sys.executable, "manage.py", "scheduled_jobs_runner"]
    with subprocess.Popen(command, **project.options) as runner:
        yield project
        runner.terminate()


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("job", ["coroutine", "function", "apart", "command", "command-apart"])
def test_a_job_uses_a_pool(with_runner, job):
    with_runner.manage("everbell", "job", "run", job, "--wait")

    assert with_runner.report(job) == EXPECTED


@pytest.mark.parametrize("task", ["enqueued", "enqueued_apart"])
def test_a_task_uses_a_pool(with_runner, task):
    code = f"from reports.schedules import {task}; {task}.enqueue('{task}')"

    with_runner.manage("shell", "-c", code)

    assert with_runner.report(task) == EXPECTED


def test_workers_do_not_share_a_modules_random_generator(with_runner):
    with_runner.manage("everbell", "job", "run", "codes", "--wait")

    assert with_runner.report("codes") == "2"
