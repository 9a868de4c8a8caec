"""A program with `app.run()` finishes its runs after SIGUSR2, with or without a supervisor."""

import json
import os
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest

from support.offline.loopback_only import python_path
from support.processes import program
from support.processes.nodes import until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(240)]

SUPERVISED = ("-m", "everbell.supervised")
PROGRAM = """
import os, sys, time
from everbell import Everbell

def work(name):
    with open(f"{name}.log", "a", buffering=1) as log:
        print("begun", file=log)
        while not os.path.exists("gate"):
            time.sleep(0.05)
        print("ended", file=log)

if __name__ == "__main__":
    name, mode = sys.argv[1:]
    app = Everbell("shop")
    app.add(work, "@every 1s", name=name, args=[name], mode=mode, overlap="skip")
    sys.exit(app.run())
"""


@pytest.fixture
def start(tmp_path):
    """Return a function that starts the program with one job, and waits until that runs."""
    (tmp_path / "shop.py").write_text(PROGRAM)

    def start_program(job, python_options=(), mode="thread", **variables):
        env = os.environ | {"PYTHONPATH": python_path(tmp_path)} | variables
        env.setdefault("EVERBELL_EXECUTION_SHUTDOWN_GRACE", "0.1")
        command = [sys.executable, *python_options, "shop.py", job, mode]
        process = stack.enter_context(subprocess.Popen(command, cwd=tmp_path, env=env))
        stack.callback(process.terminate)
        until((tmp_path / f"{job}.log").exists, 60, f"{job} has begun")
        return process

    with ExitStack() as stack:
        yield start_program
        (tmp_path / "gate").touch()


def is_enabled(directory, job):
    done = program.run(["job", "get", job, "--json"], directory, dict(os.environ))
    return json.loads(done.stdout)["data"]["enabled"]


def test_the_old_program_finishes_a_job_that_the_new_one_has_removed(start, tmp_path):
    old = start("old")

    old.send_signal(signal.SIGUSR2)
    start("new")
    until(lambda: not is_enabled(tmp_path, "old"), 60, "the removed job is disabled")
    (tmp_path / "gate").touch()

    assert old.wait(60) == 0
    assert (tmp_path / "old.log").read_text() == "begun\nended\n"


def test_the_supervisor_exits_before_the_run_ends(start, tmp_path):
    supervisor = start("old", SUPERVISED, mode="subprocess")

    supervisor.send_signal(signal.SIGUSR2)

    assert supervisor.wait(60) == 0
    (tmp_path / "gate").touch()
    until(lambda: not list((tmp_path / ".finishing").iterdir()), 60, "the old node has ended")
    assert (tmp_path / "old.log").read_text() == "begun\nended\n"


@pytest.fixture
def systemd():
    """A socket that stands in for that of systemd."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
        notifications.bind("")  # Linux chooses an abstract name
        notifications.settimeout(60)
        yield notifications


def address_of(notifications):
    return "@" + notifications.getsockname()[1:].decode()


def test_the_supervisor_requests_the_programs_own_grace_from_systemd(start, systemd, tmp_path):
    variables = {"NOTIFY_SOCKET": address_of(systemd), "EVERBELL_EXECUTION_SHUTDOWN_GRACE": "900"}
    supervisor = start("old", SUPERVISED, **variables)
    assert b"READY=1" in systemd.recv(4096)

    supervisor.terminate()

    assert b"running jobs have 900 s" in systemd.recv(4096)


def test_a_service_without_a_supervisor_shuts_down_instead(start, systemd):
    """Otherwise, no job would start until its runs have ended, or systemd has killed them."""
    service = start("old", NOTIFY_SOCKET=address_of(systemd))

    service.send_signal(signal.SIGUSR2)

    until(lambda: b"STOPPING=1" in systemd.recv(4096), 60, "it shuts down")


def test_a_missing_script_is_a_usage_error(tmp_path):
    command = [sys.executable, *SUPERVISED, "missing.py"]

    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert done.returncode == 2
    assert "usage:" in done.stderr
