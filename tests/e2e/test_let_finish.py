"""`everbell stop --let-finish`: a node finishes its runs beside the one that replaces it."""

import json
import os
import signal

import pytest

from support import program
from support.nodes import STEADY_NODE, until
from support.releases import RELEASES, ReleasedNode
from support.restarts import Gate, output_of

pytestmark = pytest.mark.timeout(240)
SHORT_GRACE = STEADY_NODE.replace("shutdown_grace = 3.0", "shutdown_grace = 0.2")
TRUE = {"kind": "command", "argv": ["true"]}


@pytest.fixture
def step_aside():
    """Let a node step aside, and return its process, which is killed after the test."""
    old = []

    def call(node):
        old.append(node.process)
        node.cli("stop", "--let-finish")
        return node.process

    yield call
    for process in old:
        if process.poll() is None:
            process.kill()
            process.wait(60)


@pytest.mark.parametrize("database", ["sqlite", "postgres"])
def test_runs_finish_while_a_new_node_does_all_else(
    new_node, step_aside, tmp_path, request, database
):
    config = SHORT_GRACE
    if database == "postgres":
        server = request.getfixturevalue("postgres_server")
        config += f'[database]\nurl = "{server.url(server.new_database())}"\n'
    node = new_node(config=config)
    node.start()
    gate = Gate(node, tmp_path)
    node.make("/jobs", {"name": "next", "action": TRUE})
    node.make("/jobs", {"name": "tick", "action": TRUE, "schedule": "@every 1s"})
    backup = gate.start("backup", schedule="@every 1s", overlap="skip", then=[{"job": "next"}])
    retry = {"delivery": "at_least_once", "retry": {"max": 1, "delay": 0}}
    gate.start("flaky", after='[ "$EVERBELL_ATTEMPT" = 2 ] || exit 1', **retry)
    endless = gate.start("endless")

    old = step_aside(node)
    assert "already" in program.run(["stop", "--let-finish"], node.directory).stderr
    assert "0 of 0 up" in node.cli("status")
    old.send_signal(signal.SIGUSR2)
    node.start()
    status = node.cli("status")
    assert "1 of 1 up" in status
    assert "finishing its runs after a restart: " in status
    assert f"running, pid {old.pid}" in status
    assert not any(it["notes"] for it in node.call("GET", "/nodes")[1]["data"])

    [new] = [it["id"] for it in node.call("GET", "/nodes")[1]["data"] if it["state"] == "up"]
    flaky = gate.open("flaky")
    assert (flaky["state"], flaky["attempt"], flaky["node"]) == ("succeeded", 2, new)
    until(lambda: new in {it["node"] for it in node.runs("&job=tick&state=succeeded")}, 20, "slots")
    skipped = len(node.runs("&job=backup&state=skipped"))
    until(lambda: len(node.runs("&job=backup&state=skipped")) > skipped, 20, "no overlap")
    assert [it["id"] for it in node.runs("&job=backup&state=running")] == [backup]

    assert gate.open("backup")["state"] == "succeeded"
    assert output_of(node, backup) == "begun\nended\n"
    until(lambda: node.runs("&job=next&state=succeeded"), 20, "its follower has run")
    node.make(f"/runs/{endless}/cancel", {})
    assert gate.ended(endless)["state"] == "cancelled"
    assert old.wait(60) == 0
    assert "Traceback" not in node.log()
    node.cli("verify")


@pytest.mark.parametrize("has_successor", [True, False])
def test_stop_also_stops_finishing_nodes(new_node, step_aside, tmp_path, has_successor):
    node = new_node(config=SHORT_GRACE)
    node.start()
    run = Gate(node, tmp_path).start("backup")
    old = step_aside(node)
    if has_successor:
        node.start()
    renamed = {**os.environ, "EVERBELL_NODE_HOST": "named-since-the-start"}
    assert program.run(["stop"], node.directory, renamed).returncode == 0
    assert (old.wait(60), node.process.wait(60)) == (0, 0)
    ended = json.loads(node.cli("run", "get", run, "--json"))["data"]
    assert (ended["state"], ended["error"]) == ("failed", "its node shut down before the run ended")
    assert "backup  its last run failed" in node.cli("status")


def test_a_node_of_1_0_does_not_get_the_signal_that_would_kill_it(tmp_path):
    node = ReleasedNode(RELEASES[2], tmp_path / "node")
    node.start()
    try:
        done = program.run(["stop", "--let-finish"], node.directory)
        assert (done.returncode, "it runs an older version" in done.stderr) == (2, True)
        assert node.ready()
    finally:
        node.close()


def test_a_node_with_its_database_in_memory_shuts_down_instead(new_node):
    node = new_node()
    with (node.directory / "everbell.toml").open("a") as config:
        config.write('[database]\nurl = "memory:"\n')
    node.start()
    done = program.run(["stop", "--let-finish"], node.directory)
    assert (done.returncode, "in its memory" in done.stderr) == (2, True)
    node.process.send_signal(signal.SIGUSR2)
    assert node.process.wait(60) == 0
    assert "shutting down" in node.log()
