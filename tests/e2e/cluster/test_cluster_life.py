"""A cluster without a database server, from Scheduler0's first steps to its move into a file.

Founding a cluster is slow, so one test takes it through all stages. Each stage is a function that
checks one subject, and leaves the cluster with the jobs `a`, `b` and `c`, which run every second.

A `ClusterMachine` is a directory whose node has its own copy of the database. Its `run` executes a
command, and `ok` calls the API; both retry while the cluster elects a leader, and fail on other
errors. `launch` starts a command in the background. A *voter* is a member of the database cluster.
"""

import json
import re
import shutil
from pathlib import Path

import pytest
from scheduler0 import NewAPIClientWithAccount

from everbell.cli.messages import EXIT_CONFLICT, EXIT_OK, EXIT_UNREACHABLE, EXIT_USAGE
from support.callers.scheduler0 import example_program
from support.processes.cluster_machine import ClusterMachine, write_scheduler0_configs
from support.processes.free_ports import free_port
from support.processes.nodes import until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(400), pytest.mark.requires("rqlite")]

JOBS = ("a", "b", "c")
TEMPORARY_REFUSALS = (EXIT_CONFLICT, EXIT_UNREACHABLE)
"""Exit codes after which a command is repeated, because the cluster is still settling."""


@pytest.mark.deep
def test_a_cluster_is_founded_restored_resized_and_moved(tmp_path: Path) -> None:
    machines = [ClusterMachine(tmp_path / str(number)) for number in range(4)]
    *founders, fourth = machines
    try:
        scheduler0s_first_steps_found_a_cluster(founders)
        waiting_retries_do_not_block_callbacks(founders, tmp_path / "program.log")
        a_restore_on_one_machine_reaches_the_others(founders)
        stopping_all_nodes_at_once_lets_a_run_finish(founders)
        a_fourth_machine_joins(founders, fourth)
        a_stopped_machine_is_reported_and_can_be_removed(founders, fourth)
        the_database_moves_to_a_file(founders, removed=fourth)
    finally:
        for machine in machines:
            machine.close()


def job_every_second(name: str) -> dict[str, object]:
    return {"name": name, "spec": "@every 1s", "action": {"kind": "command", "argv": ["true"]}}


def scheduler0s_first_steps_found_a_cluster(founders: list[ClusterMachine]) -> None:
    first, _, third = founders

    # Each machine gets Scheduler0's `config.yml`, and the same secret key.
    for machine in founders:
        machine.run("config init")
    write_scheduler0_configs(founders)
    secret_key = "ab" * 32
    init = f"credential init --username us --password our-password --secret-key {secret_key}"
    for machine in founders:
        machine.run(init)

    # A credential can be created before any node runs. Its secret isn't written to `.everbell`.
    credential = json.loads(first.run("create credential --exec --json"))["data"]
    key, secret = credential["api_key"], credential["api_secret"]
    assert secret not in (first.directory / ".everbell").read_text()

    # The nodes start, and each one accepts a job with that credential.
    for machine in founders:
        machine.headers = {"x-api-key": key, "x-secret-key": secret}
        machine.launch("start")
    assert "credential" in first.run("--help")
    for machine, name in zip(founders, JOBS, strict=True):
        until(machine.ready, 30, "the node is ready")
        machine.ok("POST", "/jobs", job_every_second(name))

    # Each node lists all three jobs, and serves Scheduler0's own client. The jobs run.
    for machine in founders:
        machine.await_jobs(*JOBS)
        client = NewAPIClientWithAccount(f"http://127.0.0.1:{machine.port}", "v1", key, secret, "1")
        projects = until(client.list_projects, 30, "Scheduler0's client lists the projects")
        assert projects["data"]["total"] == 1
    third.await_run()


def waiting_retries_do_not_block_callbacks(founders: list[ClusterMachine], log: Path) -> None:
    first, second, _ = founders

    def count_waiting_retries() -> int:
        return sum(run["attempt"] > 1 for run in first.ok("GET", "/runs?state=claimed"))

    # Six jobs call a closed port, and wait ten minutes for their retries. With Scheduler0's
    # `MaxQueue: 1`, that is more retries than there are places in all queues.
    closed_port = {"kind": "http", "url": f"http://127.0.0.1:{free_port()}/"}
    failing = {"action": closed_port, "retry": {"max": 3, "delay": 600}}
    first.ok("POST", "/jobs", [job_every_second(f"down{number}") | failing for number in range(6)])
    until(lambda: count_waiting_retries() >= 6, 30, "six retries wait")

    # A program that was written for Scheduler0 still gets its callbacks.
    with example_program(second, log) as called_slots:
        until(lambda: len(set(called_slots())) >= 3, 30, "three callbacks have arrived")

    added_ids = [str(job["id"]) for job in first.ok("GET", "/jobs") if job["name"] not in JOBS]
    first.run(f"job delete {' '.join(added_ids)} --yes")


