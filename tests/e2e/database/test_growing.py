"""An installation grows from SQLite to PostgreSQL, or to a cluster with embedded rqlite.

A hurried person only changes the setting, and then types the commands that Everbell advises. The
tests take those commands from the real messages. `three` are three empty machines, and
`machine.run(line)` runs a command of Everbell that must succeed.
"""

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
EXIT_USAGE = 2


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
    """Try to start a node, and return the message with which it refuses."""
    done = program.run(["start"], machine.directory, machine.env)
    assert done.returncode == EXIT_USAGE, done.stderr
    return done.stderr


def advised_commands(message: str) -> list[str]:
    """Return the commands that a message quotes, in their order and without "everbell"."""
    return re.findall("`everbell (.*?)`", message)


def create_key(machine: ClusterMachine) -> dict[str, str]:
    key = json.loads(machine.run("create credential --exec --json"))["data"]
    return {"x-api-key": key["api_key"], "x-secret-key": key["api_secret"]}


def set_members(*machines: ClusterMachine) -> None:
    members = json.dumps([machine.address for machine in machines])
    for machine in machines:
        config = f'[cluster]\nmembers = {members}\naddress = "{machine.address}"\n'
        (machine.directory / "everbell.toml").write_text(config)


def move_to_cluster(machines: list[ClusterMachine], advice: str) -> None:
    """Follow the advice: start only the cluster's database, migrate into it, and restart."""
    start_database, migrate, *_ = advised_commands(advice)
    assert start_database == "start --database-only"
    assert migrate.startswith("migrate --from ")

    for machine in machines:
        machine.launch(*start_database.split())
    for machine in machines:
        until(lambda machine=machine: "no jobs run here" in machine.log(), 30, "its database")
    machines[0].run(migrate)
    stop(*machines)
    start(*machines)


class Installation:
    """A stopped node on SQLite, with jobs, an alert, a secret and history.

    The job `tick` is due every second, and catches up on the slots that it has missed. Each run
    appends its id and the secret to `starts.log`. The job `failing` exists to trigger the alert.
    """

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

    def assert_the_old_key_sees_all_jobs(self, *machines: ClusterMachine) -> None:
        for machine in machines:
            machine.headers = self.headers
            machine.await_jobs(*self.job_names)
            assert "weren't moved" not in machine.log()

    def wait_for_all_ticks(self, machine: ClusterMachine) -> set[str]:
        """Wait for a success in each second from the first tick until now; return the run ids."""
        _job_id, first_slot_us = min(self.history).split("-")
        slots = range(int(first_slot_us), int(time.time() + 2) * SECOND_US, SECOND_US)
        due = {f"{self.tick_id}-{slot_us}" for slot_us in slots}
        until(lambda: due <= self._successes(machine), 30, "every slot has succeeded")
        return due

    def assert_a_failure_is_mailed(self, machine: ClusterMachine) -> None:
        machine.ok("POST", f"/jobs/{self.failing_id}/runs", {})
        first_mail, *_ = self.mail.wait(1)
        assert "failing" in first_mail["subject"]

    def assert_each_ran_once_with_the_secret(self, run_ids: set[str]) -> None:
        starts = self.starts.read_text().splitlines()
        assert len(starts) == len(set(starts)), "a slot ran twice"
        expected_starts = {f"{run_id} {SECRET}" for run_id in run_ids}
        assert expected_starts <= set(starts)


def test_a_directory_grows_to_postgresql(
    three: list[ClusterMachine], mail: MailServer, postgres_server: PostgresServer
):
    # The person points the installation at an empty database.
    machine = three[0]
    installation = Installation(machine, mail)
    machine.env["EVERBELL_DATABASE_URL"] = postgres_server.url(postgres_server.new_database())

    # The node refuses to start, and first advises a migration. After that, it starts.
    migrate, *_ = advised_commands(refused_start(machine))
    assert migrate.startswith("migrate --from ")
    machine.run(migrate)
    start(machine)

    # Everything continues on PostgreSQL.
    installation.assert_the_old_key_sees_all_jobs(machine)
    ticks = installation.wait_for_all_ticks(machine)
    installation.assert_a_failure_is_mailed(machine)
    machine.run("verify")
    installation.assert_each_ran_once_with_the_secret(ticks)


