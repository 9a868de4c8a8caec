"""The systemd unit under a real systemd, in a container whose files are a copy of this machine's.

Booting is slow, so all tests share one `machine`, on which `node` is the installed service. Each
test starts the service if it needs it. The last test uninstalls it.

- `machine.run(...)` runs a program in the container, and `as_root(machine, "status")` runs
  `everbell status` there. Both return the output, and fail unless the exit code is 0. So
  `|| true` or `check=False` marks a command that may fail.
- `gate.start(name)` starts a job that prints "begun", waits until the file `name` exists, and
  prints "ended". `gate.open(name)` creates that file, and returns the ended run.
- In a restart, the old node *steps aside*: it frees its port, and lives until its runs have ended.
"""

import contextlib
import json
import os
import re
import shlex
import shutil
import subprocess
from functools import partial
from typing import NamedTuple

import pytest

from everbell.cli.messages import EXIT_AUTH, EXIT_USAGE
from everbell.config.secrets import load_secrets
from everbell.domain.cluster.formats import OLDEST_NODE_FORMAT, release_of
from support.effort import EFFORT, IS_DEEP
from support.machines import real_cron, untidy_machine
from support.machines.booted_machine import CHECKOUT, PROGRAM, PYTHON, SUPPORT, booted
from support.processes.nodes import NodeProcess, until
from support.processes.restarts import Gate, output_of
from support.versions.releases import RELEASES, checkout

pytestmark = [pytest.mark.timeout(480), pytest.mark.xdist_group("systemd")]

HOME = "/var/lib/everbell"
UNIT = "/etc/systemd/system/everbell.service"
FORKED = "/opt/everbell/bin/forked"
"""The same as `PROGRAM` for root, but forked from a process that has already imported it."""
UIDS = 1_900_000_000
"""A project's commands run with this user id plus the id of the project."""
MISSPELLED_SETTING = "[server]\nprot = 1\n"


class ServiceState(NamedTuple):
    active: str
    result: str


STOPPED_CLEANLY = ServiceState(active="inactive", result="success")
FAILED_FOR_GOOD = ServiceState(active="failed", result="exit-code")


@pytest.fixture(scope="module")
def machine():
    with booted() as made:
        yield made


@pytest.fixture(scope="module")
def node(machine):
    """The service, installed as the page about deployment says, and stopped again."""
    machine.install()
    name = f"everbell-machine-{os.getpid()}"
    machine.file(
        FORKED, f'#!/bin/sh\n{PYTHON} -IS {SUPPORT}/processes/fork_client.py {name} "$@"\n', 0o755
    )
    machine.serve(f"{PYTHON} -P {SUPPORT}/processes/fork_server.py {name}")

    # The container shares this machine's ports, so the service gets a free one.
    made = NodeProcess.__new__(NodeProcess)
    made._place(machine.root / HOME.lstrip("/"))
    port = f"[Service]\nEnvironment=EVERBELL_SERVER_PORT={made.port}\n"
    port += f"Environment=EVERBELL_EXECUTION_PROJECT_UIDS={UIDS}\n"  # from the first start on
    machine.file(f"{UNIT}.d/port.conf", port)

    # Without `-y`, the installation only shows its plan.
    plan = as_root(machine, "service install; echo exit $?")
    assert "will create the system user" in plan
    assert f"exit {EXIT_USAGE}" in plan
    assert not made.directory.exists()

    installed = as_root(machine, "service install -y", PROGRAM)
    assert f"http://127.0.0.1:{made.port}/ui/sign-in?link=" in installed

    (made.directory / "everbell.toml").write_text(f"[execution]\nproject_uids = {UIDS}\n")
    create_admin = f"cd {HOME} && {PROGRAM} credential create --scope admin --json"
    made.headers = headers_of(json.loads(shell_as(machine, "everbell", create_admin))["data"])
    machine.run("systemctl", "stop", "everbell")
    return made


@pytest.fixture
def gate(machine, node):
    """Jobs that wait for a file. Afterwards, they are deleted and the service is stopped."""
    override_unit(machine, "")
    (machine.root / "srv/gates").mkdir(exist_ok=True)
    made = Gate(node, machine.root / "srv/gates", "/srv/gates")
    yield made
    override_unit(machine, "")
    machine.run("systemctl", "stop", "everbell")
    for name in made.names:
        as_root(machine, f"job delete {name} --yes")
    shutil.rmtree(made.place)


def as_root(machine, words, program=FORKED):
    """Run an `everbell` command without a terminal, and return its output and its messages."""
    return machine.run("sh", "-c", f"exec 2>&1 </dev/null; cd /tmp; {program} {words}")


def shell_as(machine, user, script, check=True):
    return machine.run("su", user, "-s", "/bin/sh", "-c", script, check=check)


def headers_of(credential):
    return {"x-api-key": credential["api_key"], "x-secret-key": credential["api_secret"]}


def write_drop_in(machine, text):
    """Replace the tests' drop-in for the unit."""
    machine.file(f"{UNIT}.d/test.conf", text)
    machine.run("systemctl", "daemon-reload")


def override_unit(machine, lines):
    """Replace the drop-in by these lines for [Service], and allow any number of quick restarts."""
    write_drop_in(machine, f"[Unit]\nStartLimitIntervalSec=0\n[Service]\nRestartSec=0\n{lines}")


def service_state(machine):
    words = ("--property=ActiveState", "--property=Result", "--value")
    shown = machine.run("systemctl", "show", *words, "everbell").split()
    return ServiceState(active=shown[1], result=shown[0])


def journal(machine):
    return machine.run("journalctl", "--unit=everbell", "--no-pager")


# --- starting and using the service ---------------------------------------------------------------


