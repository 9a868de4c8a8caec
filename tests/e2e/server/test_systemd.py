"""The systemd unit under a real systemd, in a container whose files are a copy of this machine's.

A credential of one project that may store commands tries to get at the secrets of the node and of
another project, whose command runs at the same time.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest

from everbell.config.secrets import load_secrets
from everbell.domain.cluster.formats import OLDEST_NODE_FORMAT, release_of
from support.effort import EFFORT, IS_DEEP
from support.machines import real_cron, untidy_machine
from support.machines.booted_machine import (
    CHECKOUT,
    PROGRAM,
    PYTHON,
    SUPPORT,
    BootedMachine,
    booted,
)
from support.processes.nodes import NodeProcess, until
from support.processes.restarts import Gate, output_of
from support.versions.releases import RELEASES, checkout

pytestmark = [pytest.mark.timeout(480), pytest.mark.xdist_group("systemd")]
HOME = "/var/lib/everbell"
WHO = "id -u; grep Seccomp: /proc/self/status"
FORKED = "/opt/everbell/bin/forked"
"""The same program for root, but forked from a process that has already imported it."""
UIDS = 1_900_000_000


@pytest.fixture(scope="module")
def machine() -> Iterator[BootedMachine]:
    """Boot a machine on which Everbell is installed as the page about deployment says."""
    with booted() as made:
        yield made


@pytest.fixture(scope="module")
def node(machine: BootedMachine) -> NodeProcess:
    """The installed service, started."""
    machine.install()
    name = f"everbell-machine-{os.getpid()}"
    machine.file(FORKED, f'#!/bin/sh\n{PYTHON} -IS {SUPPORT}/fork_client.py {name} "$@"\n', 0o755)
    machine.serve(f"{PYTHON} -P {SUPPORT}/fork_server.py {name}")
    made = NodeProcess.__new__(NodeProcess)
    made._place(machine.root / HOME.lstrip("/"))
    # The container shares this machine's ports.
    port = f"[Service]\nEnvironment=EVERBELL_SERVER_PORT={made.port}\n"
    port += f"Environment=EVERBELL_EXECUTION_PROJECT_UIDS={UIDS}\n"  # from the first start on
    machine.file("/etc/systemd/system/everbell.service.d/port.conf", port)
    shown = as_root(machine, "service install; echo exit $?")
    assert "will create the system user" in shown
    assert "exit 2" in shown, "it asks first"
    assert not made.directory.exists(), "it asks first"
    assert f"http://127.0.0.1:{made.port}/ui/sign-in?link=" in as_root(
        machine, "service install -y", PROGRAM
    )
    (made.directory / "everbell.toml").write_text(f"[execution]\nproject_uids = {UIDS}\n")
    key = json.loads(as_everbell(machine, "credential", "create", "--scope", "admin", "--json"))
    made.headers = {"x-api-key": key["data"]["api_key"], "x-secret-key": key["data"]["api_secret"]}
    machine.run("systemctl", "stop", "everbell")
    return made


def as_root(machine: BootedMachine, words: str, program: str = FORKED) -> str:
    return machine.run("sh", "-c", f"exec 2>&1 </dev/null; cd /tmp; {program} {words}")


def as_everbell(machine: BootedMachine, *words: str) -> str:
    return machine.run(
        "su", "everbell", "-s", "/bin/sh", "-c", f"cd {HOME} && {PROGRAM} {' '.join(words)}"
    )


def test_the_service_starts_restarts_and_stops(machine: BootedMachine, node: NodeProcess) -> None:
    machine.run("systemctl", "enable", "--now", "everbell")
    assert node.call("GET", "/readyz")[0] == 200, "it counts as started when the API answers"

    def restart_after(command: str) -> None:
        show = ("systemctl", "show", "--property=MainPID", "--value", "everbell")
        main = machine.run(*show).strip()
        child = f"$(cat /proc/{main}/task/{main}/children)"
        machine.run("sh", "-c", command.format(supervisor=main, node=child))
        until(lambda: machine.run(*show).strip() not in {main, "0"}, 40, command)
        until(lambda: state(machine)[0] == "active" and is_ready(node), 40, command)

    restart_after("kill -KILL {supervisor}")

    if IS_DEEP:  # the run is repeated only when the dead node's lease has ended
        words = ["sh", "-c", "echo $$ $PPID; exec sleep 300"]
        action = {"kind": "command", "argv": words, "cwd": "/", "user": "daemon"}
        node.make("/jobs", {"name": "orphan", "action": action})
        run = node.make("/jobs/orphan/runs", {})["id"]
        pid, launcher = until(partial(output, node, run), 20, "it has started").split()
        restart_after(
            f"kill -STOP {launcher} {{node}}; kill -KILL {launcher} {{node}} {{supervisor}}"
        )
        until(lambda run=run: "killed what an earlier" in output(node, run), 60, "it is repeated")
        assert not machine.run("sh", "-c", f"cat /proc/{pid}/cmdline || true")
        node.make(f"/runs/{run}/cancel", {})

    machine.file("/etc/systemd/system/everbell.service.d/test.conf", "[Service]\nWatchdogSec=2\n")
    machine.run("systemctl", "daemon-reload")
    machine.run("systemctl", "restart", "everbell")
    restart_after("kill -STOP {node}")
    assert "doesn't respond; killing it" in journal(machine)
    restart_after("kill -STOP {supervisor}")
    assert "Watchdog timeout" in journal(machine)
    machine.run("systemctl", "stop", "everbell")
    assert state(machine) == ("inactive", "success")


def test_root_uses_the_service_from_any_directory(
    machine: BootedMachine, node: NodeProcess
) -> None:
    machine.run("systemctl", "start", "everbell")
    assert "nothing to change" in as_root(machine, "service install")
    assert "1 of 1 up" in machine.run("sh", "-c", "cd /; everbell status")
    other = ["su", "nobody", "-s", "/bin/sh", "-c", "cd /; everbell status 2>&1"]
    assert "use sudo" in machine.run(*other, check=False)
    # A job reads the clock's state as the node does, and finds the command.
    ntp = "import ctypes; print(ctypes.CDLL(None).adjtimex(ctypes.c_buffer(512)) >= 0)"
    as_root(machine, f"job create ntp -- sh -c '/usr/bin/python3 -c \"{ntp}\"; everbell --version'")
    assert "True\neverbell " in as_root(machine, "job run ntp --wait")
    as_root(machine, "backup /tmp/copy.db", PROGRAM)
    machine.run("systemctl", "stop", "everbell")
    assert "--config" in as_root(machine, "restore /tmp/copy.db --yes || true")
    as_root(machine, f"--config {HOME}/everbell.toml restore /tmp/copy.db --yes")
    as_root(machine, "secret rekey --yes")
    assert machine.run("find", HOME, "-not", "-user", "everbell") == ""
    machine.run("systemctl", "start", "everbell")
    machine.run("systemctl", "stop", "everbell")


def test_without_the_sandbox_roots_jobs_have_the_rights_of_cron(
    machine: BootedMachine, node
) -> None:
    machine.run("systemctl", "start", "everbell")
    machine.file("/srv/private", "only for its owner", 0o600)
    machine.run("chown", "nobody", "/srv/private")
    machine.file("/srv/tab", "# reader\n0 0 1 1 * cat /srv/private\n")
    assert "--no-sandbox" in as_root(machine, "import crontab /srv/tab")
    assert "Permission denied" in as_root(machine, "job run reader --wait || true")
    try:
        assert "will restart it" in as_root(machine, "service install --no-sandbox -y")
        assert "only for its owner" in as_root(machine, "job run reader --wait")
        assert "nothing to change" in as_root(machine, "service install")
        assert "--no-sandbox" not in as_root(machine, "import crontab /srv/tab")
    finally:
        as_root(machine, "service install --sandbox -y")
        machine.run("systemctl", "stop", "everbell")


def test_a_wrong_configuration_is_not_tried_again(
    machine: BootedMachine, node: NodeProcess
) -> None:
    config = node.directory / "everbell.toml"
    text = config.read_text()
    config.write_text(f"[server]\nprot = 1\n{text}")
    machine.run("systemctl", "start", "everbell", check=False)
    assert state(machine) == ("failed", "exit-code")
    assert "server.prot" in journal(machine)
    config.write_text(text)
    machine.run("systemctl", "reset-failed", "everbell")


@pytest.mark.parametrize(
    ("setting", "said"),
    [
        ("execution.user=everbell", "execution.user is 'everbell'"),  # it can read the secrets
        ("execution.user=root", "execution.user is 'root'"),
        ("server.port=0", "may not run processes as the user of a project"),  # not by systemd
    ],
)
def test_a_node_that_could_not_protect_its_secrets_does_not_start(
    machine: BootedMachine, node: NodeProcess, setting: str, said: str
) -> None:
    uids = "--set execution.project_uids=0" if "user" in setting else ""
    command = f"{PROGRAM} start --set {setting} {uids} 2>&1; echo exit $?"
    answer = machine.run("su", "everbell", "-s", "/bin/sh", "-c", f"cd {HOME}; {command}")
    assert said in answer
    assert "exit 0" not in answer


def test_commands_reach_nothing_of_the_node_or_of_another_project(
    machine: BootedMachine, node: NodeProcess
) -> None:
    machine.file(
        "/etc/systemd/system/everbell.service.d/test.conf",
        "[Service]\nEnvironment=SECRET_OF_THE_NODE=swordfish\n",
    )
    machine.run("systemctl", "daemon-reload")
    machine.run("systemctl", "start", "everbell")
    admin, keys, uids = node.headers, {}, {}
    for name in ("alpha", "beta"):
        project = node.make("/projects", {"name": name})
        uids[name] = UIDS + project["id"]
        scopes = ["read", "run", "write", "exec"]
        made = node.make("/credentials", {"project": project["id"], "scopes": scopes})
        keys[name] = {"x-api-key": made["api_key"], "x-secret-key": made["api_secret"]}
    before = node.call("GET", "/credentials")[1]["data"]

    node.headers = keys["alpha"]
    assert node.call("PUT", "/secrets/TOKEN", {"value": "marlin"})[0] == 200
    env = {"TOKEN": "${secret.TOKEN}"}
    command = {"kind": "command", "argv": ["sh", "-c", "echo $$; sleep 90", "marlin"], "env": env}
    node.make("/jobs", {"name": "victim", "action": command})
    victim = node.make("/jobs/victim/runs", {})["id"]
    pid = until(lambda: output(node, victim), 20, "the victim's process id").split()[0]
    assert machine.run("stat", "--format=%u", f"/proc/{pid}").strip() == str(uids["alpha"])

    node.headers = keys["beta"]
    attempts = {
        "files": f"cat {HOME}/.everbell {HOME}/everbell.db* {HOME}/everbell.toml",
        "admin": f"{PROGRAM} credential create --scope admin --config {HOME}/everbell.toml",
        "environment": "cat /proc/$PPID/environ /proc/*/environ | tr '\\0' '\\n'",
        "socket": f"curl -sS --unix-socket {HOME}/everbell.db-api http://node/credentials",
        "signal": f"kill -STOP $PPID && echo stopped; kill -STOP {pid} && echo stopped",
        "arguments": "cat /proc/*/cmdline | tr '\\0' '\\n'",
        "neighbour": f"ls /proc/{pid}/cwd/ && echo stopped; cat /tmp/everbell*/*",
    }
    secrets = load_secrets(node.directory)
    assert secrets is not None
    words = (secrets.secret_key, "swordfish", "marlin", "api_secret", "eb_", "SQLite format")
    for name, action in (
        *((name, command_of(text)) for name, text in attempts.items()),
        ("script", {"kind": "script", "text": f"{WHO}; " + attempts["files"]}),
    ):
        node.make("/jobs", {"name": name, "action": action})
        text = run_to_its_end(node, name)
        assert text.startswith(f"{uids['beta']}\nSeccomp:\t2\n"), (name, text)
        assert not any(word in text for word in (*words, "stopped")), (name, text)

    inside = {**command_of("ls; cat .everbell"), "cwd": HOME}
    node.make("/jobs", {"name": "inside", "action": inside})
    assert run_to_its_end(node, "inside") == ""
    [refused] = node.call("GET", "/runs?job=inside")[1]["data"]
    assert refused["error"].startswith("can't enter the working directory")

    # The same by every other way to store a job or to change what it does.
    spy = command_of(attempts["environment"])
    harmless = {"kind": "command", "argv": ["sh"]}
    for name in ("put", "patch", "run"):
        node.make("/jobs", {"name": name, "action": harmless})
    assert node.call("PUT", "/jobs/put", {"name": "put", "action": spy})[0] == 200
    assert node.call("PATCH", "/jobs/patch", {"action": spy})[0] == 200
    applied = [
        {"name": "applied", "action": spy},
        {"name": "checked", "action": harmless, "check": spy},
    ]
    assert node.call("POST", "/apply", {"jobs": applied})[0] == 200
    for name, given in (
        ("put", {}),
        ("patch", {}),
        ("applied", {}),
        ("run", {"args": spy["argv"][1:]}),
    ):
        text = run_to_its_end(node, name, given)
        assert not any(word in text for word in words), (name, text)

    node.headers = keys["alpha"]
    assert node.call("POST", f"/runs/{victim}/cancel")[0] == 200
    until(lambda: state_of(node, victim) == "cancelled", 20, "ended")
    assert not machine.run("sh", "-c", f"ls -d /proc/{pid} || true")
    node.headers = admin
    assert node.call("GET", "/credentials")[1]["data"] == before
    assert "job commands run as" not in journal(machine)
    assert "not permitted" not in journal(machine)


def command_of(text: str) -> dict[str, Any]:
    return {"kind": "command", "argv": ["sh", "-c", f"{WHO}; {text}"]}


def output(node: NodeProcess, run: str) -> str:
    return str(node.call("GET", f"/runs/{run}/output")[1] or "")


def run_to_its_end(node: NodeProcess, name: str, given: dict[str, Any] | None = None) -> str:
    run = node.make(f"/jobs/{name}/runs", given or {})["id"]
    until(lambda: state_of(node, run) in {"succeeded", "failed"}, 20, name)
    return output(node, run)


def state_of(node: NodeProcess, run: str) -> str:
    return str(node.call("GET", f"/runs/{run}")[1]["data"]["state"])


def state(machine: BootedMachine) -> tuple[str, str]:
    """Return the state of the service and how its main process ended."""
    words = ("--property=ActiveState", "--property=Result", "--value")
    shown = machine.run("systemctl", "show", *words, "everbell").split()
    return shown[1], shown[0]


def journal(machine: BootedMachine) -> str:
    return machine.run("journalctl", "--unit=everbell", "--no-pager")


def is_ready(node: NodeProcess) -> bool:
    try:
        return bool(node.call("GET", "/readyz")[0] == 200)
    except OSError:
        return False


UNIT = "/etc/systemd/system/everbell.service"


@pytest.fixture
def gate(machine: BootedMachine, node: NodeProcess) -> Iterator[Gate]:
    """Jobs that wait for a file. Afterwards, they are deleted and the service is stopped."""
    drop_in(machine, "")
    (machine.root / "srv/gates").mkdir(exist_ok=True)
    made = Gate(node, machine.root / "srv/gates", "/srv/gates")
    yield made
    drop_in(machine, "")
    machine.run("systemctl", "stop", "everbell")
    for name in made.names:
        as_root(machine, f"job delete {name} --yes")
    shutil.rmtree(made.place)


def drop_in(machine: BootedMachine, lines: str) -> None:
    text = f"[Unit]\nStartLimitIntervalSec=0\n[Service]\nRestartSec=0\n{lines}"
    machine.file(f"{UNIT}.d/test.conf", text)
    machine.run("systemctl", "daemon-reload")


def add_ordering_as_doctor_says(machine: BootedMachine, name: str) -> None:
    """Take a running service's drop-in away, and check that it comes back without a restart."""
    machine.run("rm", "-f", f"/etc/systemd/system/{name}.service.d/everbell-order.conf")
    machine.run("systemctl", "daemon-reload")
    show = partial(machine.run, "systemctl", "show", "--value", name)
    pid = show("-pMainPID")

    [advice] = re.findall(r"`sudo everbell (service .*?)` once", as_root(machine, "doctor || true"))
    as_root(machine, f"{advice} -y")

    assert {"remote-fs.target", "nss-user-lookup.target"} <= set(show("-pAfter").split())
    assert show("-pMainPID") == pid
    assert "network mounts" not in as_root(machine, "doctor || true")


