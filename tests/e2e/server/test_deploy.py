"""What starts a node at boot: the SysVinit script is run, the systemd unit is read."""

from __future__ import annotations

import configparser
import getpass
import os
import pwd
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from support.processes.nodes import NodeProcess, until
from support.processes.program import run as run_program
from support.requirements import require

pytestmark = pytest.mark.timeout(240)
DEPLOY = Path(__file__).resolve().parents[3] / "deploy"


def test_the_unit_waits_for_readiness_and_watches() -> None:
    unit = configparser.ConfigParser(strict=False, interpolation=None)
    unit.optionxform = str  # type: ignore[assignment]
    unit.read(DEPLOY / "everbell.service")
    service = unit["Service"]
    assert service["Type"] == "notify"
    assert int(service["WatchdogSec"]) > 0
    assert int(service["TimeoutStopSec"]) > 30, "execution.shutdown_grace by default"
    assert service["User"] != "root"
    assert service["Restart"] == "always"


@pytest.mark.parametrize(
    "name", ["everbell.service", "everbell-tmp.service", "everbell-django.service"]
)
@pytest.mark.requires("systemd-analyze")
def test_systemd_finds_nothing_wrong_with_the_unit(name: str, tmp_path: Path) -> None:
    # It looks for the program too, which is not where an installation has it.
    text = re.sub(r"ExecStart=\S+", "ExecStart=/bin/true", (DEPLOY / name).read_text())
    unit = tmp_path / name
    unit.write_text(text)
    words = ["systemd-analyze", "verify", str(unit)]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert done.returncode == 0
    assert done.stderr == ""


@pytest.mark.requires("systemd-analyze")
def test_systemd_rates_the_unit_as_restricted() -> None:
    words = ["systemd-analyze", "security", "--offline=true", str(DEPLOY / "everbell.service")]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    (level,) = re.findall(r"exposure level for everbell\.service: ([0-9.]+)", done.stdout)
    assert float(level) < 2.7  # ProtectClock would lower it, but hide the state of NTP


@pytest.fixture
def service(
    new_node: Callable[..., NodeProcess], tmp_path: Path
) -> tuple[NodeProcess, Callable[[str], subprocess.CompletedProcess[str]]]:
    """Give a directory for a node, and its init script with the settings of this test."""
    require("start-stop-daemon")
    node = new_node()
    program = tmp_path / "everbell"
    program.write_text(f'#!/bin/sh\nexec {sys.executable} -m everbell "$@"\n')
    program.chmod(0o755)
    script = (DEPLOY / "everbell.init").read_text()
    own = tmp_path / "default"
    own.write_text(
        f"PROGRAM={program}\nDIRECTORY={node.directory}\nRUN_AS={getpass.getuser()}\n"
        f"PIDFILE={tmp_path}/pid\nCONSOLE={node.directory}/node.log\n"
    )
    (tmp_path / "init").write_text(script.replace("/etc/default/$NAME", str(own)))

    def call(word: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["sh", str(tmp_path / "init"), word],
            capture_output=True, text=True, timeout=90, check=False,
            env={**os.environ, "EVERBELL_SERVER_PORT": str(node.port)},
        )  # fmt: skip

    return node, call


def is_ready(node: NodeProcess) -> bool:
    """Return whether the node answers."""
    try:
        return node.call("GET", "/readyz")[0] == 200
    except OSError:
        return False


def test_the_init_script_starts_reports_and_stops_a_node(service) -> None:
    node, call = service
    assert call("status").returncode == 3
    started = call("start")
    try:
        assert started.returncode == 0, started.stderr
        until(lambda: is_ready(node), 40, "the node is ready")
        assert "is running (pid" in call("status").stdout
        assert "is running" in call("start").stdout
        assert call("reload").returncode == 0
        action = {"kind": "command", "argv": ["sleep", "200"]}
        node.make("/jobs", {"name": "long", "action": action, "delivery": "at_most_once"})
        node.make("/jobs/long/runs", {})
        until(lambda: node.runs("&state=running"), 20, "the job is running")
        assert call("restart").returncode == 0
        until(lambda: is_ready(node), 40, "the node is ready again")
        assert node.runs("&state=running"), "a restart lets it finish"
    finally:
        stopped = call("stop")
    assert stopped.returncode == 0
    assert call("status").returncode == 3
    assert node.log().count("shutting down") == 2
    assert "its node shut down" in node.cli("why", "long"), "`stop` also stops the old node"
    assert call("dance").returncode == 2


def test_start_sets_up_the_directory_of_the_configuration_in_the_environment(tmp_path):
    (config := tmp_path / "etc" / "config.yml").parent.mkdir()
    config.write_text("LogLevel: INFO\n")
    env = {**os.environ, "EVERBELL_CONFIG": "etc/config.yml"}
    run_program(["start", "--init", "--database-only"], tmp_path, env)  # it ends after the set-up
    assert list(tmp_path.rglob(".everbell")) == [config.with_name(".everbell")]