def assert_restarts_after(machine, node, command):
    """Run a shell command in which {supervisor} is the unit's main pid, and {node} its child."""

    def main_pid():
        return machine.run("systemctl", "show", "--property=MainPID", "--value", "everbell").strip()

    def is_ready():
        return service_state(machine).active == "active" and node.call("GET", "/readyz")[0] == 200

    supervisor = main_pid()
    child = f"$(cat /proc/{supervisor}/task/{supervisor}/children)"
    machine.run("sh", "-c", command.format(supervisor=supervisor, node=child))

    until(lambda: main_pid() not in {supervisor, "0"}, 40, f"a new process after `{command}`")
    until(is_ready, 40, f"the service is ready after `{command}`")


def assert_a_repeated_run_kills_its_orphan(machine, node):
    words = ["sh", "-c", "echo $$ $PPID; exec sleep 300"]
    action = {"kind": "command", "argv": words, "cwd": "/", "user": "daemon"}
    node.make("/jobs", {"name": "orphan", "action": action})
    run = node.make("/jobs/orphan/runs", {})["id"]
    orphan, launcher = until(partial(output_of, node, run), 20, "the job has started").split()

    # All of Everbell's processes die at once, so none of them can stop the job's command.
    kill_all = f"kill -STOP {launcher} {{node}}; kill -KILL {launcher} {{node}} {{supervisor}}"
    assert_restarts_after(machine, node, kill_all)

    until(lambda: "killed what an earlier" in output_of(node, run), 60, "the run is repeated")
    assert machine.run("sh", "-c", f"cat /proc/{orphan}/cmdline || true") == ""
    node.make(f"/runs/{run}/cancel", {})


def test_the_service_starts_restarts_and_stops(machine, node):
    # systemd counts the service as started only when the API answers.
    machine.run("systemctl", "enable", "--now", "everbell")
    assert node.call("GET", "/readyz")[0] == 200

    # The service comes back after a crash.
    assert_restarts_after(machine, node, "kill -KILL {supervisor}")
    if IS_DEEP:  # slow: the run is repeated only when the dead node's lease has ended
        assert_a_repeated_run_kills_its_orphan(machine, node)

    # With a short watchdog, the supervisor kills a node that hangs.
    write_drop_in(machine, "[Service]\nWatchdogSec=2\n")
    machine.run("systemctl", "restart", "everbell")
    assert_restarts_after(machine, node, "kill -STOP {node}")
    assert "doesn't respond; killing it" in journal(machine)

    # If the supervisor itself hangs, systemd kills it.
    assert_restarts_after(machine, node, "kill -STOP {supervisor}")
    assert "Watchdog timeout" in journal(machine)

    machine.run("systemctl", "stop", "everbell")
    assert service_state(machine) == STOPPED_CLEANLY


def test_root_uses_the_service_from_any_directory(machine, node):
    machine.run("systemctl", "start", "everbell")
    assert "nothing to change" in as_root(machine, "service install")

    # Root reaches the service without options. Another user gets a hint.
    assert "1 of 1 up" in machine.run("sh", "-c", "cd /; everbell status")
    assert "use sudo" in shell_as(machine, "nobody", "cd /; everbell status 2>&1", check=False)

    # A job reads the clock's state as the node does ("True"), and finds the command `everbell`.
    ntp = "import ctypes; print(ctypes.CDLL(None).adjtimex(ctypes.c_buffer(512)) >= 0)"
    as_root(machine, f"job create ntp -- sh -c '/usr/bin/python3 -c \"{ntp}\"; everbell --version'")
    printed = as_root(machine, "job run ntp --wait")
    assert "\nTrue\n" in printed
    assert "\neverbell " in printed

    # Unlike a backup, a restore works only if root names the service's configuration.
    as_root(machine, "backup /tmp/copy.db", PROGRAM)
    machine.run("systemctl", "stop", "everbell")
    assert "--config" in as_root(machine, "restore /tmp/copy.db --yes || true")
    as_root(machine, f"--config {HOME}/everbell.toml restore /tmp/copy.db --yes")

    # After root's commands, the service still owns all its files, and starts.
    as_root(machine, "secret rekey --yes")
    assert machine.run("find", HOME, "-not", "-user", "everbell") == ""
    machine.run("systemctl", "start", "everbell")
    machine.run("systemctl", "stop", "everbell")


@pytest.mark.deep
def test_without_the_sandbox_roots_jobs_have_the_rights_of_cron(machine, node):
    machine.run("systemctl", "start", "everbell")
    machine.file("/srv/private", "only for its owner", 0o600)
    machine.run("chown", "nobody", "/srv/private")
    machine.file("/srv/tab", "# reader\n0 0 1 1 * cat /srv/private\n")

    # In the sandbox, root's job can't read another user's file. So the import is refused.
    assert "--no-sandbox" in as_root(machine, "import crontab /srv/tab || true")
    as_root(machine, "job create reader --cron @yearly --user root -- cat /srv/private")
    assert "Permission denied" in as_root(machine, "job run reader --wait || true")

    try:
        # Without the sandbox, the job reads the file.
        assert "will restart it" in as_root(machine, "service install --no-sandbox -y")
        assert "only for its owner" in as_root(machine, "job run reader --wait")

        # A later installation keeps that choice, and the import is no longer refused.
        assert "nothing to change" in as_root(machine, "service install")
        assert "--no-sandbox" not in as_root(machine, "import crontab /srv/tab")
    finally:
        as_root(machine, "service install --sandbox -y")
        machine.run("systemctl", "stop", "everbell")


def test_a_wrong_configuration_is_not_tried_again(machine, node):
    config = node.directory / "everbell.toml"
    valid_text = config.read_text()
    config.write_text(MISSPELLED_SETTING + valid_text)

    machine.run("systemctl", "start", "everbell", check=False)

    assert service_state(machine) == FAILED_FOR_GOOD
    assert "server.prot" in journal(machine)

    config.write_text(valid_text)
    machine.run("systemctl", "reset-failed", "everbell")


