"""The guide that turns a directory into a service, followed in a container.

The node's directory is /srv/node. `COPY`, `SYSTEMD` and `SYSVINIT` are the commands of the guide's
three sections. A node has the label `role=service` if it is the one that becomes the service.
"""

import os
import shutil
from contextlib import ExitStack

import pytest

from support.machines.booted_machine import PROGRAM, booted
from support.manual.pages import ROOT, blocks
from support.processes import program
from support.processes.free_ports import free_port
from support.processes.nodes import until
from support.servers.rqlite_cluster import PROGRAM as RQLITED

pytestmark = [pytest.mark.timeout(900), pytest.mark.deep]  # each test boots a container twice
PAGE = ROOT / "docs/how-to/deploy.md"
HEADING_LINE = PAGE.read_text().splitlines().index("## Turn a node into a service") + 1
COPY, SYSTEMD, SYSVINIT = (
    block.text.replace("# ", "") for block in blocks(PAGE, "console") if block.line > HEADING_LINE
)
INIT_SCRIPT = "/etc/init.d/everbell"


@pytest.fixture
def machine():
    with booted() as machine:
        machine.install()
        machine.run("mkdir", "-p", "/srv/node", "/opt/everbell/share")
        machine.run("ln", "-s", "/opt/checkout/deploy", "/opt/everbell/share/everbell")
        yield machine


def shell(machine, text):
    return machine.run("sh", "-ec", f"exec 2>&1 </dev/null; cd /srv/node; {text}")


def service_runs_a_job(machine, name, options=""):
    """Create a job, and return whether the service runs it as the user `everbell`."""
    command = f"cd /var/lib/everbell; runuser -u everbell -- {PROGRAM} {options} job"
    shell(machine, f"{command} create {name} --run-on role=service -- id -un")
    return "everbell" in shell(machine, f"{command} run {name} --wait").splitlines()


@pytest.fixture
def djinn(machine, postgres_server, redis_server):
    """A machine after `COPY`, whose node has Djinn's configuration file, PostgreSQL and Redis."""
    name = postgres_server.new_database().rpartition("/")[2]
    machine.file(
        "/srv/node/djinn-scheduler.conf",
        f'drivers ["docker"]\nredis {{\naddr "{redis_server.addr}"\n}}\n'
        f'database {{\naddr "127.0.0.1:{postgres_server.port}"\nname "{name}"\n'
        f'username "postgres"\n}}\nserver {{\nport {free_port()}\n}}\n'
        'node {\nlabels ["role=service"]\n}\n',
    )
    shell(machine, f"{PROGRAM} init -config djinn-scheduler.conf; {COPY}")
    return machine


def test_a_node_on_postgresql_runs_again_after_a_reboot(djinn):
    assert "/ui/sign-in?link=" in shell(djinn, SYSTEMD)

    djinn.reboot()

    assert service_runs_a_job(djinn, "after")
    assert "1 of 1 up" in shell(djinn, "cd /; everbell status")


def test_every_verb_of_the_sysvinit_script(djinn):
    def status_with_pid():
        return shell(djinn, f"{INIT_SCRIPT} status")

    assert "everbell started" in shell(djinn, SYSVINIT)

    # These verbs keep the running process.
    for verb in ("start", "reload"):
        before = status_with_pid()
        shell(djinn, f"{INIT_SCRIPT} {verb}")
        assert service_runs_a_job(djinn, verb), verb
        assert status_with_pid() == before, verb

    # These verbs replace it.
    for verb in ("restart", "try-restart", "force-reload"):
        before = status_with_pid()
        shell(djinn, f"{INIT_SCRIPT} {verb}")
        assert service_runs_a_job(djinn, verb), verb
        assert status_with_pid() != before, verb

    # After `stop`, `try-restart` starts nothing, so `status` fails.
    stopped = shell(djinn, f"{INIT_SCRIPT} stop; {INIT_SCRIPT} try-restart; ! {INIT_SCRIPT} status")
    assert "not running" in stopped

    # `start` and `restart` find a configuration elsewhere, if /etc/default/everbell names it.
    options = "-config /etc/djinn/djinn-scheduler.conf"
    djinn.file("/etc/default/everbell", f'OPTIONS="{options}"\n')
    shell(djinn, "mv /var/lib/everbell /etc/djinn; install -d -o everbell /var/lib/everbell")
    shell(djinn, f"{INIT_SCRIPT} start; {INIT_SCRIPT} restart")
    assert service_runs_a_job(djinn, "elsewhere", options)


def start_raft_cluster(homes, stack):
    """Start a member in each directory, outside the container. They stop when `stack` closes."""
    members = [f"127.0.0.1:{free_port()}" for _ in homes]
    env = {**os.environ, "EVERBELL_CLUSTER_PROGRAM": str(RQLITED)}
    nodes = []
    for home, address in zip(homes, members, strict=True):
        home.mkdir()
        (home / "everbell.toml").write_text(
            f"server.port = {free_port()}\nnode.labels = ['role={home.name}']\n"
            f"cluster.members = {members}\ncluster.address = '{address}'\n"
        )
        if nodes:  # all members share the credentials of the first
            shutil.copy(homes[0] / ".everbell", home)
        else:
            program.run(["credential", "init", "--generate"], home, env).check_returncode()
        log = stack.enter_context((home / "log").open("wb"))
        nodes.append(program.start(["start"], home, env, log))
        stack.callback(nodes[-1].wait, 120)
        stack.callback(nodes[-1].terminate)
    until(lambda: "Ctrl-C" in (homes[0] / "log").read_text(), 60, "the cluster is founded")
    return nodes


@pytest.mark.requires("rqlite")
def test_a_member_of_a_raft_cluster_runs_again_after_a_reboot(machine, tmp_path):
    shutil.copy(RQLITED, machine.root / "usr/local/bin/rqlited")
    home = tmp_path / "service"
    with ExitStack() as stack:
        member, *_ = start_raft_cluster([home, tmp_path / "second", tmp_path / "third"], stack)

        # Stop one member, and follow the guide with its directory while the other two run.
        member.terminate()
        member.wait(120)
        shutil.copytree(home, machine.root / "srv/node", dirs_exist_ok=True)
        assert "/ui/sign-in?link=" in shell(machine, COPY + SYSTEMD)

        machine.reboot()

        assert service_runs_a_job(machine, "after")
