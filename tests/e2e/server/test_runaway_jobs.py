"""Jobs that want too much memory, on a real node and a real agent."""

import os
import shlex
import sys
from contextlib import closing

import pytest

from support.machines.memory_cgroup import memory_cgroup
from support.processes.agents import AgentProcess, as_admin
from support.processes.nodes import STEADY_NODE, until

pytestmark = pytest.mark.timeout(300)

MIB = 1 << 20
OVER_LIMIT = "used more than 128 MiB of memory ("
PATIENT_NODE = STEADY_NODE.replace("lease = 10", "lease = 120")
"""Before the kernel kills a process, all processes of the group may stall."""
FUNCTIONS = """
import time

def hold():
    data = b"x" * (200 << 20)
    time.sleep(900)
"""


def holding(mib):
    """Return the words of a program that holds memory until it is killed."""
    code = f"import time; data = b'x' * ({mib} << 20); time.sleep(900)"
    return [sys.executable, "-I", "-S", "-c", code]


def start(node, name, action, **fields):
    if isinstance(action, list):
        action = {"kind": "command", "argv": action, "cwd": "/"}
    node.make("/jobs", {"name": name, "action": action, **fields})
    node.make(f"/jobs/{name}/runs", {})


def ended_run(node, name):
    [run] = until(lambda: node.runs(f"&job={name}&state=succeeded,failed"), 30, f"{name} ends")
    return run


@pytest.fixture
def small_node(new_node):
    """A running node that shares 300 MiB with its jobs."""
    node = new_node(config=PATIENT_NODE)
    with memory_cgroup(300 * MIB) as enter_group:
        node.start(enter_group)
        yield node


@pytest.mark.requires("root", "memory-cgroup")
def test_why_says_that_the_kernel_has_killed_a_job(small_node):
    start(small_node, "greedy", holding(700))

    assert ended_run(small_node, "greedy")["error"] == "killed for lack of memory"
    assert "killed for lack of memory" in " ".join(small_node.cli("why", "greedy").split())


@pytest.mark.requires("root", "memory-cgroup")
def test_many_small_workers_harm_neither_the_node_nor_the_job_beside_them(small_node, tmp_path):
    os.mkfifo(tmp_path / "gate")
    start(small_node, "harmless", ["cat", str(tmp_path / "gate")])

    # Each worker is smaller than the node. `wait -n` ends the run when the first one is killed.
    with (tmp_path / "gate").open("w"):
        pool = f"for _ in $(seq 12); do {shlex.join(holding(30))} & done; wait -n"
        start(small_node, "pool", ["bash", "-c", pool], leftovers="stop")
        assert ended_run(small_node, "pool")["error"] == "exit code 137: killed for lack of memory"

    harmless = ended_run(small_node, "harmless")
    assert harmless["state"] == "succeeded"
    assert harmless["attempt"] == 1
    assert small_node.process.poll() is None


def test_a_limit_stops_a_script_whatever_its_exit_code(new_node):
    node = new_node()
    node.start()
    script = {"kind": "script", "text": f"#!/bin/sh\n{shlex.join(holding(200))}; echo finished"}

    start(node, "script", script, max_memory="128M", expect={"codes": [0, 137]})

    assert ended_run(node, "script")["error"].startswith(OVER_LIMIT)


def test_a_limit_stops_a_python_subprocess(new_node):
    node = new_node(config=f'{STEADY_NODE}[python]\nallow = ["functions"]\n')
    (node.directory / "functions.py").write_text(FUNCTIONS)
    node.start(f"export PYTHONPATH={node.directory}:$PYTHONPATH")
    action = {"kind": "python", "function": "functions:hold", "mode": "subprocess"}

    start(node, "function", action, max_memory="128M")

    assert ended_run(node, "function")["error"].startswith(OVER_LIMIT)


def test_a_limit_stops_a_command_on_an_agent(new_node, tmp_path):
    node = as_admin(new_node())
    node.start()
    with closing(AgentProcess(node, tmp_path / "web1")) as agent:
        agent.start()

        start(node, "remote", holding(200), max_memory="128M", run_on="host=web1")

        assert ended_run(node, "remote")["error"].startswith(OVER_LIMIT)