@needs_rqlite
def test_a_directory_grows_to_three_nodes(three: list[ClusterMachine], mail: MailServer):
    # The person lists three members, and starts the two new machines with a copy of the secrets.
    first, second, third = three
    installation = Installation(first, mail)
    set_members(*three)
    for machine in (second, third):
        shutil.copy(first.directory / ".everbell", machine.directory)
        machine.launch("start")
        until((machine.directory / "cluster").exists, 30, "it waits for the first machine")

    # The machine with the jobs refuses to start, and the person follows its advice.
    advice = refused_start(first)
    assert "stop all nodes" in advice
    stop(second, third)
    move_to_cluster(three, advice)

    # Everything continues in the cluster.
    installation.assert_the_old_key_sees_all_jobs(*three)
    ticks = installation.wait_for_all_ticks(third)
    installation.assert_a_failure_is_mailed(third)
    first.run("verify")
    installation.assert_each_ran_once_with_the_secret(ticks)


@needs_rqlite
def test_a_cluster_starts_empty_on_purpose(three: list[ClusterMachine]):
    # A machine with a job on SQLite becomes the only member of a cluster.
    machine = three[0]
    machine.run("init")
    machine.run("job create invoice --every 1h -- true")
    set_members(machine)

    # The node refuses to start. Its last advice is how to start without the job.
    *_, start_empty = advised_commands(refused_start(machine))
    assert start_empty == "init --new"
    machine.run(start_empty)
    start(machine)

    # The job stays behind, and the node warns about that once.
    assert "invoice" not in machine.run("job list")
    assert machine.log().count("everbell.db weren't moved") == 1


def type_scheduler0_commands(machine: ClusterMachine) -> dict[str, str]:
    """Do Scheduler0's set-up steps that precede `config.yml`; return the headers of an API key."""
    machine.run("config init")
    machine.run("credential init --username us --password our-password --secret-key " + "ab" * 32)
    return create_key(machine)


@needs_rqlite
def test_the_steps_of_scheduler0_in_their_order_form_one_cluster(three: list[ClusterMachine]):
    # Each machine creates its own API key, and only then gets a `config.yml` with `Replicas`.
    keys = [type_scheduler0_commands(machine) for machine in three]
    write_scheduler0_configs(three)

    start(*three)
    three[0].run("job create invoice --every 1h -- true")

    for machine in three:
        # A single line of the log names the settings in `config.yml` that Everbell doesn't need.
        assert machine.log().count("no effect") == 1

        # Each machine accepts the keys of all three, and has the job.
        for key in keys:
            machine.headers = key
            machine.await_jobs("invoice")


@needs_rqlite
def test_the_note_about_ignored_replicas_leads_to_one_cluster(three: list[ClusterMachine]):
    # The first machine already has a job on SQLite when it gets a `config.yml` with `Replicas`.
    first = three[0]
    keys = [type_scheduler0_commands(machine) for machine in three]
    first.run("job create invoice --every 1h -- true")
    write_scheduler0_configs(three)

    # Its node starts alone, and both its log and `doctor` say so.
    start(first)
    note = re.search("`Replicas` is ignored.*", first.log())[0]
    doctor = program.run(["doctor"], first.directory, first.env)
    assert "`Replicas` is ignored" in doctor.stdout

    # The note says "replace `Replicas` with `cluster.members: [...]`", and then how to migrate.
    stop(first)
    members_setting = re.search("with `(.*?)`", note)[1]
    config = first.directory / "config.yml"
    other_settings, _, _ = config.read_text().partition("Replicas:")
    config.write_text(other_settings + members_setting)
    move_to_cluster(three, note)

    # All machines accept the first machine's key, and have its job.
    for machine in three:
        machine.headers = keys[0]
        machine.await_jobs("invoice")


@needs_rqlite
def test_a_key_that_a_cluster_took_over_stays_revoked(three: list[ClusterMachine]):
    # A new cluster takes over an API key that was created on SQLite.
    machine = three[0]
    machine.env["EVERBELL_SECRET_KEY"] = "ab" * 32  # so no secrets file records the first start
    machine.run("init")
    machine.headers = create_key(machine)
    set_members(machine)
    start(machine)
    status, _ = machine.call("GET", "/jobs")
    assert status == 200

    # The key is revoked, and the next start doesn't take it over again.
    machine.run(f"credential revoke {machine.headers['x-api-key']} --yes")
    stop(machine)
    start(machine)
    status, _ = machine.call("GET", "/jobs")
    assert status == 401