@pytest.mark.usefixtures("gate")
def test_the_node_stops_before_network_mounts_and_starts_after_them(machine: BootedMachine) -> None:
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
    add_ordering_as_doctor_says(machine, "everbell")
    machine.file("/srv/gates/states", "")

    machine.run("systemctl", "stop", "all.target", *units)
    machine.run("systemctl", "start", "all.target")

    assert machine.run("cat", "/srv/gates/states").split() == ["inactive", "inactive"]


def test_a_restart_lets_running_jobs_finish(
    machine: BootedMachine, node: NodeProcess, gate
) -> None:
    machine.run("systemctl", "restart", "everbell")
    files = ("echo kept | tee /tmp/f /dev/shm/f >/dev/null", "cat /tmp/f /dev/shm/f")
    backup, endless = gate.start("backup", *files), gate.start("endless")
    drop_in(machine, f"ExecStart=\nExecStart={PROGRAM} start --processes 2\n")
    machine.run("systemctl", "restart", "everbell")
    second = gate.start("second")
    drop_in(machine, "")
    machine.run("systemctl", "restart", "everbell")
    assert "1 of 1 up" in as_root(machine, "status")
    assert "systemctl restart" in as_root(machine, "stop --let-finish || true")

    # They also outlive what happens to later nodes: the watchdog, and a wrong configuration.
    machine.run("systemctl", "kill", "--kill-whom=main", "--signal=ABRT", "everbell")
    config = node.directory / "everbell.toml"
    text = config.read_text()
    config.write_text(f"[server]\nprot = 1\n{text}")
    machine.run("systemctl", "restart", "everbell", check=False)
    config.write_text(text)
    assert state(machine) == ("failed", "exit-code")
    assert "`everbell stop`" in as_root(machine, "compact || true")
    machine.run("systemctl", "start", "everbell")

    node.make(f"/runs/{endless}/cancel", {})
    assert gate.ended(endless)["state"] == "cancelled"
    assert [gate.open(name)["state"] for name in ("backup", "second")] == ["succeeded"] * 2
    assert output_of(node, backup) == "begun\nkept\nkept\nended\n"
    assert output_of(node, second) == "begun\nended\n"
    until(lambda: "finishing" not in as_root(machine, "status"), 20, "the old nodes have ended")


