"""A diamond of jobs on real nodes and an agent, with a failed branch and a killed node."""

import json
from contextlib import ExitStack, closing

import pytest

from support.processes.agents import AgentProcess, as_admin
from support.processes.nodes import STEADY_NODE, NodeProcess, until
from support.servers.rqlite_cluster import RqliteCluster
from support.versions.releases import PREVIOUS, ReleasedNode

pytestmark = pytest.mark.timeout(240)

# Jobs of one request have the same first slot, and these have no second one.
ONCE = {"schedule": "@every 2s", "repeat": False}


def step(log, name, needs=(), *, first="true", wait="1h", **fields):
    text = f'{first} && echo "{name} $EVERBELL_SLOT" >> {log}'
    needed = {"needs": {"jobs": needs, "wait": wait}} if needs else {}
    return {"name": name, "action": {"kind": "script", "text": text}, **ONCE, **needed, **fields}


def ended(node, name, state):
    return until(lambda: node.runs(f"&job={name}&state={state}"), 30, f"{name} has {state}")[0]


def lines(log):
    return [line.split(" ", 1) for line in log.read_text().splitlines()]


@pytest.fixture(params=["sqlite", "postgres", "rqlite"])
def config(request):
    if request.param == "sqlite":
        return STEADY_NODE
    if request.param == "postgres":
        server = request.getfixturevalue("postgres_server")
        url = server.url(server.new_database())
    else:
        cluster = RqliteCluster()
        request.addfinalizer(cluster.close)
        url = cluster.url
    return f'{STEADY_NODE}[database]\nurl = "{url}"\n'


def test_a_diamond_continues_after_a_failed_branch_and_a_killed_node(config, new_node, tmp_path):
    log, fixed = tmp_path / "log", tmp_path / "fixed"
    node = new_node(config=config)
    node.start()
    diamond = [
        step(log, "extract"),
        step(log, "orders", ["extract"]),
        step(log, "stock", ["extract"], first=f"test -e {fixed}"),
        step(log, "report", ["orders", "stock"]),
    ]
    node.make("/jobs", diamond)
    ended(node, "stock", "failed")
    ended(node, "orders", "succeeded")
    with closing(node.sibling()) as other:
        other.start()
        node.kill()  # it has queued the waiting run

        [waiting] = other.runs("&job=report")
        assert waiting["state"] == "queued"
        assert waiting["reason"] == "needs"
        answer = json.loads(other.cli("why", "report", "--json"))["data"]
        assert "waits for `stock` of" in answer["detail"]
        assert "which failed: exit code 1" in answer["detail"]
        assert answer["hint"] == "to continue: everbell failed retry --job stock"
        fixed.touch()
        other.cli(*answer["hint"].partition("everbell ")[2].split(), "--yes")

        assert ended(other, "report", "succeeded")["id"] == waiting["id"]
        assert [name for name, _ in lines(log)] == ["extract", "orders", "stock", "report"]
        assert len({slot for _, slot in lines(log)}) == 1
        assert json.loads(other.cli("verify", "--json"))["data"]["unexplained"] == 0


def test_an_agent_gets_no_run_whose_needs_failed_until_they_are_repaired(tmp_path):
    log, fixed = tmp_path / "log", tmp_path / "fixed"
    with ExitStack() as stack:
        node = stack.enter_context(closing(as_admin(NodeProcess(tmp_path / "node"))))
        node.start()
        stack.enter_context(closing(AgentProcess(node, tmp_path / "web1").start()))
        jobs = [
            step(log, "stock", first=f"test -e {fixed}", run_on="host=web1"),
            step(log, "report", ["stock"], run_on="host=web1", wait="1s"),
        ]
        node.make("/jobs", jobs)
        failed, gave_up = ended(node, "stock", "failed"), ended(node, "report", "failed")
        assert gave_up["reason"] == "needs"
        assert gave_up["started_at"] is None
        assert not log.exists()
        assert node.cli("why", "report").startswith("`report` failed at ")

        node.call("PATCH", "/jobs/report", {"needs": {"wait": "1h"}})
        fixed.touch()
        node.cli("run", "retry", failed["id"], "--downstream")
        done = ended(node, "report", "succeeded")
        assert done["node"][0] == "a"
        assert done["slot"] == failed["slot"]
        assert [name for name, _ in lines(log)] == ["stock", "report"]


def test_a_node_of_the_previous_release_follows_a_wait_that_a_new_node_has_moved(tmp_path):
    with closing(ReleasedNode(PREVIOUS, tmp_path / "cluster")) as old:
        old.start()
        with closing(old.sibling()) as new:
            new.start()
            new.make("/jobs", step(tmp_path / "log", "report", ["stock"]))
            due = ended(new, "report", "queued")["due_at"]
            new.call("PATCH", "/jobs/report", {"needs": {"wait": "2h"}})
            until(lambda: ended(old, "report", "queued")["due_at"] > due, 30, "the wait has moved")
            new.stop()
            old.call("PATCH", "/jobs/report", {"needs": None})
            ended(old, "report", "succeeded")
