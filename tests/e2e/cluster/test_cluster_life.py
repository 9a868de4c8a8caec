"""A cluster without a database server, from Scheduler0's first steps to its move into a file."""

from __future__ import annotations

import json
import re
import shutil
from pathlib import Path

import pytest
from scheduler0 import NewAPIClientWithAccount

from support.callers.scheduler0 import example_program
from support.processes.cluster_machine import ClusterMachine, write_scheduler0_configs
from support.processes.free_ports import free_port
from support.processes.nodes import until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(400), pytest.mark.requires("rqlite")]


def job(name: str) -> dict[str, object]:
    return {"name": name, "spec": "@every 1s", "action": {"kind": "command", "argv": ["true"]}}


def test_a_cluster_is_founded_restored_resized_and_moved(tmp_path: Path) -> None:
    *three, fourth = machines = [ClusterMachine(tmp_path / str(number)) for number in range(4)]
    try:
        _follow_scheduler0(three)
        _call_back_beside_dead_targets(three, tmp_path)
        _back_up_and_restore(*three)
        _stop_all_at_once(three)
        _add_and_remove(three, fourth)
        _move_to_a_file(three, fourth)
    finally:
        for one in machines:
            one.close()


def _follow_scheduler0(three: list[ClusterMachine]) -> None:
    for one in three:
        one.run("config init")
    write_scheduler0_configs(three)
    for one in three:
        one.run("credential init --username us --password our-password --secret-key " + "ab" * 32)
    made = json.loads(three[0].run("create credential --json"))["data"]
    key, secret = made["api_key"], made["api_secret"]
    assert secret not in (three[0].directory / ".everbell").read_text()
    for one in three:
        one.headers = {"x-api-key": key, "x-secret-key": secret}
        one.launch("start")
    assert "credential" in three[0].run("--help")
    for one, name in zip(three, "abc", strict=True):
        until(one.ready, 30, "ready")
        one.ok("POST", "/jobs", job(name))
    for one in three:
        one.await_jobs("a", "b", "c")
        client = NewAPIClientWithAccount(f"http://127.0.0.1:{one.port}", "v1", key, secret, "1")
        assert until(client.list_projects, 30, "its client")["data"]["total"] == 1
    three[2].await_run()


def _call_back_beside_dead_targets(three: list[ClusterMachine], folder: Path) -> None:
    """With `MaxQueue: 1`, there are more waiting retries than places in all queues."""
    first, down = three[0], {"kind": "http", "url": f"http://127.0.0.1:{free_port()}/"}
    names = [f"down{number}" for number in range(6)]
    failing = {"action": down, "retry": {"max": 3, "delay": 600}}
    first.ok("POST", "/jobs", [job(name) | failing for name in names])

    def retries() -> int:
        return sum(run["attempt"] > 1 for run in first.ok("GET", "/runs?state=claimed"))

    until(lambda: retries() >= len(names), 30, "the retries")
    with example_program(three[1], folder / "program.log") as slots:
        until(lambda: len(set(slots())) >= 3, 30, "three callbacks")
    added = [str(job["id"]) for job in first.ok("GET", "/jobs") if len(job["name"]) > 1]
    first.run(f"job delete {' '.join(added)} --yes")


def _back_up_and_restore(
    first: ClusterMachine, second: ClusterMachine, third: ClusterMachine
) -> None:
    first.run("backup ../saved.db")
    first.ok("POST", "/jobs", job("later"))
    second.run("restore ../saved.db --yes")
    third.await_jobs("a", "b", "c")
    third.await_run()


def _stop_all_at_once(three: list[ClusterMachine]) -> None:
    """The last node to end needs the databases of the others."""
    slow = {"name": "slow", "action": {"kind": "command", "argv": ["sleep", "4"]}}
    first, job_id = three[0], three[0].ok("POST", "/jobs", slow)["id"]
    first.ok("POST", f"/jobs/{job_id}/runs", {})
    until(lambda: first.ok("GET", f"/runs?job={job_id}&state=running"), 30, "its start")
    for one in three:
        one.process.terminate()
    for one in three:
        assert one.process.wait(120) == 0
        assert "could not return claims" not in one.log()
        assert "another node takes over" not in one.log()
    for one in three:
        one.launch("start")
    for one in three:
        until(one.ready, 30, "ready")
    assert [run["state"] for run in first.ok("GET", f"/runs?job={job_id}")] == ["succeeded"]
    first.run("job delete slow --yes")


def _add_and_remove(three: list[ClusterMachine], new: ClusterMachine) -> None:
    first = three[0]
    shutil.copy(first.directory / ".everbell", new.directory)
    new.headers = first.headers
    del new.env["EVERBELL_SERVER_PORT"]
    members = (one.address for one in three)
    new.launch("node", "join", *members, "--address", new.address, "--port", str(new.port))
    until(new.ready, 30, "ready")
    first.await_voters(4)
    until(lambda: first.replication()["may_fail"] == 1, 30, "three of four are needed")
    assert first.replication()["leader"] in {"node-1", "node-2", "node-3", new.address}
    new.await_jobs("a", "b", "c")
    assert new.stop() == 0
    until(lambda: first.replication()["unreachable"] == [new.address], 30, "it is missing")
    assert re.search(r"MAY FAIL +0\n", first.run("cluster status"))
    first.run(f"node remove {new.address}", again=(6, 7))
    first.await_voters(3)


def _move_to_a_file(three: list[ClusterMachine], removed: ClusterMachine) -> None:
    first = three[0]
    for one in (*three, removed):
        if one is not removed:
            one.run("stop")
        one.launch("start", "--database-only")
        until(lambda one=one: "no jobs run here" in one.log(), 30, "its database")
    first.await_voters(4)  # a removed machine that comes back doesn't act alone
    first.run("migrate --to sqlite:///everbell.db", again=(6, 7))
    first.run("stop")
    first.launch("start")
    assert first.process.wait(120) == 2
    assert "was moved to sqlite:///" in first.log()
    for one in (*three[1:], removed):
        one.run("stop")  # the last two have no majority
    (first.directory / "config.yml").unlink()
    first.launch("start")
    until(first.ready, 30, "ready")
    first.await_jobs("a", "b", "c")
    first.await_run()