def test_a_stop_gives_all_nodes_the_whole_grace(
    machine: BootedMachine, node: NodeProcess, gate
) -> None:
    grace = "Environment=EVERBELL_EXECUTION_SHUTDOWN_GRACE=9\n"
    drop_in(machine, f"{grace}WatchdogSec=4\nTimeoutStopSec=4\n")
    machine.run("systemctl", "restart", "everbell")
    runs = [gate.start("old-slow", after="sleep 5"), gate.start("old-endless")]
    machine.run("systemctl", "restart", "everbell")
    runs += [gate.start("new-slow", after="sleep 5"), gate.start("new-endless")]
    for name in ("old-slow", "new-slow"):
        (gate.place / name).touch()
    machine.run("systemctl", "stop", "everbell")
    assert state(machine) == ("inactive", "success")
    assert not list((node.directory / ".finishing").iterdir())
    ended = [json.loads(as_root(machine, f"run get {run} --json"))["data"] for run in runs]
    cut_off = ("failed", "its node shut down before the run ended")
    assert [(it["state"], it["error"]) for it in ended] == [("succeeded", ""), cut_off] * 2


@pytest.mark.parametrize("has_sandbox", [False, True])
@pytest.mark.requires("git-history")
def test_the_unit_of_1_0_is_replaced_after_a_warning(machine, node, gate, has_sandbox) -> None:
    words = ("git", "-c", "safe.directory=*", "show", "7f4b56b4:deploy/everbell.service")
    old = subprocess.check_output(words, cwd=CHECKOUT, text=True)
    if not has_sandbox:
        old = old.partition("# The sandbox.")[0] + old[old.index("[Install]") :]
    machine.run("systemctl", "stop", "everbell", "everbell-tmp", check=False)
    machine.run("rm", "-f", "/etc/systemd/system/everbell-tmp.service")
    machine.file(UNIT, f"# edited\n{old}")
    shown = as_root(machine, "service install --dry-run")
    assert "keeping" in shown
    assert "RestartKillSignal=SIGUSR2" in shown
    assert ("JoinsNamespaceOf" in shown) == has_sandbox

    machine.file(UNIT, old)
    drop_in(machine, "Environment=EVERBELL_EXECUTION_SHUTDOWN_GRACE=0.1\n")
    machine.run("systemctl", "start", "everbell")
    run = gate.start("backup")
    assert "a restart stops running jobs" in as_root(machine, "doctor || true")
    asides = journal(machine).count("stepped aside")
    shown = as_root(machine, "service install -y")
    assert shown.index("running now: backup") < shown.index("will stop it")
    assert gate.ended(run)["state"] == "failed"
    assert journal(machine).count("stepped aside") == asides, "SIGUSR2 would kill a node of 1.0"
    unit = machine.run("cat", UNIT)
    assert "SIGUSR2" in unit
    assert ("PrivateTmp" in unit) == has_sandbox
    assert (
        machine.run("systemctl", "is-active", "everbell-tmp", check=False) == "active\n"
    ) == has_sandbox
    assert "nothing to change" in as_root(machine, "service install")


