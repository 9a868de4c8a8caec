"""An installation grows: a hurried person only changes the setting, and then types the advice."""

from __future__ import annotations

import json
import re
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.processes import program
from support.processes.cluster_machine import ClusterMachine, write_scheduler0_configs
from support.processes.nodes import until
from support.servers.inbox import MailServer
from support.servers.postgres_server import PostgresServer

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(300)]
needs_rqlite = pytest.mark.requires("rqlite")
SECRET = "swordfish"
SECOND_US = 1_000_000


@pytest.fixture
def mail(tmp_path: Path, three: list[ClusterMachine]) -> Iterator[MailServer]:
    server = MailServer(tmp_path / "inbox")
    for machine in three:
        machine.env |= {
            "EVERBELL_NOTIFICATIONS_SENDER": "cron@example.com",
            "EVERBELL_NOTIFICATIONS_SMTP_HOST": "127.0.0.1",
            "EVERBELL_NOTIFICATIONS_SMTP_PORT": str(server.port),
            "EVERBELL_NOTIFICATIONS_SMTP_ENCRYPTION": "none",
        }
    server.start()
    yield server
    server.stop()


@pytest.fixture
def three(tmp_path: Path) -> Iterator[list[ClusterMachine]]:
    machines = [ClusterMachine(tmp_path / str(number)) for number in range(3)]
    yield machines
    for machine in machines:
        machine.close()


def start(*machines: ClusterMachine) -> None:
    for machine in machines:
        machine.launch("start")
    for machine in machines:
        until(machine.ready, 30, "ready")


def stop(*machines: ClusterMachine) -> None:
    for machine in machines:
        machine.process.terminate()
    for machine in machines:
        assert machine.process.wait(120) == 0, machine.log()


def refused_start(machine: ClusterMachine) -> str:
    done = program.run(["start"], machine.directory, machine.env)
    assert done.returncode == 2, done.stderr
    return done.stderr


def advised_commands(message: str) -> list[str]:
    return re.findall("`everbell (.*?)`", message)


def create_key(machine: ClusterMachine) -> dict[str, str]:
    key = json.loads(machine.run("create credential --json"))["data"]
    return {"x-api-key": key["api_key"], "x-secret-key": key["api_secret"]}


def set_members(*machines: ClusterMachine) -> None:
    members = json.dumps([machine.address for machine in machines])
    for machine in machines:
        config = f'[cluster]\nmembers = {members}\naddress = "{machine.address}"\n'
        (machine.directory / "everbell.toml").write_text(config)


def move_to_cluster(machines: list[ClusterMachine], advice: str) -> None:
    on_each, on_first, *_ = advised_commands(advice)
    for machine in machines:
        machine.launch(*on_each.split())
    for machine in machines:
        until(lambda machine=machine: "no jobs run here" in machine.log(), 30, "its database")
    machines[0].run(on_first)
    stop(*machines)
    start(*machines)


class Installation:
    """A stopped node on SQLite, with jobs, an alert, a secret and history."""

    def __init__(self, machine: ClusterMachine, mail: MailServer) -> None:
        self.starts = machine.directory / "starts.log"
        self.mail = mail
        machine.run("init")
        machine.headers = self.headers = create_key(machine)
        start(machine)
        machine.ok("PUT", "/secrets/TOKEN", {"value": SECRET})
        script = 'echo "$EVERBELL_RUN_ID $TOKEN" >> "$0"'
        tick = {
            "name": "tick",
            "schedule": "@every 1s",
            "action": {
                "kind": "command",
                "argv": ["sh", "-c", script, str(self.starts)],
                "env": {"TOKEN": "${secret.TOKEN}"},
            },
            "misfire": {"policy": "all", "window": 600, "max_catch_up": 1000},
            "overlap": "allow",
        }
        self.tick_id = machine.ok("POST", "/jobs", tick)["id"]
        failing = {"name": "failing", "action": {"kind": "command", "argv": ["false"]}}
        self.failing_id = machine.ok("POST", "/jobs", failing)["id"]
        machine.run("alert create ops --on failure --to ops@example.com")
        self.history = until(lambda: self._successes(machine), 30, "a run")
        self.job_names = [job["name"] for job in machine.ok("GET", "/jobs")]
        stop(machine)

    def _successes(self, machine: ClusterMachine) -> set[str]:
        return {run["id"] for run in machine.runs(f"&job={self.tick_id}&state=succeeded")}

    def assert_continues_on(self, *machines: ClusterMachine) -> None:
        for machine in machines:
            machine.headers = self.headers
            machine.await_jobs(*self.job_names)
            assert "weren't moved" not in machine.log()
        last = machines[-1]
        first_us = int(min(self.history).split("-")[1])
        slots = range(first_us, int(time.time() + 2) * SECOND_US, SECOND_US)
        due = {f"{self.tick_id}-{slot_us}" for slot_us in slots}
        until(lambda: due <= self._successes(last), 30, "every slot has succeeded")

        last.ok("POST", f"/jobs/{self.failing_id}/runs", {})
        assert "failing" in self.mail.wait(1)[0]["subject"]
        machines[0].run("verify")

        starts = self.starts.read_text().splitlines()
        assert len(starts) == len(set(starts)), "a slot ran twice"
        assert {f"{run_id} {SECRET}" for run_id in due} <= set(starts)