def test_the_init_script_says_why_a_node_does_not_start(service) -> None:
    node, call = service
    (node.directory / "everbell.toml").write_text("[server]\nprot = 1\n")
    done = call("start")
    assert done.returncode == 1
    assert "server.port" in done.stderr
    assert call("status").returncode == 3


def test_after_kill_9_the_script_says_dead_and_starts_again(service, tmp_path) -> None:
    node, call = service
    assert call("start").returncode == 0
    try:
        os.kill(int((tmp_path / "pid").read_text()), signal.SIGKILL)
        until(lambda: call("status").returncode == 1, 10, "dead, but the pid file exists")
        assert "is dead, but" in call("status").stdout
        assert call("start").returncode == 0
        until(lambda: is_ready(node), 40, "the node is ready again")
        os.kill(int((tmp_path / "pid").read_text()), signal.SIGKILL)
        until(lambda: call("status").returncode == 1, 10, "dead again")
    finally:
        assert call("stop").returncode == 0
    assert call("status").returncode == 3
    assert call("stop").returncode == 0


@pytest.fixture
def stand_in() -> Iterator[tuple[Path, Callable[..., subprocess.CompletedProcess[str]]]]:
    """Give a directory with a program that only waits, and the script for it.

    Any user may read it: the real program may be installed where only its owner can.
    """
    require("start-stop-daemon")
    home = Path(tempfile.mkdtemp(prefix="everbell-init-"))
    home.chmod(0o777)
    waits = "echo Ctrl-C to stop; while sleep 1; do :; done"
    (home / "everbell").write_text(f"#!/bin/sh\n[ $1 = start ] || exit 2\nid -u > who\n{waits}\n")
    (home / "everbell").chmod(0o755)
    (home / ".everbell").write_text("{}")
    other = "nobody" if os.geteuid() == 0 else getpass.getuser()

    def call(word: str, **changed: str) -> subprocess.CompletedProcess[str]:
        values = {
            "PROGRAM": f"{home}/everbell",
            "DIRECTORY": str(home),
            "RUN_AS": other,
            "PIDFILE": f"{home}/pid",
            "CONSOLE": f"{home}/console.log",
            **changed,
        }
        (home / "default").write_text("".join(f"{k}={v}\n" for k, v in values.items()))
        script = (DEPLOY / "everbell.init").read_text()
        (home / "init").write_text(script.replace("/etc/default/$NAME", f"{home}/default"))
        words = ["sh", str(home / "init"), word]
        return subprocess.run(words, capture_output=True, text=True, timeout=90, check=False)

    yield home, call
    call("stop")
    shutil.rmtree(home)


def test_the_program_runs_as_its_own_user(stand_in) -> None:
    home, call = stand_in
    started = call("start")
    assert started.returncode == 0, started.stderr
    user = "nobody" if os.geteuid() == 0 else getpass.getuser()
    assert int((home / "who").read_text()) == pwd.getpwnam(user).pw_uid
    assert call("start").returncode == 0
    assert call("try-restart").returncode == 0
    assert call("status").returncode == 0


def test_a_process_id_reused_by_another_program_is_not_taken_for_the_node(stand_in) -> None:
    home, call = stand_in
    other = subprocess.Popen(["sleep", "600"])
    try:
        (home / "pid").write_text(f"{other.pid}\n")
        assert call("status", RUN_AS=getpass.getuser()).returncode == 1
        assert call("reload").returncode == 7
        assert call("stop").returncode == 0
        assert other.poll() is None
        (home / "pid").write_text(f"{other.pid}\n")
        assert call("start").returncode == 0
        assert int((home / "pid").read_text()) != other.pid
        assert call("stop").returncode == 0
        assert other.poll() is None
    finally:
        other.kill()
        other.wait(60)


@pytest.mark.parametrize(
    ("changed", "code", "words"),
    [
        ({"PROGRAM": "/not/there"}, 5, "/not/there is not installed"),
        ({"DIRECTORY": "/not/there"}, 6, "directory /not/there does not exist"),
        ({"OPTIONS": "--config=/usr/a.conf"}, 6, "no secrets in /usr"),
        ({"DIRECTORY": "/usr"}, 6, "no secrets in /usr"),
        ({"RUN_AS": "no-such-user"}, 6, "user no-such-user does not exist"),
    ],
)
def test_missing_requirements_are_reported_with_the_lsb_exit_code(
    stand_in, changed, code, words
) -> None:
    _, call = stand_in
    if os.geteuid() != 0 and "RUN_AS" in changed:
        code, words = 4, "only root"
    done = call("start", **changed)
    assert done.returncode == code
    assert words in done.stderr
    assert call("try-restart", **changed).returncode == 0
    assert call("reload", **changed).returncode == 7
