"""What starts a node at boot: the SysVinit script is run, the systemd unit is read.

`init(verb)` runs the script for a real node. `run_init(stand_in, verb)` runs it for a program that
only waits. The script's exit codes are those of the Linux Standard Base (LSB).
"""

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
IS_ROOT = os.geteuid() == 0
SERVICE_USER = "nobody" if IS_ROOT else getpass.getuser()
"""Only root can start a program as another user."""

# The exit codes of `status`.
STATUS_RUNNING = 0
STATUS_DEAD_WITH_PID_FILE = 1
STATUS_STOPPED = 3
# The exit codes of the other verbs.
OK = 0
FAILED = 1
BAD_USAGE = 2
NOT_PERMITTED = 4
NOT_INSTALLED = 5
NOT_CONFIGURED = 6
NOT_RUNNING = 7


# --- the systemd units ----------------------------------------------------------------------------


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


@pytest.mark.parametrize("name", sorted(unit.name for unit in DEPLOY.glob("*.service")))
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


# --- the init script with a real node -------------------------------------------------------------


def run_script(directory: Path, verb: str, settings: dict, env: dict | None = None):
    """Run a copy of the init script that reads these settings instead of /etc/default/everbell."""
    defaults = directory / "default"
    defaults.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    script = (DEPLOY / "everbell.init").read_text()
    (directory / "init").write_text(script.replace("/etc/default/$NAME", str(defaults)))
    words = ["sh", str(directory / "init"), verb]
    return subprocess.run(words, capture_output=True, text=True, timeout=90, check=False, env=env)


@pytest.fixture
def node(new_node: Callable[..., NodeProcess]) -> NodeProcess:
    """A node that isn't started yet."""
    require("start-stop-daemon")
    return new_node()


@pytest.fixture
def init(node: NodeProcess, tmp_path: Path) -> Callable[[str], subprocess.CompletedProcess[str]]:
    program = tmp_path / "everbell"
    program.write_text(f'#!/bin/sh\nexec {sys.executable} -m everbell "$@"\n')
    program.chmod(0o755)
    settings = {
        "PROGRAM": program,
        "DIRECTORY": node.directory,
        "RUN_AS": getpass.getuser(),
        "PIDFILE": tmp_path / "pid",
        "CONSOLE": node.directory / "node.log",
    }
    env = {**os.environ, "EVERBELL_SERVER_PORT": str(node.port)}
    return lambda verb: run_script(tmp_path, verb, settings, env)


def is_ready(node: NodeProcess) -> bool:
    """Return whether the node answers."""
    try:
        return node.call("GET", "/readyz")[0] == 200
    except OSError:
        return False


def recorded_pid(directory: Path) -> int:
    return int((directory / "pid").read_text())


def test_the_init_script_starts_reports_and_stops_a_node(node, init) -> None:
    assert init("status").returncode == STATUS_STOPPED

    # `start` starts the node.
    started = init("start")
    try:
        assert started.returncode == OK, started.stderr
        until(lambda: is_ready(node), 40, "the node is ready")

        # `status` and a second `start` report the node, and `reload` finds it.
        assert "is running (pid" in init("status").stdout
        assert "is running" in init("start").stdout
        assert init("reload").returncode == OK

        # A long job starts.
        action = {"kind": "command", "argv": ["sleep", "200"]}
        node.make("/jobs", {"name": "long", "action": action, "delivery": "at_most_once"})
        node.make("/jobs/long/runs", {})
        until(lambda: node.runs("&state=running"), 20, "the job is running")

        # `restart` starts a new node, while the old one continues to run the job.
        assert init("restart").returncode == OK
        until(lambda: is_ready(node), 40, "the node is ready again")
        assert node.runs("&state=running"), "a restart lets it finish"
    finally:
        stopped = init("stop")

    # `stop` has stopped both nodes.
    assert stopped.returncode == OK
    assert init("status").returncode == STATUS_STOPPED
    assert node.log().count("shutting down") == 2
    assert "its node shut down" in node.cli("why", "long"), "`stop` also stops the old node"


def test_start_sets_up_the_directory_of_the_configuration_in_the_environment(tmp_path):
    config = tmp_path / "etc" / "config.yml"
    config.parent.mkdir()
    config.write_text("LogLevel: INFO\n")
    env = {**os.environ, "EVERBELL_CONFIG": "etc/config.yml"}

    run_program(["start", "--init", "--database-only"], tmp_path, env)  # it ends after the set-up

    key_files = list(tmp_path.rglob(".everbell"))
    assert key_files == [tmp_path / "etc" / ".everbell"]


def test_the_init_script_says_why_a_node_does_not_start(node, init) -> None:
    (node.directory / "everbell.toml").write_text("[server]\nprot = 1\n")

    started = init("start")

    assert started.returncode == FAILED
    assert "server.port" in started.stderr
    assert init("status").returncode == STATUS_STOPPED