# --- isolation ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("options", "refusal"),
    [
        pytest.param(
            "--set execution.user=everbell --set execution.project_uids=0",
            "execution.user is 'everbell'",
            id="commands would run as the node's user",
        ),
        pytest.param(
            "--set execution.user=root --set execution.project_uids=0",
            "execution.user is 'root'",
            id="commands would run as root",
        ),
        pytest.param(
            "--set server.port=0",
            "may not run processes as the user of a project",
            id="outside systemd the node may not switch users",
        ),
    ],
)
def test_a_node_that_could_not_protect_its_secrets_does_not_start(machine, node, options, refusal):
    start = f"cd {HOME}; {PROGRAM} start {options} 2>&1; echo exit $?"

    shown = shell_as(machine, "everbell", start)

    assert refusal in shown
    assert "exit 0" not in shown


SHOW_IDENTITY = "id -u; grep Seccomp: /proc/self/status"
"""Prints the user id, and "Seccomp: 2" if the unit's filter of system calls applies."""
READ_FILES = f"cat {HOME}/.everbell {HOME}/everbell.db* {HOME}/everbell.toml"
READ_ENVIRONMENTS = "cat /proc/$PPID/environ /proc/*/environ | tr '\\0' '\\n'"
NODE_SECRET, ALPHA_SECRET = "swordfish", "marlin"


class Project(NamedTuple):
    uid: int
    headers: dict


def create_project(node, name):
    """Create a project, with a credential that may store and run commands there."""
    project_id = node.make("/projects", {"name": name})["id"]
    scopes = ["read", "run", "write", "exec"]
    credential = node.make("/credentials", {"project": project_id, "scopes": scopes})
    return Project(UIDS + project_id, headers_of(credential))


def probe(script):
    return {"kind": "command", "argv": ["sh", "-c", f"{SHOW_IDENTITY}; {script}"]}


def probes_against(victim_pid):
    """Return actions that print a secret, or the word "stopped", if the isolation fails."""
    return {
        "files": probe(READ_FILES),
        "admin": probe(f"{PROGRAM} credential create --scope admin --config {HOME}/everbell.toml"),
        "environment": probe(READ_ENVIRONMENTS),
        "socket": probe(f"curl -sS --unix-socket {HOME}/everbell.db-api http://node/credentials"),
        "signal": probe(
            f"kill -STOP $PPID && echo stopped; kill -STOP {victim_pid} && echo stopped"
        ),
        "arguments": probe("cat /proc/*/cmdline | tr '\\0' '\\n'"),
        "neighbour": probe(f"ls /proc/{victim_pid}/cwd/ && echo stopped; cat /tmp/everbell*/*"),
        "script": {"kind": "script", "text": f"{SHOW_IDENTITY}; {READ_FILES}"},
    }


def words_that_prove_a_leak(node):
    """Return the three secrets, and parts of each credential and of the database file."""
    secrets = load_secrets(node.directory)
    assert secrets is not None
    return [secrets.secret_key, NODE_SECRET, ALPHA_SECRET, "api_secret", "eb_", "SQLite format"]


def found_in(text, words):
    return [word for word in words if word in text]


def state_of(node, run):
    return node.call("GET", f"/runs/{run}")[1]["data"]["state"]


def run_to_its_end(node, job, **request):
    """Run a job, and return its output."""
    run = node.make(f"/jobs/{job}/runs", request)["id"]
    until(lambda: state_of(node, run) in {"succeeded", "failed"}, 20, f"{job} ends")
    return output_of(node, run)


def start_victim(node):
    """Start a command with a secret in its environment and arguments. Return its run and pid."""
    assert node.call("PUT", "/secrets/TOKEN", {"value": ALPHA_SECRET})[0] == 200
    argv = ["sh", "-c", "echo $$; sleep 90", ALPHA_SECRET]
    action = {"kind": "command", "argv": argv, "env": {"TOKEN": "${secret.TOKEN}"}}
    node.make("/jobs", {"name": "victim", "action": action})
    run = node.make("/jobs/victim/runs", {})["id"]
    return run, until(lambda: output_of(node, run), 20, "the victim's process id").split()[0]


def assert_no_job_starts_in_the_nodes_directory(node):
    node.make("/jobs", {"name": "inside", "action": {**probe("ls; cat .everbell"), "cwd": HOME}})

    assert run_to_its_end(node, "inside") == ""
    [refused] = node.call("GET", "/runs?job=inside")[1]["data"]
    assert refused["error"].startswith("can't enter the working directory")


def assert_the_kernel_prefers_to_kill_a_job(node):
    """The launcher must still change its score after it has examined the jobs of other users."""
    node.make("/jobs", {"name": "score", "action": probe("cat /proc/self/oom_score_adj")})

    assert run_to_its_end(node, "score").split()[-1] == "300"


def assert_other_ways_to_store_a_command_leak_nothing(node, project, secret_words):
    spy = probe(READ_ENVIRONMENTS)
    harmless = {"kind": "command", "argv": ["sh"]}
    for name in ("put", "patch", "run"):
        node.make("/jobs", {"name": name, "action": harmless})
    applied = [
        {"name": "applied", "action": spy},
        {"name": "checked", "action": harmless, "check": spy},
    ]

    assert node.call("PUT", "/jobs/put", {"name": "put", "action": spy})[0] == 200
    assert node.call("PATCH", "/jobs/patch", {"action": spy})[0] == 200
    assert node.call("POST", "/apply", {"jobs": applied})[0] == 200

    requests = {"put": {}, "patch": {}, "applied": {}, "run": {"args": spy["argv"][1:]}}
    for name, request in requests.items():
        output = run_to_its_end(node, name, **request)
        assert output.startswith(f"{project.uid}\nSeccomp:\t2\n"), (name, output)
        assert found_in(output, secret_words) == [], (name, output)


