"""The guide that turns a directory into a service, followed in a container."""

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
COPY, SYSTEMD, SYSVINIT = (
    block.text.replace("# ", "")
    for block in blocks(ROOT / "docs/how-to/service-from-a-directory.md", "console")
)


@pytest.fixture
def machine():
    with booted() as machine:
        machine.install()
        machine.run("mkdir", "-p", "/srv/node", "/opt/everbell/share")
        machine.run("ln", "-s", "/opt/checkout/deploy", "/opt/everbell/share/everbell")
        yield machine


def shell(machine, text):
    return machine.run("sh", "-ec", f"exec 2>&1 </dev/null; cd /srv/node; {text}")


def runs_a_job(machine, name, options=""):
    command = f"cd /var/lib/everbell; runuser -u everbell -- {PROGRAM} {options} job"
    shell(machine, f"{command} create {name} --run-on role=service -- id -un")
    return "everbell" in shell(machine, f"{command} run {name} --wait").splitlines()


@pytest.fixture
def djinn(machine, postgres_server, redis_server):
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
    assert runs_a_job(djinn, "after")
    assert "1 of 1 up" in shell(djinn, "cd /; everbell status")


def test_every_verb_of_the_sysvinit_script(djinn):
    assert "everbell started" in shell(djinn, SYSVINIT)
    script = "/etc/init.d/everbell"
    for verb in ("start", "reload", "restart", "try-restart", "force-reload"):
        before = shell(djinn, f"{script} status")
        shell(djinn, f"{script} {verb}")
        assert runs_a_job(djinn, verb)
        assert (shell(djinn, f"{script} status") == before) == (verb in {"start", "reload"})
    assert "not running" in shell(djinn, f"{script} stop; {script} try-restart; ! {script} status")

    options = "-config /etc/djinn/djinn-scheduler.conf"
    djinn.file("/etc/default/everbell", f'OPTIONS="{options}"\n')
    shell(djinn, "mv /var/lib/everbell /etc/djinn; install -d -o everbell /var/lib/everbell")
    shell(djinn, f"{script} start; {script} restart")
    assert runs_a_job(djinn, "elsewhere", options)


@pytest.mark.requires("rqlite")
def test_a_member_of_a_raft_cluster_runs_again_after_a_reboot(machine, tmp_path):
    members = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    shutil.copy(RQLITED, machine.root / "usr/local/bin/rqlited")
    env = {**os.environ, "EVERBELL_CLUSTER_PROGRAM": str(RQLITED)}
    homes = [tmp_path / name for name in ("service", "second", "third")]
    with ExitStack() as stack:
        nodes = []
        for home, address in zip(homes, members, strict=True):
            home.mkdir()
            (home / "everbell.toml").write_text(
                f"server.port = {free_port()}\nnode.labels = ['role={home.name}']\n"
                f"cluster.members = {members}\ncluster.address = '{address}'\n"
            )
            if nodes:
                shutil.copy(homes[0] / ".everbell", home)
            else:
                program.run(["credential", "init", "--generate"], home, env).check_returncode()
            log = stack.enter_context((home / "log").open("wb"))
            nodes.append(program.start(["start"], home, env, log))
            stack.callback(nodes[-1].wait, 120)
            stack.callback(nodes[-1].terminate)
        until(lambda: "Ctrl-C" in (homes[0] / "log").read_text(), 60, "the cluster is founded")
        nodes[0].terminate()
        nodes[0].wait(120)
        shutil.copytree(homes[0], machine.root / "srv/node", dirs_exist_ok=True)
        assert "/ui/sign-in?link=" in shell(machine, COPY + SYSTEMD)
        machine.reboot()
        assert runs_a_job(machine, "after")
