"""The installation guide's user unit, typed by an ordinary user on a machine with systemd."""

import json

import pytest

from support.machines.booted_machine import PROGRAM, booted
from support.manual.pages import ROOT, blocks, steps
from support.processes.free_ports import free_port
from support.processes.nodes import until

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.timeout(600),
    pytest.mark.xdist_group("systemd"),
    pytest.mark.requires("root", "systemd-nspawn"),
]

PAGE = ROOT / "docs" / "how-to" / "install.md"
HOME = "/srv/reader"


def as_reader(machine, command, check=True):
    """Run a command in a login session of its own, which ends with the command."""
    script = f"PATH=~/.local/bin:$PATH; {command}"
    return machine.run("runuser", "--login", "reader", "--command", script, check=check)


def states_of(machine, job):
    output = as_reader(machine, f"cd everbell; everbell run list --job {job} --json")
    return [run["state"] for run in json.loads(output)["data"]]


def exists(machine, name):
    return (machine.root / HOME.lstrip("/") / name).exists()


@pytest.fixture
def machine():
    """A machine on which the reader has followed the guide, and has logged out."""
    [unit] = blocks(PAGE, "ini")
    [commands] = [block for block in blocks(PAGE, "console") if block.info == "root"]
    with booted() as machine:
        machine.install()
        machine.run("useradd", "--create-home", "--home-dir", HOME, "reader")
        # The container shares this machine's network, so the node needs a free port.
        wrapper = f'#!/bin/sh\nEVERBELL_SERVER_PORT={free_port()} exec {PROGRAM} "$@"\n'
        machine.file(f"{HOME}/.local/bin/everbell", wrapper, 0o755)
        machine.file(f"{HOME}/.config/systemd/user/everbell.service", unit.text)
        machine.run("chown", "-R", "reader:", HOME)
        as_reader(machine, " && ".join(step.command for step in steps(commands)))
        yield machine


def test_a_job_outlives_a_restart_and_the_node_returns_after_a_reboot(machine):
    wait = f"touch {HOME}/began; until [ -e {HOME}/go ]; do sleep 0.1; done"
    create = f"cd everbell; everbell job create slow -- sh -c '{wait}'; everbell job run slow"
    as_reader(machine, create)
    until(lambda: exists(machine, "began"), 60, "the job has begun")

    as_reader(machine, "systemctl --user restart everbell; rm began; touch go")
    until(lambda: states_of(machine, "slow") == ["succeeded"], 60, "the job has ended")
    assert not exists(machine, "began")  # it didn't start again

    as_reader(machine, f"cd everbell; everbell job create tick --every 1s -- touch {HOME}/tick")
    machine.reboot()
    machine.run("rm", "-f", f"{HOME}/tick")
    until(lambda: exists(machine, "tick"), 60, "a job has run, although nobody has logged in")
