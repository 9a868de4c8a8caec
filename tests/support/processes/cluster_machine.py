"""A directory that stands for one machine of a cluster without a database server."""

import json
import os
from pathlib import Path

import requests

from everbell.config.addresses import CLUSTER_USER
from everbell.config.secrets import require_secrets
from support.callers.scheduler0 import SCHEDULER0
from support.processes import program
from support.processes.free_ports import free_port
from support.processes.nodes import NodeProcess, until
from support.servers.rqlite_cluster import PROGRAM


class ClusterMachine(NodeProcess):
    """An empty directory, and free ports."""

    def __init__(self, directory: Path) -> None:
        self._place(directory)
        directory.mkdir()
        self.address = f"127.0.0.1:{free_port()}"
        self.env = os.environ | {
            "PATH": f"{PROGRAM.parent}:{os.environ['PATH']}",
            "EVERBELL_SERVER_PORT": str(self.port),
            "EVERBELL_CLUSTER_PORT": str(free_port()),
            # Other tests keep this computer busy.
            "EVERBELL_DATABASE_BUSY_TIMEOUT": "60",
        }

    def launch(self, *words: str) -> None:
        assert self.process is None or self.process.wait(120) in {0, 2}, self.log()
        with (self.directory / "node.log").open("wb") as log:
            self.process = program.start(words, self.directory, self.env, log)

    def run(self, line: str, again: tuple[int, ...] = (7,)) -> str:
        """Run a command; repeat it while the cluster elects a leader, or for other exit codes."""

        def attempt():
            done = program.run(line.split(), self.directory, self.env, timeout=120)
            assert done.returncode in {0, *again}, done.stderr
            return done.returncode == 0 and done

        return until(attempt, 30, line).stdout

    def ok(self, method: str, path: str, body: object = None):
        def attempt():
            status, answer = self.call(method, path, body)
            assert status in {200, 201, 409, 503}, answer  # 409: an earlier attempt has worked
            return status != 503 and answer

        return until(attempt, 30, path).get("data")

    def await_jobs(self, *names: str) -> None:
        until(lambda: {job["name"] for job in self.ok("GET", "/jobs")} == {*names}, 30, "jobs")

    def await_voters(self, number: int) -> None:
        url = f"http://127.0.0.1:{self.env['EVERBELL_CLUSTER_PORT']}/nodes"
        login = (CLUSTER_USER, require_secrets(self.directory).of_cluster("login").hex())
        until(lambda: len(requests.get(url, auth=login, timeout=60).json()) == number, 30, "voters")

    def replication(self):
        return json.loads(self.run("cluster status --json"))["data"]["replication"]

    def await_run(self) -> None:
        path = "/runs?state=succeeded&limit=1"
        before = self.ok("GET", path)
        until(lambda: self.ok("GET", path) != before, 30, "a new run")


def write_scheduler0_configs(machines: list[ClusterMachine]) -> None:
    """Give each machine Scheduler0's sample `config.yml`, with all of them as `Replicas`."""
    replicas = "".join(
        f"  - Address: http://127.0.0.1:{one.port}\n    RaftAddress: {one.address}\n"
        f"    NodeId: {number}\n"
        for number, one in enumerate(machines, 1)
    )
    for number, one in enumerate(machines, 1):
        text = SCHEDULER0.partition("  - ")[0].replace("NodeId: 1", f"NodeId: {number}")
        text = text.replace("127.0.0.1:7071", one.address).replace("true", json.dumps(number == 1))
        (one.directory / "config.yml").write_text(text + replicas)