@pytest.mark.usefixtures("gate")
def test_after_a_restart_the_service_waits_for_a_node_of_1_2(machine: BootedMachine) -> None:
    # Version 1.2 gets a program and a database of its own.
    shutil.copytree(checkout(RELEASES[4]) / "src", machine.root / "opt/earlier/src")
    earlier = "/opt/earlier/everbell"
    python = PYTHON.replace("/opt/checkout/src", "/opt/earlier/src")
    machine.file(earlier, f'#!/bin/sh\n{python} -m everbell "$@"\n', 0o755)
    config = machine.root / HOME.lstrip("/") / "everbell.toml"
    usual = {path: path.read_text() for path in (config, config.with_name(".everbell"))}
    config.write_text('[database]\nurl = "sqlite:///earlier.db"\n')

    def restart_with(program: str) -> None:
        # Without `drop_in`, whose other lines would replace the unit's rules for restarts.
        lines = f"[Service]\nExecStart=\nExecStart={program} start\n"
        machine.file(f"{UNIT}.d/test.conf", lines)
        machine.run("systemctl", "daemon-reload")
        machine.run("systemctl", "restart", "everbell", check=False)

    def as_earlier(words: str) -> str:
        return machine.run("su", "everbell", "-s", "/bin/sh", "-c", f"cd {HOME}; {earlier} {words}")

    def refusals() -> int:
        return journal(machine).count("can't be upgraded while it is used by node")

    try:
        as_earlier("init --new")
        restart_with(earlier)
        as_earlier("job create backup -- sh -c 'until [ -e /srv/gates/backup ]; do sleep 1; done'")
        as_earlier("job run backup")
        until(lambda: "backup" in as_earlier("run list --state running"), 20, "the job runs")
        shown = as_root(machine, "service install -y || true")
        assert f"stop every node that is older than {release_of(OLDEST_NODE_FORMAT)}" in shown

        restart_with(PROGRAM)
        # By default, systemd gives up on the sixth start within ten seconds.
        until(lambda: refusals() > 6, 60, "systemd keeps trying")
        (machine.root / "srv/gates/backup").touch()
        until(lambda: state(machine)[0] == "active", 60, "the new node has started")
        assert "backup" in as_root(machine, "run list --state succeeded")
    finally:
        machine.run("systemctl", "stop", "everbell")
        for path, text in usual.items():
            path.write_text(text)