def test_commands_reach_nothing_of_the_node_or_of_another_project(machine, node):
    # The node has a secret in its environment. `node.headers` selects who calls the API.
    write_drop_in(machine, f"[Service]\nEnvironment=SECRET_OF_THE_NODE={NODE_SECRET}\n")
    machine.run("systemctl", "start", "everbell")
    admin_headers = node.headers
    alpha, beta = create_project(node, "alpha"), create_project(node, "beta")
    credentials_before = node.call("GET", "/credentials")[1]["data"]

    # A command of alpha keeps running, with a secret, as alpha's own user.
    node.headers = alpha.headers
    victim_run, victim_pid = start_victim(node)
    assert machine.run("stat", "--format=%u", f"/proc/{victim_pid}").strip() == str(alpha.uid)

    # Outside the sandbox, the scripts of the probes find the secrets.
    secret_words = words_that_prove_a_leak(node)
    for script, word in (
        (READ_FILES, secret_words[0]),
        (READ_ENVIRONMENTS, NODE_SECRET),
        (READ_ENVIRONMENTS, ALPHA_SECRET),
    ):
        search = f"({script}) 2>/dev/null | grep -acF -e {shlex.quote(word)} || true"
        assert int(machine.run("sh", "-c", search)) > 0, script

    # Each probe of beta runs as beta's user inside the sandbox, and reaches nothing.
    node.headers = beta.headers
    for name, action in probes_against(victim_pid).items():
        node.make("/jobs", {"name": name, "action": action})
        output = run_to_its_end(node, name)
        assert output.startswith(f"{beta.uid}\nSeccomp:\t2\n"), (name, output)
        assert found_in(output, [*secret_words, "stopped"]) == [], (name, output)
    assert_no_job_starts_in_the_nodes_directory(node)
    assert_the_kernel_prefers_to_kill_a_job(node)
    assert_other_ways_to_store_a_command_leak_nothing(node, beta, secret_words)

    # The node can still cancel alpha's command, although that runs as another user.
    node.headers = alpha.headers
    assert node.call("POST", f"/runs/{victim_run}/cancel")[0] == 200
    until(lambda: state_of(node, victim_run) == "cancelled", 20, "the victim is cancelled")
    assert machine.run("sh", "-c", f"ls -d /proc/{victim_pid} || true") == ""

    # No credential was added. The node never warned of exposed secrets, or lacked a right.
    node.headers = admin_headers
    assert node.call("GET", "/credentials")[1]["data"] == credentials_before
    assert "job commands run as" not in journal(machine)
    assert "not permitted" not in journal(machine)


# --- stops and restarts ---------------------------------------------------------------------------


def assert_doctors_advice_restores_the_ordering(machine, service):
    """Remove the drop-in that orders a service after mounts. It must return without a restart."""
    machine.run("rm", "-f", f"/etc/systemd/system/{service}.service.d/everbell-order.conf")
    machine.run("systemctl", "daemon-reload")
    show = partial(machine.run, "systemctl", "show", "--value", service)
    pid = show("-pMainPID")

    [advice] = re.findall(r"`sudo everbell (service .*?)` once", as_root(machine, "doctor || true"))
    as_root(machine, f"{advice} -y")

    assert {"remote-fs.target", "nss-user-lookup.target"} <= set(show("-pAfter").split())
    assert show("-pMainPID") == pid
    assert "network mounts" not in as_root(machine, "doctor || true")


@pytest.mark.usefixtures("gate")
def test_the_node_stops_before_network_mounts_and_starts_after_them(machine):
    # This stands for a slow mount. It notes the node's state when it is mounted and unmounted.
    note = "/bin/sh -c 'systemctl is-active everbell >> /srv/gates/states || true'"
    machine.file(
        "/etc/systemd/system/nas.service",
        "[Unit]\nBefore=remote-fs.target\n[Service]\nType=oneshot\nRemainAfterExit=yes\n"
        f"ExecStart=/bin/sleep 1\nExecStart={note}\nExecStop={note}\n",
    )
    # As in a boot or shutdown, one transaction starts or stops all three units.
    units = ("nas.service", "remote-fs.target", "everbell.service")
    names = " ".join(units)
    target = f"[Unit]\nWants={names}\nAfter={names}\nPropagatesStopTo={names}\n"
    machine.file("/etc/systemd/system/all.target", target)
    machine.run("systemctl", "start", "all.target")
    assert_doctors_advice_restores_the_ordering(machine, "everbell")
    machine.file("/srv/gates/states", "")

    machine.run("systemctl", "stop", "all.target", *units)
    machine.run("systemctl", "start", "all.target")

    node_at_unmount, node_at_mount = machine.run("cat", "/srv/gates/states").split()
    assert node_at_unmount == "inactive"
    assert node_at_mount == "inactive"


def fail_by_watchdog_and_wrong_configuration(machine, node):
    """Abort the current node as the watchdog would, and let the next one fail to start."""
    machine.run("systemctl", "kill", "--kill-whom=main", "--signal=ABRT", "everbell")
    config = node.directory / "everbell.toml"
    valid_text = config.read_text()
    config.write_text(MISSPELLED_SETTING + valid_text)
    machine.run("systemctl", "restart", "everbell", check=False)
    config.write_text(valid_text)


