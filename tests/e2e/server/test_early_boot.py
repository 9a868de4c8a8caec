"""Early in a boot, a service without its address or disk exits so that systemd tries again."""

import os
import subprocess
import sys

import pytest

from support.processes.free_ports import free_port

START = """
import errno, socket, sys, time
from everbell.cli.main import run
from everbell.usecases.machines import boot

uptime_s, refusal, *words = sys.argv[1:]
boot.this_boot = lambda: boot.Boot("id", int((time.time() - int(uptime_s)) * 1e6))

def refuse(*_):
    raise OSError(getattr(errno, refusal), refusal)

if refusal:
    socket.socket.bind = refuse
sys.exit(run(words))
"""


@pytest.fixture
def everbell(tmp_path):
    """Return a function that runs a command, for a node whose disk isn't mounted."""

    def run(*words, uptime_s=30, is_service=True, refusal=""):
        env = os.environ | {
            "EVERBELL_DATABASE_URL": "sqlite:///disk/jobs.db",
            "EVERBELL_SERVER_PORT": str(free_port()),
        }
        if is_service:
            env["NOTIFY_SOCKET"] = str(tmp_path / "notify")
        command = [sys.executable, "-c", START, str(uptime_s), refusal, *words]
        return subprocess.run(
            command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=60, check=False
        )

    (tmp_path / "disk").mkdir()
    assert run("init").returncode == 0
    (tmp_path / "disk").rename(tmp_path / "unmounted")
    (tmp_path / "disk").mkdir()
    return run


@pytest.mark.parametrize("flags", [(), ("--init",)])
def test_a_late_disk_is_tried_again_and_gets_no_empty_database(everbell, tmp_path, flags):
    failed = everbell("start", *flags)

    assert failed.returncode == 7, failed.stderr
    assert failed.stderr.index("mount it") < failed.stderr.index("everbell restore")
    assert list((tmp_path / "disk").iterdir()) == []
    (tmp_path / "unmounted").replace(tmp_path / "disk")
    assert everbell("job", "list").returncode == 0


def test_a_late_address_is_tried_again(everbell):
    assert everbell("start", refusal="EADDRNOTAVAIL").returncode == 7


def test_other_failures_stay_final(everbell):
    assert everbell("start", uptime_s=601).returncode == 2
    assert everbell("start", is_service=False).returncode == 2
    assert everbell("start", refusal="EADDRINUSE").returncode == 2


# A stand-in for rqlite prints these last lines of version 8.26, so the addresses are never used.
@pytest.mark.parametrize(
    ("last_line", "exit_code"),
    [
        ("listen tcp 10.9.9.9:7071: bind: cannot assign requested address", 7),
        ("listen tcp: lookup vpn-host on 127.0.0.53:53: no such host", 7),
        ("listen tcp 127.0.0.1:7071: bind: address already in use", 2),
    ],
)
def test_a_late_cluster_address_is_tried_again_but_not_a_taken_one(tmp_path, last_line, exit_code):
    rqlite = tmp_path / "rqlited"
    rqlite.write_text(f"#!/bin/sh\necho '[rqlited] failed to listen: {last_line}' >&2\nexit 1\n")
    rqlite.chmod(0o700)
    address = f"127.0.0.1:{free_port()}"
    (tmp_path / "everbell.toml").write_text(
        f"server.port = {free_port()}\n[cluster]\nport = {free_port()}\n"
        f"members = ['{address}']\naddress = '{address}'\nprogram = './rqlited'\n"
    )
    env = os.environ | {"NOTIFY_SOCKET": str(tmp_path / "notify")}
    command = [sys.executable, "-c", START, "30", "", "start", "--init"]

    failed = subprocess.run(
        command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=60, check=False
    )

    assert last_line in failed.stderr
    assert failed.returncode == exit_code