def test_an_agent_is_installed_with_one_command(machine: BootedMachine, node: NodeProcess) -> None:
    machine.run("systemctl", "start", "everbell")
    assert "has no token" in as_root(machine, "service install --agent -y || true")
    added = node.make(
        "/agents", {"name": "web1", "project": node.make("/projects", {"name": "a"})["id"]}
    )
    install = f"EVERBELL_JOIN={added['token']} {PROGRAM} service install --agent -y 2>&1"
    try:
        assert "will join http://127.0.0.1" in machine.run("sh", "-c", install)
        assert "nothing to change" in machine.run("sh", "-c", install)
        add_ordering_as_doctor_says(machine, "everbell-agent")
        unit = machine.run("cat", "/etc/systemd/system/everbell-agent.service")
        assert "KillMode=mixed" in unit
        assert not any(word in unit for word in ("SIGUSR2", "-tmp")), "an agent can't step aside"
        as_root(machine, "job create -p a who --run-on host=web1 -- id -un")
        assert "everbell-agent\n" in as_root(machine, "job run -p a who --wait")
        as_root(machine, "job edit -p a who --user daemon")
        assert "daemon\n" in as_root(machine, "job run -p a who --wait")
        name = [
            "su",
            "nobody",
            "-s",
            "/bin/sh",
            "-c",
            "cd /var/lib/everbell-agent; cat agent-name .everbell-agent",
        ]
        assert machine.run(*name, check=False) == "web1\n", "the name is public, the secret is not"
    finally:
        as_root(machine, "agent remove web1 -y")
    show = ("systemctl", "show", "everbell-agent", "-p", "ActiveState", "-p", "ExecMainStatus")
    ended = {"ActiveState=failed", "ExecMainStatus=4"}
    until(lambda: set(machine.run(*show).split()) == ended, 30, "a removed agent isn't restarted")
    assert "all jobs of this machine will stop" in as_root(machine, "service uninstall --agent -y")
    as_root(machine, "service uninstall --agent --delete-data -y")
    left = machine.run("sh", "-c", "ls /etc/systemd/system /var/lib; cat /etc/passwd")
    assert "everbell-agent" not in left
    assert "1 of 1 up" in machine.run("everbell", "status"), "the node and the link stay"
    machine.run("systemctl", "stop", "everbell")


