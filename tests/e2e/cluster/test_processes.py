"""`everbell start --processes`: several nodes on one port that act as one machine."""

import os
import subprocess
import sys
from collections import Counter

import psutil
import pytest

from support.processes import program
from support.processes.nodes import until


def members(node):
    children = psutil.Process(node.process.pid).children()
    return [it for it in children if it.status() != psutil.STATUS_ZOMBIE]


def listed(node):
    return [it for it in node.call("GET", "/api/v1/nodes")[1]["data"] if it["state"] == "up"]


@pytest.fixture
def node(new_node):
    made = new_node()
    with (made.directory / "node.log").open("ab") as log:
        made.process = program.start(["start", "--processes", "2"], made.directory, os.environ, log)
    until(made.ready, 20, "the first process is ready")
    until(lambda: [it["processes"] for it in listed(made)] == [2], 20, "both are one node")
    return made


def test_the_processes_are_one_machine_and_a_dead_one_is_replaced(node):
    action = {"kind": "command", "argv": ["true"]}
    job = {"name": "a", "schedule": "@every 1s", "run_on": "each", "action": action}
    node.make("/api/v1/jobs", job)
    assert listed(node)[0]["notes"] == []
    assert "1 of 1 up" in (status := node.cli("status"))
    assert "2 processes" in status
    first = members(node)[0]
    first.kill()
    until(lambda: len(set(members(node)) - {first}) == 2, 20, "a new process")
    until(lambda: [it["processes"] for it in listed(node)] == [2], 20, "both are up again")
    seen = len(node.runs("&state=succeeded"))
    until(lambda: len(node.runs("&state=succeeded")) > seen + 1, 20, "the job continues")
    assert set(Counter(run["slot"] for run in node.runs()).values()) == {1}
    assert node.log().count("Ctrl-C to stop") == 1
    children = members(node)
    node.cli("stop")
    assert node.process.wait(30) == 0
    assert not any(it.is_running() for it in children)


def test_the_processes_shut_down_if_their_supervisor_is_killed(node):
    children = members(node)
    node.kill()

    def have_ended():
        return not any(it.is_running() and it.status() != psutil.STATUS_ZOMBIE for it in children)

    until(have_ended, 30, "both have shut down")
    assert node.log().count("shutting down") == 2


@pytest.mark.parametrize(
    ("setting", "message"),
    [("telemetry.metrics=true", "can't be used with"), ("execution.user=no-one", "no-one")],
)
def test_an_error_at_the_start_is_printed_once(new_node, setting, message):
    done = program.run(["start", "--processes", "3", "--set", setting], new_node().directory)
    assert done.returncode != 0
    assert [line for line in done.stderr.splitlines() if line.startswith("error:")] == [
        next(line for line in done.stderr.splitlines() if message in line)
    ]


HANGS = """
import os, signal, sys
from everbell.bootstrap import processes
from everbell.config.schema import Execution, Settings

processes.SILENT_S = 1
settings = Settings(execution=Execution(shutdown_grace=0.5, kill_grace=0.5))
member = processes.supervise(1, settings, ".")
if isinstance(member, int):
    sys.exit(member)
signal.signal(signal.SIGTERM, signal.SIG_IGN)
member.reports.notify(*sys.argv[1:])
os.kill(member.supervisor_pid, signal.SIGTERM)
signal.pause()
"""


@pytest.mark.parametrize("reports", [[], ["READY=1"], ["READY=1", "STOPPING=1"]])
def test_a_process_that_hangs_during_a_shutdown_is_killed(reports):
    words = [sys.executable, "-c", HANGS, *reports]
    done = subprocess.run(words, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 137
    assert "doesn't respond; killing it" in done.stderr
