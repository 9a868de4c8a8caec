"""An operator without systemd follows the upgrade guide on SQLite, while a long job is running."""

import json
import re
import shlex
import shutil
import sys
import time
from contextlib import closing
from subprocess import Popen

import pytest

from everbell import __version__
from support.processes.nodes import until
from support.versions.releases import PREVIOUS, ROOT, ReleasedNode, ask, environment

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(900)]

PATIENCE_S = 60
PAST_GRACE_S = 5
"""Longer than the test node's `shutdown_grace` and `kill_grace` together."""
GATED_SCRIPT = """
echo start >> "$0.log"
until [ -e "$0.gate" ]; do sleep 0.2; done
echo end >> "$0.log"
"""
GO_BACK = "Go back with a backup"
RAN_ONCE = ["start", "end"]


def guide(heading, start, **values):
    """Return the arguments of a section's first such command, with its placeholders filled in."""
    name = "reference/upgrade-archive.md" if heading == GO_BACK else "how-to/upgrade.md"
    page = (ROOT / "docs" / name).read_text()
    section = page.partition(f"\n## {heading}\n")[2].partition("\n#")[0]
    command = re.search(rf"`everbell ({re.escape(start)}[^`]*)`", section)
    assert command, f'"{heading}" has no `everbell {start}`'
    return [values.get(word, word) for word in shlex.split(command[1])]


class Machine:
    """A node's directory. Setting `installed` stands in for pip; None is this version."""

    def __init__(self, directory):
        self.directory = directory
        self.installed = PREVIOUS
        self.node = ReleasedNode(PREVIOUS, directory)
        self.processes = []
        self.jobs = []

    def run(self, words):
        return ask(self.installed, [shlex.join(words)], self.directory)[0]

    def start(self):
        command = [sys.executable, "-P", "-m", "everbell", *guide("Steps", "start")]
        env = environment(self.installed)
        with (self.directory / "node.log").open("ab") as log:
            process = Popen(command, cwd=self.directory, env=env, stdout=log, stderr=log)
        self.processes.append(process)
        self.node.process = process
        until(self.node.ready, PATIENCE_S, "the node is ready")
        return process

    def add_job(self, name):
        self.jobs.append(name)
        argv = ["sh", "-c", GATED_SCRIPT, str(self.directory / name)]
        action = {"kind": "command", "argv": argv}
        self.node.make("/jobs", {"name": name, "action": action, "delivery": "at_most_once"})

    def start_job(self, name):
        self.add_job(name)
        self.node.make(f"/jobs/{name}/runs", {})
        self.await_trace(name, ["start"])

    def open_gate(self, name):
        (self.directory / f"{name}.gate").touch()

    def finish_after_grace(self, name, stopping_node):
        # A slow machine only makes the job outlast the grace by more.
        time.sleep(PAST_GRACE_S)
        self.open_gate(name)
        until(lambda: stopping_node.poll() is not None, PATIENCE_S, "the node has exited")
        assert self.trace(name) == RAN_ONCE, f"the stop has killed or repeated `{name}`"

    def trace(self, name):
        """Return what the job's processes have written."""
        return (self.directory / f"{name}.log").read_text().split()

    def await_trace(self, name, expected):
        until(lambda: self.trace(name) == expected, PATIENCE_S, f"`{name}` writes {expected}")

    def close(self):
        for name in self.jobs:
            self.open_gate(name)
        for process in self.processes:
            process.kill()
            process.wait()


def upgrade(machine, kept):
    shutil.copy(machine.directory / ".everbell", kept)
    machine.run(guide("Steps", "backup FILE", FILE=str(kept / "before.db")))
    machine.installed = None
    machine.run(guide("Steps", "stop"))
    return machine.start()


def check_upgrade(machine, kept):
    nodes = json.loads(machine.run(guide("Steps", "node list")))["data"]
    assert [node["version"] for node in nodes if node["state"] == "up"] == [__version__]
    # The exit code depends on the machine's clock and free disk space.
    assert "database" in machine.node.cli(*guide("Steps", "doctor"), check=False)
    machine.run(guide("Steps", "backup NEW_FILE", NEW_FILE=str(kept / "after.db")))


def restore(machine, kept, done_run_id):
    machine.installed = PREVIOUS
    shutil.copy(kept / ".everbell", machine.directory)
    machine.run([*guide(GO_BACK, "restore", FILE=str(kept / "before.db")), "--yes"])
    machine.start()
    waiting = json.loads(machine.run([*guide(GO_BACK, "run list"), "--json"]))["data"]
    assert [run["id"] for run in waiting] == [done_run_id]
    machine.run(guide(GO_BACK, "run cancel", ID=done_run_id))
    holds = json.loads(machine.run([*guide(GO_BACK, "hold list"), "--json"]))["data"]
    assert {hold["scope"] for hold in holds} == {"all", "job"}
    for hold in holds:
        machine.run(guide(GO_BACK, "hold release", ID=str(hold["id"])))


def test_the_upgrade_and_the_way_back_neither_kill_nor_repeat_a_job(tmp_path, monkeypatch):
    # A busy machine must not cost a node its lease.
    monkeypatch.setenv("EVERBELL_NODE_LEASE", "60")
    with closing(Machine(tmp_path / "node")) as machine:
        old = machine.start()
        machine.start_job("long")
        # The payment waits in the backup, and is running when the rollback begins.
        machine.add_job("pay")
        hold = machine.node.make("/holds", {"scope": "job", "target": "pay"})
        payment = machine.node.make("/jobs/pay/runs", {"at": "1s"})

        new = upgrade(machine, tmp_path)
        machine.node.cli("hold", "release", str(hold["id"]), "--missed", "skip")
        machine.await_trace("pay", ["start"])
        machine.finish_after_grace("long", old)
        assert len(machine.node.runs("&state=succeeded")) == 1
        check_upgrade(machine, tmp_path)

        machine.run(guide(GO_BACK, "stop"))
        machine.finish_after_grace("pay", new)
        restore(machine, tmp_path, payment["id"])
        machine.start_job("later")
        machine.open_gate("later")
        machine.await_trace("later", RAN_ONCE)
        until(
            lambda: all(run["finished_at"] for run in machine.node.runs()),
            PATIENCE_S,
            "no run is left that could repeat a job",
        )

        assert machine.trace("long") == RAN_ONCE
        assert machine.trace("pay") == RAN_ONCE
