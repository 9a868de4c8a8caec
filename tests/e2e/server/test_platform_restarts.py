"""A platform sends SIGTERM to every process, including those of jobs. No work is lost."""

import json
import os
import signal
import subprocess
import sys
from contextlib import closing

import pytest

from everbell.core.attempts.stop_signals import AFTER_S
from support.offline.loopback_only import python_path
from support.processes.agents import AgentProcess, as_admin
from support.processes.nodes import STEADY_NODE, NodeProcess, terminate_all, until

pytestmark = pytest.mark.timeout(240)

DJANGO_SETTINGS = """
from support.shop.settings import BASE_DIR, DATABASES

SECRET_KEY = "x"
INSTALLED_APPS = ["everbell.django", "slow"]
SCHEDULED_JOBS = {
    "command": {"command": "nap", "schedule": "every 300 days"},
    "function": {
        "function": "slow.management.commands.nap.nap",
        "mode": "subprocess",
        "schedule": "every 300 days",
    },
}
"""
DJANGO_COMMAND = """
import pathlib, time
from django.core.management.base import BaseCommand
from everbell import context

def nap():
    pathlib.Path(f"{context().job}.started").touch()
    time.sleep(600)

class Command(BaseCommand):
    def handle(self, **_):
        nap()
"""


@pytest.fixture
def node(tmp_path):
    with closing(as_admin(NodeProcess(tmp_path / "node"))) as made:
        made.start()
        yield made


def start_job(node, name, trap="-", step="action", **fields):
    """Start a job whose ``step`` waits for SIGTERM, and return the process id of its shell."""
    pid_file = node.directory / f"{name}.pid"
    text = f"trap '{trap}' TERM; echo $$ > {pid_file}; while :; do sleep 0.2; done"
    steps = {"action": {"kind": "command", "argv": ["true"]}}
    steps[step] = {"kind": "command", "argv": ["sh", "-c", text]}
    node.make("/jobs", {"name": name, **steps, **fields})
    if "schedule" not in fields:
        node.make(f"/jobs/{name}/runs", {})
    return int(until(pid_file.read_text, 20, f"{name} runs"))


def results(listing):
    return {run["job"]: (run["state"], run["attempt"]) for run in json.loads(listing)["data"]}


@pytest.mark.parametrize("place", ["node", "agent"])
def test_only_the_runs_that_the_restart_has_killed_are_repeated(node, tmp_path, place):
    with closing(AgentProcess(node, tmp_path / "web1")) as agent:
        worker = agent.start() if place == "agent" else node
        where = {"run_on": "host=web1"} if place == "agent" else {}
        os.kill(start_job(node, "killed-alone", **where), signal.SIGTERM)
        until(lambda: node.runs("&state=failed"), 20, "the run fails")
        start_job(node, "killed", **where)
        start_job(node, "exits-143", "exit 143", **where)
        start_job(node, "check", step="check", schedule="@every 1s", repeat=False, **where)
        start_job(node, "once", delivery="at_most_once", **where)

        terminate_all(worker.process.pid)
        assert worker.process.wait(120) == 0

    assert results(node.cli("run", "list", "--json")) == {
        "killed-alone": ("failed", 1),
        "killed": ("queued", 2),
        "exits-143": ("queued", 2),
        "check": ("queued", 1 if place == "agent" else 2),  # an agent returns it unstarted
        "once": ("failed", 1),
    }


def test_a_job_that_handles_the_signal_keeps_its_result(node):
    start_job(node, "succeeds", "exit 0")
    start_job(node, "fails", "exit 1")
    start_job(node, "accepts-143", "exit 143", expect={"codes": [0, 143]})

    terminate_all(node.process.pid)
    assert node.process.wait(120) == 0

    assert results(node.cli("run", "list", "--json")) == {
        "succeeds": ("succeeded", 1),
        "fails": ("failed", 1),
        "accepts-143": ("succeeded", 1),
    }


def test_a_run_is_repeated_even_if_a_child_of_its_program_cleans_up_for_long(tmp_path):
    patient = STEADY_NODE.replace("_grace = 3.0", "_grace = 60").replace(
        "_grace = 1.0", "_grace = 60"
    )
    with closing(NodeProcess(tmp_path, patient)) as node:
        node.start()
        start_job(node, "slow-child", f"sleep {AFTER_S + 1} & exit 143")

        terminate_all(node.process.pid)
        assert node.process.wait(120) == 0

    assert results(node.cli("run", "list", "--json")) == {"slow-child": ("queued", 2)}


def test_sigusr2_is_not_a_stop_signal(node):
    pid = start_job(node, "killed")

    node.process.send_signal(signal.SIGUSR2)
    os.kill(pid, signal.SIGTERM)
    assert node.process.wait(120) == 0

    assert results(node.cli("run", "list", "--json")) == {"killed": ("failed", 1)}


def test_djangos_runner_repeats_commands_and_subprocess_jobs(tmp_path):
    (tmp_path / "slow_settings.py").write_text(DJANGO_SETTINGS)
    commands = tmp_path / "slow/management/commands"
    commands.mkdir(parents=True)
    (commands / "nap.py").write_text(DJANGO_COMMAND)
    env = os.environ | {
        "DJANGO_SETTINGS_MODULE": "slow_settings",
        "PYTHONPATH": python_path(tmp_path),
        "SHOP_DIR": str(tmp_path),
    }
    program = [sys.executable, "-m", "support.shop.manage"]

    def manage(*words):
        return subprocess.check_output([*program, *words], cwd=tmp_path, env=env)

    manage("migrate")
    with subprocess.Popen([*program, "scheduled_jobs_runner"], cwd=tmp_path, env=env) as runner:
        try:
            for name in ("command", "function"):
                manage("everbell", "job", "run", name)
                until((tmp_path / f"{name}.started").exists, 20, f"{name} runs")

            terminate_all(runner.pid)
            assert runner.wait(120) == 0
        finally:
            runner.kill()

    found = results(manage("everbell", "run", "list", "--json"))
    assert found["command"] == ("queued", 2)
    assert found["function"] == ("queued", 2)
