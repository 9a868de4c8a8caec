"""Real nodes and commands on a machine whose clock differs from that of their PostgreSQL.

The test and the database have the right time. `tests/sim/test_clock_differences.py` has the rule.
"""

import json
import os
import subprocess
import sys
import time
from contextlib import closing
from datetime import datetime
from functools import partial

import pytest

from support.effort import deep_except
from support.processes.nodes import STEADY_NODE, until
from support.processes.shifted_clock import ShiftedClock
from support.servers.postgres_server import OTHER_MACHINE
from support.versions.releases import PREVIOUS, ReleasedNode

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(300)]

HOUR_S = 3600
TICK = {
    "name": "tick",
    "schedule": "@every 1s",
    "action": {"kind": "command", "argv": ["true"]},
    "overlap": "allow",
}


@pytest.fixture
def url(postgres_server):
    return postgres_server.url(postgres_server.new_database(), host=OTHER_MACHINE)


def shifted_variables(tmp_path, *, ahead_s):
    clock = ShiftedClock(tmp_path)
    clock.set_ahead(ahead_s)
    return clock.variables


def start_with(node, variables):
    with pytest.MonkeyPatch.context() as patch:
        for name, value in variables.items():
            patch.setenv(name, value)
        node.start()


def type_with(variables, node, *words):
    """Run a command in a new Python, which loads the shifted clock. Return all of its output."""
    done = subprocess.run(
        [sys.executable, "-m", "everbell", *words],
        cwd=node.directory, env=os.environ | variables,
        capture_output=True, text=True, timeout=100, check=False,
    )  # fmt: skip
    return " ".join((done.stdout + done.stderr).split())


def succeeded(node):
    return node.runs("&state=succeeded")


@pytest.mark.deep
def test_commands_on_a_machine_that_is_ahead_agree_with_its_node(new_node, url, tmp_path):
    an_hour_ahead = shifted_variables(tmp_path, ahead_s=HOUR_S)
    node = new_node(config=f'{STEADY_NODE}[database]\nurl = "{url}"\n')
    start_with(node, an_hour_ahead)

    typed = partial(type_with, an_hour_ahead, node)

    # A requested run starts at once, and `why` names the difference.
    typed("job", "create", "backup", "--", "true")
    typed("job", "run", "backup")
    until(lambda: succeeded(node), 20, "the run has ended")
    assert "is 1h ahead of the database's" in typed("why", "backup")

    # The node is up, with a warning.
    status = typed("status")
    assert "1 up" in status
    assert "jobs run by the earlier time" in status
    diagnosis = typed("doctor")
    assert "1 up" in diagnosis
    assert "the database server's clock differs by -3" in diagnosis
    _, readiness = node.call("GET", "/readyz")
    assert readiness["data"]["notes"][0].startswith("clock: off by +3")


def test_a_job_from_before_the_start_of_a_node_that_is_ahead_runs(new_node, url, tmp_path):
    an_hour_ahead = shifted_variables(tmp_path, ahead_s=HOUR_S)
    node = new_node(config=f'{STEADY_NODE}[database]\nurl = "{url}"\n')
    type_with(an_hour_ahead, node, "job", "create", "tick", "--every", "1s", "--", "true")

    start_with(node, an_hour_ahead)

    until(lambda: succeeded(node), 20, "the job has run")


@pytest.fixture
def tunnel_url(postgres_server):
    """The server takes this client for a local one, so a node doesn't compare the clocks."""
    return postgres_server.url(postgres_server.new_database())


