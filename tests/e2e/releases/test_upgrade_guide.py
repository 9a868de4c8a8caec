"""An operator without systemd follows the upgrade guide on SQLite, and then goes back.

Each job writes "start" to its trace, waits until the test opens its gate, and writes "end". So the
trace of a killed job lacks "end", and that of a repeated job has "start" twice. The job `long` is
running during the upgrade, and the job `pay` during the way back.
"""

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
RAN_ONCE = ["start", "end"]
THIS_VERSION = None
UPGRADE = ("how-to/upgrade.md", "Steps")
GO_BACK = ("how-to/upgrade.md", "Go back with a backup")


def documented(guide, command, **placeholders):
    """Check that a guide advises this command; return its words, with placeholders filled in."""
    page, heading = guide
    text = (ROOT / "docs" / page).read_text()
    section = text.partition(f"\n## {heading}\n")[2].partition("\n#")[0]
    without_options = command.partition(" --")[0]
    first_mention = re.search(rf"`everbell ({re.escape(without_options)}[^`]*)`", section)
    assert first_mention, f'"{heading}" has no `everbell {without_options}`'
    assert first_mention[1] == command, f'"{heading}" advises other options'
    return [str(placeholders.get(word, word)) for word in shlex.split(command)]


class Machine:
    """A node's directory. Setting `installed` stands in for installing a version with pip."""

    def __init__(self, directory):
        self.directory = directory
        self.installed = PREVIOUS
        self.node = ReleasedNode(PREVIOUS, directory)
        self.processes = []
        self.jobs = []

    def follow(self, guide, command, *more_words, **placeholders):
        """Run a guide's command with the installed version, and return what it has printed."""
        words = [*documented(guide, command, **placeholders), *more_words]
        return ask(self.installed, [shlex.join(words)], self.directory)[0]

    def start(self):
        command = [sys.executable, "-P", "-m", "everbell", *documented(UPGRADE, "start")]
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
        """Let a job end only after a normal stop would have killed it; wait for the node's exit."""
        # A slow machine only makes the job outlast the grace by more.
        time.sleep(PAST_GRACE_S)
        self.open_gate(name)
        until(lambda: stopping_node.poll() is not None, PATIENCE_S, "the node has exited")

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


@pytest.fixture
def machine(tmp_path, monkeypatch):
    """A machine with the previous release, whose node has not started."""
    # A busy machine must not cost a node its lease.
    monkeypatch.setenv("EVERBELL_NODE_LEASE", "60")
    with closing(Machine(tmp_path / "node")) as machine:
        yield machine


def data_of(printed):
    return json.loads(printed)["data"]


def test_the_upgrade_and_the_way_back_neither_kill_nor_repeat_a_job(machine, tmp_path):
    # On the previous release, `long` is running, and a hold keeps a run of `pay` waiting.
    old_node = machine.start()
    machine.start_job("long")
    machine.add_job("pay")
    pay_hold = machine.node.make("/holds", {"scope": "job", "target": "pay"})
    payment = machine.node.make("/jobs/pay/runs", {"at": "1s"})

    # The operator saves the secrets and a backup, in which the payment is still waiting.
    saved_secrets, backup = tmp_path / ".everbell", tmp_path / "before.db"
    shutil.copy(machine.directory / ".everbell", saved_secrets)
    machine.follow(UPGRADE, "backup FILE", FILE=backup)

    # The operator installs this version and restarts. The new node starts the payment.
    machine.installed = THIS_VERSION
    machine.follow(UPGRADE, "stop --let-finish")
    new_node = machine.start()
    machine.node.cli("hold", "release", str(pay_hold["id"]), "--missed", "skip")
    machine.await_trace("pay", ["start"])

    # The old node finishes `long`, and records its success.
    machine.finish_after_grace("long", old_node)
    assert machine.trace("long") == RAN_ONCE
    assert len(machine.node.runs("&state=succeeded")) == 1

    # The guide's last steps work. Doctor's exit code depends on the clock and free disk space.
    nodes = data_of(machine.follow(UPGRADE, "node list --json"))
    running_versions = [node["version"] for node in nodes if node["state"] == "up"]
    assert running_versions == [__version__]
    diagnosis = machine.node.cli(*documented(UPGRADE, "doctor"), check=False)
    assert "database" in diagnosis
    machine.follow(UPGRADE, "backup NEW_FILE", NEW_FILE=tmp_path / "after.db")

    # The way back begins with a stop, which lets the payment finish.
    machine.follow(GO_BACK, "stop --let-finish")
    machine.finish_after_grace("pay", new_node)
    assert machine.trace("pay") == RAN_ONCE

    # The operator restores the previous release, its secrets and the backup.
    machine.installed = PREVIOUS
    shutil.copy(saved_secrets, machine.directory)
    machine.follow(GO_BACK, "restore FILE --hold", "--yes", FILE=backup)
    machine.start()

    # The payment is waiting again although it is done, so the operator cancels it.
    waiting = data_of(machine.follow(GO_BACK, "run list --state queued --limit 1000", "--json"))
    waiting_ids = [run["id"] for run in waiting]
    assert waiting_ids == [payment["id"]]
    machine.follow(GO_BACK, "run cancel ID", ID=payment["id"])

    # The operator releases the restore's global hold, and the backup's hold on `pay`.
    holds = data_of(machine.follow(GO_BACK, "hold list", "--json"))
    scopes = {hold["scope"] for hold in holds}
    assert scopes == {"all", "job"}
    for hold in holds:
        machine.follow(GO_BACK, "hold release ID --missed skip", ID=hold["id"])

    # A new job runs.
    machine.start_job("later")
    machine.open_gate("later")
    machine.await_trace("later", RAN_ONCE)

    # Once no run is left that could repeat a job, both earlier jobs have still run only once.
    until(lambda: all(run["finished_at"] for run in machine.node.runs()), PATIENCE_S, "runs end")
    assert machine.trace("long") == RAN_ONCE
    assert machine.trace("pay") == RAN_ONCE