def test_after_kill_9_the_script_says_dead_and_starts_again(node, init, tmp_path) -> None:
    def is_reported_dead() -> bool:
        return init("status").returncode == STATUS_DEAD_WITH_PID_FILE

    assert init("start").returncode == OK
    try:
        # The killed node leaves its pid file behind.
        os.kill(recorded_pid(tmp_path), signal.SIGKILL)
        until(is_reported_dead, 10, "dead, but the pid file exists")
        assert "is dead, but" in init("status").stdout

        # `start` works in spite of that file.
        assert init("start").returncode == OK
        until(lambda: is_ready(node), 40, "the node is ready again")

        # After another kill, `stop` removes the file.
        os.kill(recorded_pid(tmp_path), signal.SIGKILL)
        until(is_reported_dead, 10, "dead again")
    finally:
        assert init("stop").returncode == OK
    assert init("status").returncode == STATUS_STOPPED

    # Stopping a stopped node is not an error.
    assert init("stop").returncode == OK


# --- the init script with a stand-in --------------------------------------------------------------


@pytest.fixture
def stand_in() -> Iterator[Path]:
    """A directory with a program that writes its user id to the file `who`, and then waits.

    Any user may read it: the real program may be installed where only its owner can.
    """
    require("start-stop-daemon")
    home = Path(tempfile.mkdtemp(prefix="everbell-init-"))
    home.chmod(0o777)
    waits = "echo Ctrl-C to stop; while sleep 1; do :; done"
    (home / "everbell").write_text(f"#!/bin/sh\n[ $1 = start ] || exit 2\nid -u > who\n{waits}\n")
    (home / "everbell").chmod(0o755)
    (home / ".everbell").write_text("{}")
    yield home
    run_init(home, "stop")
    shutil.rmtree(home)


def run_init(home: Path, verb: str, **changed: str) -> subprocess.CompletedProcess[str]:
    settings = {
        "PROGRAM": home / "everbell",
        "DIRECTORY": home,
        "RUN_AS": SERVICE_USER,
        "PIDFILE": home / "pid",
        "CONSOLE": home / "console.log",
    }
    return run_script(home, verb, settings | changed)


def test_the_program_runs_as_its_own_user(stand_in) -> None:
    started = run_init(stand_in, "start")

    assert started.returncode == OK, started.stderr
    user_id = int((stand_in / "who").read_text())
    assert user_id == pwd.getpwnam(SERVICE_USER).pw_uid


def test_the_program_still_runs_after_a_second_start_and_a_try_restart(stand_in) -> None:
    assert run_init(stand_in, "start").returncode == OK

    assert run_init(stand_in, "start").returncode == OK
    assert run_init(stand_in, "try-restart").returncode == OK

    assert run_init(stand_in, "status").returncode == STATUS_RUNNING


def test_an_unknown_verb_is_a_usage_error(stand_in) -> None:
    assert run_init(stand_in, "dance").returncode == BAD_USAGE


@pytest.fixture
def other_program(stand_in: Path) -> Iterator[subprocess.Popen]:
    """An unrelated process that has reused the process id in the pid file."""
    process = subprocess.Popen(["sleep", "600"])
    (stand_in / "pid").write_text(f"{process.pid}\n")
    yield process
    process.kill()
    process.wait(60)


def test_a_reused_process_id_is_neither_reported_nor_signalled(stand_in, other_program) -> None:
    # With this user, only its command line shows that the process is not the node.
    status = run_init(stand_in, "status", RUN_AS=getpass.getuser())
    reloaded = run_init(stand_in, "reload")
    stopped = run_init(stand_in, "stop")

    assert status.returncode == STATUS_DEAD_WITH_PID_FILE
    assert reloaded.returncode == NOT_RUNNING
    assert stopped.returncode == OK
    assert other_program.poll() is None, "the other program was ended"


def test_a_reused_process_id_does_not_prevent_a_start(stand_in, other_program) -> None:
    assert run_init(stand_in, "start").returncode == OK
    assert recorded_pid(stand_in) != other_program.pid

    assert run_init(stand_in, "stop").returncode == OK
    assert other_program.poll() is None, "the other program was ended"


UNKNOWN_USER_ERROR = (
    (NOT_CONFIGURED, "user no-such-user does not exist")
    if IS_ROOT
    else (NOT_PERMITTED, "run this as root or no-such-user")
)


@pytest.mark.parametrize(
    ("changed", "exit_code", "message"),
    [
        ({"PROGRAM": "/not/there"}, NOT_INSTALLED, "/not/there is not installed"),
        ({"DIRECTORY": "/not/there"}, NOT_CONFIGURED, "directory /not/there does not exist"),
        ({"OPTIONS": "--config=/usr/a.conf"}, NOT_CONFIGURED, "no secrets in /usr"),
        ({"DIRECTORY": "/usr"}, NOT_CONFIGURED, "no secrets in /usr"),
        ({"RUN_AS": "no-such-user"}, *UNKNOWN_USER_ERROR),
    ],
)
def test_missing_requirements_are_reported_with_the_lsb_exit_code(
    stand_in, changed, exit_code, message
) -> None:
    started = run_init(stand_in, "start", **changed)

    assert started.returncode == exit_code
    assert message in started.stderr
    # Nothing was started, so there is nothing to restart or to reload.
    assert run_init(stand_in, "try-restart", **changed).returncode == OK
    assert run_init(stand_in, "reload", **changed).returncode == NOT_RUNNING