@pytest.mark.parametrize("is_node_up", [True, False], ids=["beside the node", "before its start"])
def test_a_new_job_does_not_begin_in_the_past_of_its_node(
    new_node, tunnel_url, tmp_path, is_node_up
):
    an_hour_ahead = shifted_variables(tmp_path, ahead_s=HOUR_S)
    node = new_node(config=f'{STEADY_NODE}[database]\nurl = "{tunnel_url}"\n')
    if is_node_up:
        start_with(node, an_hour_ahead)
    before_s = time.time() + HOUR_S

    type_with(an_hour_ahead, node, "job", "create", "bill", "--every", "1m", "--", "true")

    job = json.loads(node.cli("job", "get", "bill", "--json"))["data"]
    assert datetime.fromisoformat(job["created_at"]).timestamp() >= int(before_s)


def test_a_killed_node_that_kept_its_own_time_is_not_shown_as_up(new_node, tunnel_url, tmp_path):
    an_hour_ahead = shifted_variables(tmp_path, ahead_s=HOUR_S)
    node = new_node(config=f'{STEADY_NODE}[database]\nurl = "{tunnel_url}"\n')
    start_with(node, an_hour_ahead)

    node.kill()

    until(lambda: "0 of 1 up" in type_with(an_hour_ahead, node, "status"), 60, "it is dead")


def test_a_machine_that_is_behind_accepts_a_relative_time(new_node, url, tmp_path):
    an_hour_behind = shifted_variables(tmp_path, ahead_s=-HOUR_S)
    node = new_node(config=f'{STEADY_NODE}[database]\nurl = "{url}"\n')

    type_with(an_hour_behind, node, "hold", "all", "--until", "10m", "--reason", "moving")

    assert "moving" in node.cli("hold", "list")


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("ahead_s", [HOUR_S, -HOUR_S], ids=["ahead", "behind"])
@pytest.mark.parametrize("way", ["database", "server"])
def test_relative_times_count_from_the_nodes_time(new_node, url, tmp_path, ahead_s, way):
    node = new_node(config=f'{STEADY_NODE}[database]\nurl = "{url}"\n')
    node.start()
    node.cli("job", "create", "backup", "--", "true")
    variables = shifted_variables(tmp_path, ahead_s=ahead_s)
    if way == "server":
        variables |= {
            "EVERBELL_SERVER": f"http://127.0.0.1:{node.port}",
            "EVERBELL_API_KEY": node.headers["x-api-key"],
            "EVERBELL_API_SECRET": node.headers["x-secret-key"],
        }
    typed = partial(type_with, variables, node)
    before_s = time.time()

    typed("job", "run", "backup", "--at", "30m")
    typed("hold", "job", "backup", "--until", "30m")
    typed("job", "create", "once", "--at", "30m", "--", "true")

    [run] = json.loads(node.cli("run", "list", "--future", "--json"))["data"]
    [hold] = json.loads(node.cli("hold", "list", "--json"))["data"]
    once = json.loads(node.cli("job", "get", "once", "--json"))["data"]
    for at in (run["slot"], hold["until"], once["next_run"]):
        counted_from_s = datetime.fromisoformat(at).timestamp() - 30 * 60
        assert before_s - 3 <= counted_from_s <= time.time() + 1


@pytest.mark.parametrize("ahead_s", deep_except([HOUR_S], among=[HOUR_S, -HOUR_S]))
def test_a_wrong_clock_beside_the_previous_release_repeats_no_run(url, tmp_path, ahead_s):
    with closing(ReleasedNode(PREVIOUS, tmp_path / "cluster", url)) as old:
        with closing(old.sibling()) as new:
            old.start()
            start_with(new, shifted_variables(tmp_path, ahead_s=ahead_s))
            old.make("/jobs", TICK)

            # That is longer than a lease.
            until(lambda: len(succeeded(old)) >= 15, 30, "fifteen runs")

            runs = succeeded(old)
            _, nodes = old.call("GET", "/api/v1/nodes")

    slots_s = [datetime.fromisoformat(run["slot"]).timestamp() for run in runs]
    assert max(slots_s) <= time.time()
    assert {run["attempt"] for run in runs} == {1}
    assert [node["state"] for node in nodes["data"]] == ["up", "up"]
