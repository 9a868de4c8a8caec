"""The README's "Replace cron on a server", typed in a clone on a machine with systemd."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from support.machines import real_cron
from support.machines.booted_machine import SUPPORT, booted
from support.machines.clone import (
    SITE_PACKAGES,
    copy_tracked_files,
    offline_pip_variables,
    write_dependency_wheels,
)
from support.manual.pages import PORTS, replace_ports
from support.manual.readme import CLUSTER, PYTHON_JOBS, REPLACE_CRON, examples
from support.processes.free_ports import free_port

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.timeout(600),
    pytest.mark.xdist_group("systemd"),
    pytest.mark.requires("cron", "root", "systemd-nspawn"),
]

READER = "reader"
CLONE = Path("/srv/clone")
WHEELS = Path("/srv/wheels")
CRONTAB = "/etc/cron.d/shop"
CRON_LINE = "0 0 1 1 * root /bin/echo stocktaking"
MAILBOX = "/srv/mailbox"
LIKE_PIPX = ["python3 -m venv ~/venv", "~/venv/bin/pip install .", "PATH=~/venv/bin:$PATH"]


@pytest.fixture
def ports():
    """A free port for each port of the README: the container shares this machine's network."""
    return {port: str(free_port()) for port in PORTS}


@pytest.fixture
def machine(ports):
    """A server with one cron job, a mail system, and a user's clone."""
    with booted() as machine:
        real_cron.unpack(machine)
        # The container has a copy of this machine's cron jobs, which must not run.
        real_cron.sh(machine, "rm -f /etc/crontab /etc/cron.*/* /var/spool/cron/crontabs/*")
        machine.file(CRONTAB, f"{CRON_LINE}\n")
        real_cron.sh(machine, "systemctl daemon-reload; systemctl start cron")

        machine.run("rm", "-f", "/usr/sbin/sendmail")  # it may be a link
        machine.file("/usr/sbin/sendmail", f"#!/bin/sh\ncat >> {MAILBOX}\n", 0o755)
        machine.file(MAILBOX, "", 0o666)

        machine.run("useradd", "--create-home", READER)
        copy_tracked_files(machine.root / CLONE.relative_to("/"))
        machine.run("chown", "-R", f"{READER}:", str(CLONE))

        site_packages = "/opt/venv" / SITE_PACKAGES.relative_to(sys.prefix)
        write_dependency_wheels(machine.root / WHEELS.relative_to("/"), site_packages)
        # The dependencies are compiled for the Python of the tests.
        python = Path(sys.executable).resolve()
        machine.file("/srv/bin/python3", f'#!/bin/sh\nexec {python} "$@"\n', 0o755)

        drop_in = f"[Service]\nEnvironment={' '.join(node_variables(ports))}\n"
        machine.file("/etc/systemd/system/everbell.service.d/tests.conf", drop_in)
        yield machine


def node_variables(ports):
    return [f"EVERBELL_SERVER_PORT={ports['9091']}", f"PYTHONPATH={SUPPORT}/offline"]


def commands_of(heading):
    return [step.command for step in examples()[heading]]


def type_in_clone(machine, ports, user, commands):
    """Run commands in one terminal, and return their output. Fail if one of them fails."""
    lines = [f"cd {CLONE}", f"export {' '.join(node_variables(ports))}"]
    for command in commands:
        lines.append(replace_ports(command, ports))
        lines.append("[ $? = 0 ] || exit 1")  # `set -e` ignores a failure in front of &&
    variables = offline_pip_variables(WHEELS)
    variables["PATH"] = "/srv/bin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
    enter = ["nsenter", "--target", machine.leader, "--all", "runuser", "-u", user, "--"]
    # Not a pipe: after a failure, a node in the background would keep that open.
    transcript = machine.place / "transcript"
    keyboard, terminal = os.openpty()
    try:
        os.write(keyboard, b"y\ny\n")  # `service install` and the move each ask once
        with transcript.open("w") as output:
            words = [*enter, "bash", "-vc", "\n".join(lines)]
            exit_code = subprocess.call(
                words, env=variables, stdin=terminal, stdout=output, stderr=output
            )
    finally:
        os.close(keyboard)
        os.close(terminal)
    print(transcript.read_text())  # pytest shows it if any later check fails
    assert exit_code == 0
    return transcript.read_text()


def assert_cron_is_replaced(machine):
    assert machine.run("systemctl", "is-active", "everbell") == "active\n"
    assert "stocktaking" in machine.run("/usr/local/bin/everbell", "job", "list", "--json")
    assert CRON_LINE not in machine.run("cat", CRONTAB).splitlines()
    assert "To: you@example.com" in machine.run("cat", MAILBOX)


@pytest.mark.deep
def test_replace_cron_alone(machine, ports):
    output = type_in_clone(machine, ports, "root", commands_of(REPLACE_CRON))

    assert "/ui/sign-in?link=" in output
    assert_cron_is_replaced(machine)


def test_all_examples_in_order(machine, ports):
    first_two = [*LIKE_PIPX, *commands_of(CLUSTER), *commands_of(PYTHON_JOBS)]
    # Root continues where the reader is, as after `sudo -s`.
    type_in_clone(machine, ports, READER, [*first_two, f'[ "$PWD" = {CLONE} ]'])

    type_in_clone(machine, ports, "root", commands_of(REPLACE_CRON))

    assert_cron_is_replaced(machine)