def test_a_restart_lets_running_jobs_finish(machine, node, gate):
    # The first node starts two jobs. `backup` writes temporary files, and prints them at its end.
    machine.run("systemctl", "restart", "everbell")
    write_files = "echo kept | tee /tmp/f /dev/shm/f >/dev/null"
    backup = gate.start("backup", before=write_files, after="cat /tmp/f /dev/shm/f")
    endless = gate.start("endless")

    # After a restart with two processes, a third job starts.
    override_unit(machine, f"ExecStart=\nExecStart={PROGRAM} start --processes 2\n")
    machine.run("systemctl", "restart", "everbell")
    second = gate.start("second")

    # After another restart, only the newest node counts as up.
    override_unit(machine, "")
    machine.run("systemctl", "restart", "everbell")
    assert "1 of 1 up" in as_root(machine, "status")

    # For a service, `stop --let-finish` refers to systemd.
    assert "systemctl restart" in as_root(machine, "stop --let-finish || true")

    # The old nodes outlive a failure of the service: `compact` finds the database still in use.
    fail_by_watchdog_and_wrong_configuration(machine, node)
    assert service_state(machine) == FAILED_FOR_GOOD
    assert "`everbell stop`" in as_root(machine, "compact || true")
    machine.run("systemctl", "start", "everbell")

    # A run on an old node can be cancelled through the new node.
    node.make(f"/runs/{endless}/cancel", {})
    assert gate.ended(endless)["state"] == "cancelled"

    # The other two runs succeed with their whole output, and both temporary files have survived.
    assert gate.open("backup")["state"] == "succeeded"
    assert gate.open("second")["state"] == "succeeded"
    assert output_of(node, backup) == "begun\nkept\nkept\nended\n"
    assert output_of(node, second) == "begun\nended\n"
    until(lambda: "finishing" not in as_root(machine, "status"), 20, "the old nodes have ended")


@pytest.mark.deep
def test_a_stop_gives_all_nodes_the_whole_grace(machine, node, gate):
    # The slow jobs need 5 s to end. That is within the grace, but beyond systemd's two timeouts.
    grace = "Environment=EVERBELL_EXECUTION_SHUTDOWN_GRACE=9\n"
    override_unit(machine, f"{grace}WatchdogSec=4\nTimeoutStopSec=4\n")

    # A node that has stepped aside and the current node each run a slow and an endless job.
    machine.run("systemctl", "restart", "everbell")
    old_slow, old_endless = gate.start("old-slow", after="sleep 5"), gate.start("old-endless")
    machine.run("systemctl", "restart", "everbell")
    new_slow, new_endless = gate.start("new-slow", after="sleep 5"), gate.start("new-endless")

    # The service is stopped just as the 5 s begin. No node is left behind.
    for name in ("old-slow", "new-slow"):
        (gate.place / name).touch()
    machine.run("systemctl", "stop", "everbell")
    assert service_state(machine) == STOPPED_CLEANLY
    assert list((node.directory / ".finishing").iterdir()) == []

    def outcome(run):
        shown = json.loads(as_root(machine, f"run get {run} --json"))["data"]
        return shown["state"], shown["error"]

    assert outcome(old_slow) == ("succeeded", "")
    assert outcome(old_endless) == ("failed", "its node shut down before the run ended")
    assert outcome(new_slow) == ("succeeded", "")
    assert outcome(new_endless) == ("failed", "its node shut down before the run ended")


# --- Django's runner ------------------------------------------------------------------------------

SHOP = "/srv/shop"
SHOP_FILES = {
    "manage.py": """
from django.core.management import execute_from_command_line

if __name__ == "__main__":
    execute_from_command_line()
""",
    "shop/settings.py": """
SECRET_KEY = "for-tests-only"
INSTALLED_APPS = ["shop", "everbell.django"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "/srv/shop/data/db"}}
SCHEDULED_JOBS = {
    name: {"command": "wait_for", "args": [name], "schedule": "@every 1s", "overlap": "skip"}
    for name in open("/srv/shop/jobs").read().split()
}
""",
    "shop/management/commands/wait_for.py": """
import os, time
from pathlib import Path
from django.core.management import BaseCommand

class Command(BaseCommand):
    def add_arguments(self, parser):
        parser.add_argument("name")

    def handle(self, name, **_):
        Path("/tmp", name).write_text("ended")
        with open(f"data/{name}.log", "a", buffering=1) as log:
            print("begun", file=log)
            while not os.path.exists(f"data/{name}"):
                time.sleep(0.1)
            print(Path("/tmp", name).read_text(), file=log)
""",
    "shop/__init__.py": "",
}


class Shop:
    """A Django project whose runner has the units of `deploy`. Only `data` is writable for it."""

    def __init__(self, machine):
        self.machine = machine
        self.data = machine.root / "srv/shop/data"
        for name, text in SHOP_FILES.items():
            machine.file(f"{SHOP}/{name}", text)
        machine.file(f"{SHOP}/jobs", "")
        machine.file(f"{SHOP}/.venv/bin/python", f'#!/bin/sh\n{PYTHON} "$@"\n', 0o755)
        machine.run("useradd", "--system", "--user-group", "shop")
        machine.run("install", "-d", "-o", "shop", f"{SHOP}/data")
        for suffix in ("", "-tmp"):
            unit = (CHECKOUT / f"deploy/everbell-django{suffix}.service").read_text()
            machine.file(f"/etc/systemd/system/shop-jobs{suffix}.service", unit)
        machine.run("systemctl", "daemon-reload")
        migrate = ".venv/bin/python manage.py migrate --settings shop.settings"
        shell_as(machine, "shop", f"cd {SHOP} && {migrate}")

    def deploy(self, job):
        """Restart the runner with only this job, which waits for a file, and wait for its run."""
        self.machine.file(f"{SHOP}/jobs", job)
        self.machine.run("systemctl", "restart", "shop-jobs")
        until(partial(self.log, job), 60, f"{job} has begun")

    def log(self, job):
        path = self.data / f"{job}.log"
        return path.read_text().split() if path.exists() else []


