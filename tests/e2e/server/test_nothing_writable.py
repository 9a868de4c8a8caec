"""A node and an agent in a container whose files are all read-only, as a user without account."""

import os
import shutil
from contextlib import closing

import pytest

from support.processes import program
from support.processes.agents import AgentProcess, as_admin
from support.processes.nodes import STEADY_NODE, until
from support.processes.read_only import CONTAINER, hand_over
from support.servers.private_https import SLACK, private_https

pytestmark = [pytest.mark.requires("root"), pytest.mark.timeout(300)]

CAUSE = "this machine has no writable temporary directory"
SCRIPT = {"kind": "script", "text": "true"}
COMMAND = {"kind": "command", "argv": ["true"]}
READS_ITS_DATA = {"kind": "command", "argv": ["grep", "-q", "apples"], "cwd": "/"}


def ended_run(node, name, action, **fields):
    node.make("/jobs", {"name": name, "action": action, **fields})
    node.make(f"/jobs/{name}/runs", {})
    [run] = until(lambda: node.runs(f"&job={name}&state=succeeded,failed"), 20, name)
    return run


@pytest.mark.deep
def test_a_node_fails_only_the_jobs_that_need_a_directory(
    new_node, postgres_server, tmp_path, monkeypatch
):
    url = postgres_server.url(postgres_server.migrated_database())
    node = new_node(config=f'{STEADY_NODE}[database]\nurl = "{url}"\n')
    hand_over(node.directory)
    with private_https(tmp_path / "server") as server:
        # A relative path, because the node's children don't inherit its capability.
        shutil.copy(server.ca, node.directory)
        env = os.environ | {"SSL_CERT_FILE": "ca.pem", "https_proxy": server.proxy_url}
        with (node.directory / "node.log").open("ab") as log:
            node.process = program.start(["start"], node.directory, env, log, inside=CONTAINER)
        until(node.ready, 20, "the node is ready")

        # A callback, a webhook and a chat message arrive.
        ended_run(node, "call", {"kind": "http", "url": f"https://{server.address}/call"})
        node.cli("alert", "create", "ops", "--to", f"https://{server.address}/hook", "--to", SLACK)
        node.cli("alert", "test", "ops")
        paths = {request.path for request in server.received}
        assert paths == {"/call", "/hook", f"/services/{SLACK.removeprefix('slack://')}"}

    # A command with a working directory runs, and gets its data.
    assert ended_run(node, "reader", READS_ITS_DATA, data=["apples"])["state"] == "succeeded"

    # Other commands and scripts fail with the cause.
    assert CAUSE in ended_run(node, "command", COMMAND)["error"]
    assert CAUSE in ended_run(node, "script", SCRIPT)["error"]

    assert node.stop() == 0
    assert "Traceback" not in node.log()


def test_an_agent_with_a_volume_fails_only_the_jobs_that_need_a_directory(new_node, tmp_path):
    node = as_admin(new_node())
    node.start()
    with closing(AgentProcess(node, tmp_path / "web1")) as agent:
        agent.env["VOLUME"] = str(agent.directory)  # for its credential and its lock
        agent.env["EVERBELL_CONFIG"] = str(agent.directory / "everbell.toml")
        hand_over(agent.directory)

        agent.start(inside=CONTAINER)

        reader = ended_run(node, "reader", READS_ITS_DATA, data=["apples"], run_on="host=web1")
        assert reader["state"] == "succeeded", reader["error"]
        assert CAUSE in ended_run(node, "script", SCRIPT, run_on="host=web1")["error"]
