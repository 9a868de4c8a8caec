"""`everbell start --processes`: several nodes on one port that act as one machine.

The started process, `node.process`, is the supervisor. It forks the members, which do the work,
and it replaces a member that dies. The API lists all members as one node.
"""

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
    return [child for child in children if child.status() != psutil.STATUS_ZOMBIE]


def nodes_that_are_up(node):
    _, response = node.call("GET", "/api/v1/nodes")
    return [listed for listed in response["data"] if listed["state"] == "up"]


def is_one_node_with_two_processes(node):
    return [listed["processes"] for listed in nodes_that_are_up(node)] == [2]


def count_successes(node):
    return len(node.runs("&state=succeeded"))


@pytest.fixture
def node(new_node):
    """A supervisor with two members that are up."""
    made = new_node()
    with (made.directory / "node.log").open("ab") as log:
        made.process = program.start(["start", "--processes", "2"], made.directory, os.environ, log)
    until(made.ready, 20, "the first process is ready")
    until(lambda: is_one_node_with_two_processes(made), 20, "both are one node")
    return made


def test_the_processes_are_one_machine_and_a_dead_one_is_replaced(node):
    # This job runs on each machine, so it would run twice if each member counted as one.
    action = {"kind": "command", "argv": ["true"]}
    job = {"name": "a", "schedule": "@every 1s", "run_on": "each", "action": action}
    node.make("/api/v1/jobs", job)

    # The API and the command line show one healthy node.
    listed = nodes_that_are_up(node)[0]
    assert listed["notes"] == []
    status = node.cli("status")
    assert "1 of 1 up" in status
    assert "2 processes" in status

    # A member that is killed is replaced.
    killed = members(node)[0]
    killed.kill()
    until(lambda: len(set(members(node)) - {killed}) == 2, 20, "a new process")
    until(lambda: is_one_node_with_two_processes(node), 20, "both are up again")

    # The job continues, and no slot has run twice.
    successes_before = count_successes(node)
    until(lambda: count_successes(node) >= successes_before + 2, 20, "the job continues")
    runs_per_slot = Counter(run["slot"] for run in node.runs())
    assert max(runs_per_slot.values()) == 1

    # Three members have started by now, but the start message was printed only once.
    assert node.log().count("Ctrl-C to stop") == 1

    # `everbell stop` ends the supervisor and all members.
    last_members = members(node)
    node.cli("stop")
    assert node.process.wait(30) == 0
    survivors = [member for member in last_members if member.is_running()]
    assert survivors == []


def test_the_processes_shut_down_if_their_supervisor_is_killed(node):
    orphans = members(node)

    def is_alive(process):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE

    node.kill()

    until(lambda: not any(map(is_alive, orphans)), 30, "both have shut down")
    assert node.log().count("shutting down") == 2


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        pytest.param("telemetry.metrics=true", "can't be used with", id="unsupported setting"),
        pytest.param("execution.user=no-one", "no-one", id="unknown user"),
    ],
)
def test_an_error_at_the_start_is_printed_once(new_node, setting, message):
    done = program.run(["start", "--processes", "3", "--set", setting], new_node().directory)

    assert done.returncode != 0
    lines = done.stderr.splitlines()
    errors = [line for line in lines if line.startswith("error:")]
    first_line_with_message = next(line for line in lines if message in line)
    assert errors == [first_line_with_message]


KILLED_BY_SIGKILL = 128 + 9
SUPERVISOR_WITH_HANGING_MEMBER = """
import os, signal, sys
from everbell.bootstrap import processes
from everbell.config.schema import Execution, Settings

processes.SILENT_S = 1  # a member that is silent for this long counts as hung
settings = Settings(execution=Execution(shutdown_grace=0.5, kill_grace=0.5))

# This call forks. It returns an exit code in the supervisor, and a Member in the child.
member = processes.supervise(1, settings, ".")
if isinstance(member, int):
    sys.exit(member)

# The member reports its state to the supervisor, starts the shutdown, and hangs.
signal.signal(signal.SIGTERM, signal.SIG_IGN)
member.reports.notify(*sys.argv[1:])
os.kill(member.supervisor_pid, signal.SIGTERM)
signal.pause()
"""


@pytest.mark.parametrize(
    "reports",
    [
        pytest.param([], id="still starting"),
        pytest.param(["READY=1"], id="ready"),
        pytest.param(["READY=1", "STOPPING=1"], id="already stopping"),
    ],
)
def test_a_process_that_hangs_during_a_shutdown_is_killed(reports):
    command = [sys.executable, "-c", SUPERVISOR_WITH_HANGING_MEMBER, *reports]

    supervisor = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)

    assert supervisor.returncode == KILLED_BY_SIGKILL  # it passes on how its member ended
    assert "doesn't respond; killing it" in supervisor.stderr