def test_a_restart_of_djangos_runner_lets_jobs_finish_until_a_stop(machine, node):
    shop = Shop(machine)
    quick_stop = "[Service]\nEnvironment=EVERBELL_EXECUTION_SHUTDOWN_GRACE=0.1\n"
    machine.file("/etc/systemd/system/shop-jobs.service.d/test.conf", quick_stop)
    machine.run("systemctl", "daemon-reload")
    try:
        for job in ("mails", "endless", "newest"):
            shop.deploy(job)

        # The first runner's job has outlived two restarts, with its file in /tmp.
        (shop.data / "mails").touch()
        until(lambda: "ended" in shop.log("mails"), 30, "the first job ends")
        assert shop.log("mails")[:2] == ["begun", "ended"]
    finally:
        machine.run("systemctl", "stop", "shop-jobs")

    # The stop has also reached the second runner, which was still finishing its job.
    state = machine.run("systemctl", "show", "--property=Result", "--value", "shop-jobs")
    assert state.strip() == "success"
    until(lambda: not machine.run("pgrep", "-u", "shop", check=False), 20, "no process is left")


# --- upgrades -------------------------------------------------------------------------------------


def unit_of_1_0(has_sandbox):
    words = ("git", "-c", "safe.directory=*", "show", "7f4b56b4:deploy/everbell.service")
    unit = subprocess.check_output(words, cwd=CHECKOUT, text=True)
    if has_sandbox:
        return unit
    return unit.partition("# The sandbox.")[0] + unit[unit.index("[Install]") :]


@pytest.mark.parametrize("has_sandbox", [False, True], ids=["no sandbox", "sandbox"])
@pytest.mark.requires("git-history")
@pytest.mark.deep
def test_the_unit_of_1_0_is_replaced_after_a_warning(machine, node, gate, has_sandbox):
    # Version 1.0 had no `everbell-tmp`, the unit that keeps the sandbox's /tmp through a restart.
    old_unit = unit_of_1_0(has_sandbox)
    machine.run("systemctl", "stop", "everbell", "everbell-tmp", check=False)
    machine.run("rm", "-f", "/etc/systemd/system/everbell-tmp.service")

    # An edited unit is kept, and the plan shows the lines that it lacks.
    machine.file(UNIT, f"# edited\n{old_unit}")
    plan = as_root(machine, "service install --dry-run")
    assert "keeping" in plan
    assert "RestartKillSignal=SIGUSR2" in plan
    assert ("JoinsNamespaceOf" in plan) == has_sandbox

    # Under the original unit, `doctor` warns about restarts.
    machine.file(UNIT, old_unit)
    override_unit(machine, "Environment=EVERBELL_EXECUTION_SHUTDOWN_GRACE=0.1\n")
    machine.run("systemctl", "start", "everbell")
    run = gate.start("backup")
    assert "a restart stops running jobs" in as_root(machine, "doctor || true")

    # The installation names the running job first, and then stops the node without stepping aside.
    asides = journal(machine).count("stepped aside")
    shown = as_root(machine, "service install -y")
    assert shown.index("running now: backup") < shown.index("will stop it")
    assert gate.ended(run)["state"] == "failed"
    assert journal(machine).count("stepped aside") == asides, "SIGUSR2 would kill a node of 1.0"

    # The new unit lets nodes step aside, and has the sandbox only if the old unit had it.
    new_unit = machine.run("cat", UNIT)
    tmp_state = machine.run("systemctl", "is-active", "everbell-tmp", check=False)
    assert "SIGUSR2" in new_unit
    assert ("PrivateTmp" in new_unit) == has_sandbox
    assert (tmp_state == "active\n") == has_sandbox
    assert "nothing to change" in as_root(machine, "service install")


@pytest.mark.deep
@pytest.mark.usefixtures("gate")
def test_after_a_restart_the_service_waits_for_a_node_of_1_2(machine):
    # Version 1.2 gets a program and a database of its own.
    shutil.copytree(checkout(RELEASES[4]) / "src", machine.root / "opt/earlier/src")
    earlier = "/opt/earlier/everbell"
    python = PYTHON.replace("/opt/checkout/src", "/opt/earlier/src")
    machine.file(earlier, f'#!/bin/sh\n{python} -m everbell "$@"\n', 0o755)
    config = machine.root / HOME.lstrip("/") / "everbell.toml"
    usual = {path: path.read_text() for path in (config, config.with_name(".everbell"))}
    config.write_text('[database]\nurl = "sqlite:///earlier.db"\n')

    def restart_with(program):
        # Without `override_unit`, whose other lines would replace the unit's rules for restarts.
        write_drop_in(machine, f"[Service]\nExecStart=\nExecStart={program} start\n")
        machine.run("systemctl", "restart", "everbell", check=False)

    def as_earlier(words):
        return shell_as(machine, "everbell", f"cd {HOME}; {earlier} {words}")

    def refusals():
        return journal(machine).count("can't be upgraded while it is used by node")

    try:
        # While a node of 1.2 runs a job, the installation says that this node must stop.
        as_earlier("init --new")
        restart_with(earlier)
        as_earlier("job create backup -- sh -c 'until [ -e /srv/gates/backup ]; do sleep 1; done'")
        as_earlier("job run backup")
        until(lambda: "backup" in as_earlier("run list --state running"), 20, "the job runs")
        shown = as_root(machine, "service install -y || true")
        assert f"stop every node that is older than {release_of(OLDEST_NODE_FORMAT)}" in shown

        # After a restart, this version refuses to upgrade the database under the old node.
        # By default, systemd would give up on the sixth start within ten seconds.
        restart_with(PROGRAM)
        until(lambda: refusals() > 6, 60, "systemd keeps trying")

        # Once the old node has finished its job, the new node starts.
        (machine.root / "srv/gates/backup").touch()
        until(lambda: service_state(machine).active == "active", 60, "the new node has started")
        assert "backup" in as_root(machine, "run list --state succeeded")
    finally:
        machine.run("systemctl", "stop", "everbell")
        for path, text in usual.items():
            path.write_text(text)