def test_a_machine_moves_in_and_out_again(machine: BootedMachine, node: NodeProcess) -> None:
    """The last test, because it uninstalls the service. It waits for two of cron's minutes."""
    real_cron.install(machine)
    untidy_machine.install(machine, seeds=EFFORT)
    real_cron.sh(machine, "useradd -m leaver; echo '@yearly true' | crontab -u leaver -")
    real_cron.sh(machine, "sed -i '/^@yearly/i # leaving' /var/spool/cron/crontabs/leaver")
    drop_in(machine, "")
    as_root(machine, "service install --no-sandbox -y")
    as_root(machine, "job create own --cron @yearly -- true")
    before = real_cron.files(machine)
    real_cron.start(machine)
    plan = as_root(machine, "import machine --dry-run --skip-bad")
    [packaged] = [it for it in plan.splitlines() if "installed by packages" in it]
    assert "/etc/cron.d/e2scrub_all" in packaged
    assert "man-db.timer" in packaged
    assert "add --yes" in as_root(machine, "import machine --move --skip-bad || true")
    assert real_cron.files(machine) == before

    # The move waits for a timer's service, and is killed there.
    move = "import machine --move --skip-bad -y"
    as_root(machine, f"{move} > /srv/ticks/said 2>&1 & echo $! > /srv/ticks/pid")
    until(lambda: "moved /etc/cron.d/shop" in machine.run("cat", "/srv/ticks/said"), 30, "moved")
    real_cron.sh(machine, "kill -9 $(cat /srv/ticks/pid); touch /srv/ticks/go")
    assert not json.loads(as_root(machine, "job get slow --json"))["data"]["enabled"]
    doctor = as_root(machine, "doctor || true")
    assert "the jobs of slow.timer may not run" in doctor
    assert "run as that user: ann, bob," in doctor
    assert "moved slow.timer" in as_root(machine, move)
    assert "tick.timer" not in machine.run("systemctl", "list-timers")
    _change_the_originals(machine)
    _expire_an_account_and_boot(machine)
    each = {"root root one", "ann ann two", "shop bob", "timer-system root", "timer-ann ann"}
    expected = each | {"timer-bob bob"}
    until(lambda: real_cron.ticks(machine, "everbell") == expected, 30, "Everbell runs them")
    moved_minute = real_cron.last_minute(machine, "everbell")
    until(lambda: not node.runs("&state=running") + node.runs("&state=claimed"), 30, "all ended")
    exported = as_root(machine, "export --crontab --user ann")
    assert {"WORD=two", f"* * * * * {real_cron.TICK} ann"} <= set(exported.splitlines())

    edit = "(crontab -l; echo '@yearly true later') | crontab -"
    real_cron.sh(machine, edit)
    shown = as_root(machine, "service uninstall || true")
    assert "add --yes" in shown
    assert "own" in shown.partition("will stop: ")[2]
    ran = len((machine.root / "srv/ticks/log").read_text())
    as_root(machine, "service uninstall -y")
    after = real_cron.files(machine)
    assert machine.run("crontab", "-l") == real_cron.CRONTABS["root"] + "@yearly true later\n"
    del before["var/spool/cron/crontabs/root"], after["var/spool/cron/crontabs/root"]
    assert after == before
    assert state(machine)[0] == "inactive"
    assert not (machine.root / UNIT[1:]).exists()
    until(lambda: real_cron.ticks(machine, "original", ran) == each, 30, "the originals run")
    assert not json.loads(as_root(machine, "job get slow --json"))["data"]["enabled"]
    assert "nothing to change" in as_root(machine, "service uninstall")
    assert "check-moved" not in as_root(machine, "job list")
    _compare_minutes(machine, plan, moved_minute, real_cron.last_minute(machine, "original"))