def test_a_directory_grows_to_postgresql(
    three: list[ClusterMachine], mail: MailServer, postgres_server: PostgresServer
):
    machine = three[0]
    installation = Installation(machine, mail)
    machine.env["EVERBELL_DATABASE_URL"] = postgres_server.url(postgres_server.new_database())

    machine.run(advised_commands(refused_start(machine))[0])
    start(machine)

    installation.assert_continues_on(machine)


@needs_rqlite
def test_a_directory_grows_to_three_nodes(three: list[ClusterMachine], mail: MailServer):
    first, *others = three
    installation = Installation(first, mail)
    set_members(*three)
    for machine in others:
        shutil.copy(first.directory / ".everbell", machine.directory)
        machine.launch("start")
        until((machine.directory / "cluster").exists, 30, "it waits for the first machine")

    advice = refused_start(first)
    assert "stop all nodes" in advice
    stop(*others)
    move_to_cluster(three, advice)

    installation.assert_continues_on(*three)


@needs_rqlite
def test_a_cluster_starts_empty_on_purpose(three: list[ClusterMachine]):
    machine = three[0]
    machine.run("init")
    machine.run("job create invoice --every 1h -- true")
    set_members(machine)

    machine.run(advised_commands(refused_start(machine))[-1])
    start(machine)

    assert "invoice" not in machine.run("job list")
    assert machine.log().count("everbell.db weren't moved") == 1


def type_scheduler0_commands(machine: ClusterMachine) -> dict[str, str]:
    machine.run("config init")
    machine.run("credential init --username us --password our-password --secret-key " + "ab" * 32)
    return create_key(machine)


@needs_rqlite
def test_the_steps_of_scheduler0_in_their_order_form_one_cluster(three: list[ClusterMachine]):
    keys = [type_scheduler0_commands(machine) for machine in three]
    write_scheduler0_configs(three)

    start(*three)

    three[0].run("job create invoice --every 1h -- true")
    for machine in three:
        assert machine.log().count("no effect") == 1
        for key in keys:
            machine.headers = key
            machine.await_jobs("invoice")


@needs_rqlite
def test_the_note_about_ignored_replicas_leads_to_one_cluster(three: list[ClusterMachine]):
    first = three[0]
    keys = [type_scheduler0_commands(machine) for machine in three]
    first.run("job create invoice --every 1h -- true")
    write_scheduler0_configs(three)
    start(first)
    note = re.search("`Replicas` is ignored.*", first.log())[0]
    assert "`Replicas` is ignored" in program.run(["doctor"], first.directory, first.env).stdout

    stop(first)
    config = first.directory / "config.yml"
    replacement = re.search("with `(.*?)`", note)[1]
    config.write_text(config.read_text().partition("Replicas:")[0] + replacement)
    move_to_cluster(three, note)

    for machine in three:
        machine.headers = keys[0]
        machine.await_jobs("invoice")


@needs_rqlite
def test_a_key_that_a_cluster_took_over_stays_revoked(three: list[ClusterMachine]):
    machine = three[0]
    machine.env["EVERBELL_SECRET_KEY"] = "ab" * 32  # so no secrets file records the first start
    machine.run("init")
    machine.headers = create_key(machine)
    set_members(machine)
    start(machine)
    assert machine.call("GET", "/jobs")[0] == 200

    machine.run(f"credential revoke {machine.headers['x-api-key']} --yes")
    stop(machine)
    start(machine)

    assert machine.call("GET", "/jobs")[0] == 401