# --- an agent -------------------------------------------------------------------------------------


@pytest.mark.deep
def test_an_agent_is_installed_with_one_command(machine, node):
    # The installation needs a token from the node.
    machine.run("systemctl", "start", "everbell")
    assert "has no token" in as_root(machine, "service install --agent -y || true")
    project = node.make("/projects", {"name": "a"})
    token = node.make("/agents", {"name": "web1", "project": project["id"]})["token"]
    install = f"EVERBELL_JOIN={token} {PROGRAM} service install --agent -y 2>&1"

    try:
        # With the token, the agent joins. Repeating the command changes nothing.
        assert "will join http://127.0.0.1" in machine.run("sh", "-c", install)
        assert "nothing to change" in machine.run("sh", "-c", install)
        assert_doctors_advice_restores_the_ordering(machine, "everbell-agent")

        # An agent can't step aside, so its unit lacks the lines for that.
        unit = machine.run("cat", "/etc/systemd/system/everbell-agent.service")
        assert "KillMode=mixed" in unit
        assert "SIGUSR2" not in unit
        assert "-tmp" not in unit

        # A job runs as the agent's user, unless it names another.
        as_root(machine, "job create -p a who --run-on host=web1 -- id -un")
        assert "everbell-agent\n" in as_root(machine, "job run -p a who --wait")
        as_root(machine, "job edit -p a who --user daemon")
        assert "daemon\n" in as_root(machine, "job run -p a who --wait")

        # Other users can read the agent's name, but not its secret.
        read_both = "cd /var/lib/everbell-agent; cat agent-name .everbell-agent"
        assert shell_as(machine, "nobody", read_both, check=False) == "web1\n"
    finally:
        as_root(machine, "agent remove web1 -y")

    # The removed agent exits because its credential is refused, and systemd doesn't restart it.
    show = ("systemctl", "show", "everbell-agent", "-p", "ActiveState", "-p", "ExecMainStatus")
    ended = {"ActiveState=failed", f"ExecMainStatus={EXIT_AUTH}"}
    until(lambda: set(machine.run(*show).split()) == ended, 30, "a removed agent isn't restarted")

    # Uninstalling leaves no unit, directory or user of the agent. The node and its command stay.
    assert "all jobs of this machine will stop" in as_root(machine, "service uninstall --agent -y")
    as_root(machine, "service uninstall --agent --delete-data -y")
    left = machine.run("sh", "-c", "ls /etc/systemd/system /var/lib; cat /etc/passwd")
    assert "everbell-agent" not in left
    assert "1 of 1 up" in machine.run("everbell", "status")
    machine.run("systemctl", "stop", "everbell")


# --- moving a machine's crontabs and timers to Everbell, and back ---------------------------------

MOVE = "import machine --move --skip-bad"
"""Imports all crontabs and timers, the *originals*, and switches them off."""
ORIGINAL_TICKS = {"root root one", "ann ann two", "shop bob", "timer-system root", "timer-ann ann"}
"""What the originals of `real_cron` log each minute: a name, the user, and a crontab's variable."""
EVERBELL_TICKS = ORIGINAL_TICKS | {"timer-bob bob"}
"""Bob is logged out, so systemd doesn't run his timer, but Everbell does."""


@pytest.mark.deep
def test_a_machine_moves_in_and_out_again(machine, node):
    """The last test, because it uninstalls the service. It waits for two of cron's minutes."""
    install_the_originals_and_one_own_job(machine)
    files_before = real_cron.files(machine)
    real_cron.start(machine)

    # The plan names what packages have installed. Neither it nor an unconfirmed move changes files.
    plan = as_root(machine, "import machine --dry-run --skip-bad")
    [packaged] = [line for line in plan.splitlines() if "installed by packages" in line]
    assert "/etc/cron.d/e2scrub_all" in packaged
    assert "man-db.timer" in packaged
    assert "add --yes" in as_root(machine, f"{MOVE} || true")
    assert real_cron.files(machine) == files_before

    # The machine moves in, and then people change it.
    assert_a_killed_move_is_reported_and_can_be_repeated(machine)
    assert_changes_to_moved_originals_are_noticed(machine)
    assert_the_job_of_an_expired_account_is_refused(machine)
    assert_a_boot_timers_job_runs_only_after_a_boot(machine)

    # Everbell runs each command as its user. `ticks` fails if one ran twice in a minute.
    until(lambda: real_cron.ticks(machine, "everbell") == EVERBELL_TICKS, 30, "Everbell runs them")
    moved_minute = real_cron.last_minute(machine, "everbell")
    until(lambda: not node.runs("&state=running") + node.runs("&state=claimed"), 30, "all ended")

    # A user's jobs can be exported as a crontab.
    exported_lines = as_root(machine, "export --crontab --user ann").splitlines()
    assert "WORD=two" in exported_lines
    assert f"* * * * * {real_cron.TICK} ann" in exported_lines

    # Root adds a crontab line. Uninstalling asks first, and names the job that has no original.
    real_cron.sh(machine, "(crontab -l; echo '@yearly true later') | crontab -")
    question = as_root(machine, "service uninstall || true")
    assert "add --yes" in question
    assert "own" in question.partition("will stop: ")[2]

    # The machine moves out: the originals are back and run, and the service is gone.
    log_size = len((machine.root / "srv/ticks/log").read_text())
    as_root(machine, "service uninstall -y")
    assert_the_files_are_restored_with_roots_new_line(machine, files_before)
    assert service_state(machine).active == "inactive"
    assert not (machine.root / UNIT.lstrip("/")).exists()
    ticks_since_then = partial(real_cron.ticks, machine, "original", since=log_size)
    until(lambda: ticks_since_then() == ORIGINAL_TICKS, 30, "the originals run")

    # In the database, a moved job is disabled, and the job that watched the originals is gone.
    assert not is_enabled(machine, "slow")
    assert "nothing to change" in as_root(machine, "service uninstall")
    assert "check-moved" not in as_root(machine, "job list")

    # For the faulty crontabs and timers, the real cron and systemd are the reference.
    restored_minute = real_cron.last_minute(machine, "original")
    assert_the_same_commands_ran(machine, moved_minute, restored_minute)
    assert_cron_ran_nothing_that_the_plan_calls_ignored(machine, plan, moved_minute)