def a_restore_on_one_machine_reaches_the_others(founders: list[ClusterMachine]) -> None:
    first, second, third = founders
    first.run("backup ../saved.db")
    first.ok("POST", "/jobs", job_every_second("later"))

    second.run("restore ../saved.db --yes")

    third.await_jobs(*JOBS)  # without `later`
    third.await_run()


def stopping_all_nodes_at_once_lets_a_run_finish(founders: list[ClusterMachine]) -> None:
    first = founders[0]
    slow = {"name": "slow", "action": {"kind": "command", "argv": ["sleep", "4"]}}
    job_id = first.ok("POST", "/jobs", slow)["id"]
    first.ok("POST", f"/jobs/{job_id}/runs", {})
    until(lambda: first.ok("GET", f"/runs?job={job_id}&state=running"), 30, "the run has started")

    # All nodes shut down cleanly, although the last one needs the databases of the others.
    for machine in founders:
        machine.process.terminate()
    for machine in founders:
        assert machine.process.wait(120) == EXIT_OK
        assert "could not return claims" not in machine.log()
        assert "another node takes over" not in machine.log()

    # After a restart, the database has the result of the run.
    for machine in founders:
        machine.launch("start")
    for machine in founders:
        until(machine.ready, 30, "the node is ready")
    [run] = first.ok("GET", f"/runs?job={job_id}")
    assert run["state"] == "succeeded"

    first.run("job delete slow --yes")


def a_fourth_machine_joins(founders: list[ClusterMachine], fourth: ClusterMachine) -> None:
    first = founders[0]
    shutil.copy(first.directory / ".everbell", fourth.directory)
    fourth.headers = first.headers
    del fourth.env["EVERBELL_SERVER_PORT"]  # `--port` must set it
    members = [machine.address for machine in founders]

    fourth.launch("node", "join", *members, "--address", fourth.address, "--port", str(fourth.port))

    until(fourth.ready, 30, "the new node is ready")
    first.await_voters(4)
    until(lambda: first.replication()["may_fail"] == 1, 30, "one of four machines may fail")
    assert first.replication()["leader"] in {"node-1", "node-2", "node-3", fourth.address}
    fourth.await_jobs(*JOBS)


def a_stopped_machine_is_reported_and_can_be_removed(
    founders: list[ClusterMachine], fourth: ClusterMachine
) -> None:
    first = founders[0]

    # With one of four machines stopped, no further one may fail.
    assert fourth.stop() == EXIT_OK
    until(lambda: first.replication()["unreachable"] == [fourth.address], 30, "it is unreachable")
    assert re.search(r"MAY FAIL +0\n", first.run("cluster status"))

    # Its removal leaves a cluster of three.
    first.run(f"node remove {fourth.address}", again=TEMPORARY_REFUSALS)
    first.await_voters(3)


def start_only_the_database(machine: ClusterMachine) -> None:
    machine.launch("start", "--database-only")
    until(lambda: "no jobs run here" in machine.log(), 30, "the database has started")


def the_database_moves_to_a_file(founders: list[ClusterMachine], removed: ClusterMachine) -> None:
    first, second, third = founders

    # All machines restart without jobs. The removed one joins again, instead of acting alone.
    for machine in founders:
        machine.run("stop")
        start_only_the_database(machine)
    start_only_the_database(removed)
    first.await_voters(4)

    # After the move, a node refuses to start on the cluster's database.
    first.run("migrate --to sqlite:///everbell.db", again=TEMPORARY_REFUSALS)
    first.run("stop")
    first.launch("start")
    assert first.process.wait(120) == EXIT_USAGE
    assert "was moved to sqlite:///" in first.log()

    # The other machines can be stopped, although the last two have no majority.
    for machine in (second, third, removed):
        machine.run("stop")

    # Without the cluster's settings, the first machine runs the same jobs from the file.
    (first.directory / "config.yml").unlink()
    first.launch("start")
    until(first.ready, 30, "the node is ready")
    first.await_jobs(*JOBS)
    first.await_run()