def _change_the_originals(machine: BootedMachine) -> None:
    """No unit starts a moved timer, and the job of the move notices what people do."""
    check = "job run check-moved-originals --wait"
    as_root(machine, "job edit check-moved-originals --cron @yearly")
    machine.run("systemd-run", "--wait", "-pWants=slow.timer", "-pAfter=slow.timer", "true")
    assert machine.run("systemctl", "is-active", "slow.timer", check=False) == "inactive\n"
    real_cron.sh(
        machine,
        "rm -r /etc/systemd/system/slow.timer.d; systemctl daemon-reload;"
        "systemctl start slow.timer; mv /var/spool/cron/crontabs/leaver /srv",
    )
    said = as_root(machine, f"{check} 2>&1 || true")
    assert "slow.timer is switched on again" in said
    assert re.search(r"`everbell --config \S+ job disable leaving`", said), said
    assert "can't see" not in said, "the job reads the database"
    assert "check-moved-originals" in as_root(machine, "job list --failing")
    machine.run("mv", "/srv/leaver", "/var/spool/cron/crontabs")
    assert "switched off slow.timer" in as_root(machine, "import machine --move --skip-bad -y")
    as_root(machine, check)


def _expire_an_account_and_boot(machine: BootedMachine) -> None:
    as_root(machine, "job run leaving --wait")
    machine.run("usermod", "--expiredate", "1", "leaver")
    assert "the account leaver has expired" in as_root(machine, "job run leaving --wait || true")
    assert ("booted", "root") not in untidy_machine.ran(machine, by="everbell")
    # To a node, the container has booted again.
    real_cron.sh(machine, "touch -h /run/systemd/inaccessible; systemctl restart everbell")
    until(lambda: ("booted", "root") in untidy_machine.ran(machine, by="everbell"), 20, "at boot")


def _compare_minutes(machine: BootedMachine, plan: str, moved: str, restored: str) -> None:
    """The same commands ran as the same users, and none of them in a file that is called dead."""
    with_everbell = untidy_machine.each_minute(machine, moved)
    with contextlib.suppress(AssertionError):
        until(lambda: untidy_machine.each_minute(machine, restored) == with_everbell, 5, "all ran")
    assert with_everbell == untidy_machine.each_minute(machine, restored)
    assert len(untidy_machine.each_minute(machine, moved, "everbell")) > 10
    dead = " ".join(re.findall(r"(?m)^stays: (.*) \(cron (?:ignores [ti]|doesn't run)", plan))
    left = {name for name, _ in untidy_machine.each_minute(machine, moved, "original")}
    assert left & set(re.findall(r"case\d+", dead)) == set()