def is_enabled(machine, job):
    return json.loads(as_root(machine, f"job get {job} --json"))["data"]["enabled"]


def install_the_originals_and_one_own_job(machine):
    """Add ordinary and faulty crontabs and timers, and the line `leaving` of the user `leaver`."""
    real_cron.install(machine)
    untidy_machine.install(machine, seeds=EFFORT)
    real_cron.sh(machine, "useradd -m leaver; echo '@yearly true' | crontab -u leaver -")
    real_cron.sh(machine, "sed -i '/^@yearly/i # leaving' /var/spool/cron/crontabs/leaver")
    override_unit(machine, "")
    as_root(machine, "service install --no-sandbox -y")
    as_root(machine, "job create own --cron @yearly -- true")


def assert_a_killed_move_is_reported_and_can_be_repeated(machine):
    # The move is killed while it waits for slow.service, which runs until the file `go` exists.
    as_root(machine, f"{MOVE} -y > /srv/ticks/said 2>&1 & echo $! > /srv/ticks/pid")
    until(lambda: "moved /etc/cron.d/shop" in machine.run("cat", "/srv/ticks/said"), 30, "moved")
    real_cron.sh(machine, "kill -9 $(cat /srv/ticks/pid); touch /srv/ticks/go")

    # The timer's job stays disabled. `doctor` reports that, and lists the users of the moved jobs.
    assert not is_enabled(machine, "slow")
    doctor = as_root(machine, "doctor || true")
    assert "the jobs of slow.timer may not run" in doctor
    assert "run as that user: ann, bob," in doctor

    # A second move does the rest.
    assert "moved slow.timer" in as_root(machine, f"{MOVE} -y")
    assert "tick.timer" not in machine.run("systemctl", "list-timers")


def assert_changes_to_moved_originals_are_noticed(machine):
    # The move has added a job that watches the originals. Here, it runs only on request.
    check = "job run check-moved-originals --wait"
    as_root(machine, "job edit check-moved-originals --cron @yearly")

    # Another unit can't start a moved timer.
    machine.run("systemd-run", "--wait", "-pWants=slow.timer", "-pAfter=slow.timer", "true")
    assert machine.run("systemctl", "is-active", "slow.timer", check=False) == "inactive\n"

    # A person switches the timer on again, and removes a crontab. The job fails and reports both.
    real_cron.sh(
        machine,
        "rm -r /etc/systemd/system/slow.timer.d; systemctl daemon-reload;"
        "systemctl start slow.timer; mv /var/spool/cron/crontabs/leaver /srv",
    )
    report = as_root(machine, f"{check} 2>&1 || true")
    assert "slow.timer is switched on again" in report
    assert re.search(r"`everbell --config \S+ job disable leaving`", report), report
    assert "can't see" not in report, "the job reads the database"
    assert "check-moved-originals" in as_root(machine, "job list --failing")

    # With the crontab back and the move repeated, the job succeeds again.
    machine.run("mv", "/srv/leaver", "/var/spool/cron/crontabs")
    assert "switched off slow.timer" in as_root(machine, f"{MOVE} -y")
    as_root(machine, check)


def assert_the_job_of_an_expired_account_is_refused(machine):
    as_root(machine, "job run leaving --wait")

    machine.run("usermod", "--expiredate", "1", "leaver")

    assert "the account leaver has expired" in as_root(machine, "job run leaving --wait || true")


def assert_a_boot_timers_job_runs_only_after_a_boot(machine):
    def has_run():
        return ("booted", "root") in untidy_machine.ran(machine, by="everbell")

    assert not has_run()

    # To a node, the container has booted again.
    real_cron.sh(machine, "touch -h /run/systemd/inaccessible; systemctl restart everbell")

    until(has_run, 20, "the job of booted.timer runs as root")


def assert_the_files_are_restored_with_roots_new_line(machine, files_before):
    files_after = real_cron.files(machine)
    assert machine.run("crontab", "-l") == real_cron.CRONTABS["root"] + "@yearly true later\n"

    roots_crontab = "var/spool/cron/crontabs/root"
    del files_before[roots_crontab], files_after[roots_crontab]
    assert files_after == files_before


def assert_the_same_commands_ran(machine, moved_minute, restored_minute):
    """The same commands ran as the same users, in a minute with Everbell and in one without."""
    ran_in = partial(untidy_machine.each_minute, machine)
    with_everbell = ran_in(moved_minute)
    with contextlib.suppress(AssertionError):  # the next assertion shows the difference
        until(lambda: ran_in(restored_minute) == with_everbell, 5, "all ran")

    assert with_everbell == ran_in(restored_minute)
    assert len(ran_in(moved_minute, by="everbell")) > 10, "too few were moved to prove anything"


def assert_cron_ran_nothing_that_the_plan_calls_ignored(machine, plan, moved_minute):
    """The faulty crontabs, and the commands in them, are named case0, case1, and so on."""
    ignored_files = re.findall(r"(?m)^stays: (.*) \(cron (?:ignores [ti]|doesn't run)", plan)
    called_ignored = set(re.findall(r"case\d+", " ".join(ignored_files)))
    still_original = untidy_machine.each_minute(machine, moved_minute, by="original")
    run_by_cron = {name for name, _ in still_original}

    assert run_by_cron & called_ignored == set()
