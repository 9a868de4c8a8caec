"""The pods of deploy/kubernetes.yaml start on an empty PostgreSQL, as its guide says."""

import base64
import json
import os
import re
import urllib.request
from contextlib import ExitStack

import pytest
import yaml

from support.manual.pages import ROOT
from support.processes import program
from support.processes.free_ports import free_port
from support.processes.nodes import until

pytestmark = [pytest.mark.e2e]


def test_all_replicas_start_together_with_the_variables_of_the_guide(postgres_server, tmp_path):
    deployment = next(yaml.safe_load_all((ROOT / "deploy/kubernetes.yaml").read_text()))["spec"]
    [container] = deployment["template"]["spec"]["containers"]
    secret = {
        "EVERBELL_SECRET_KEY": base64.b64encode(os.urandom(32)).decode(),
        "EVERBELL_DATABASE_URL": postgres_server.url(postgres_server.new_database()),
    }
    guide = (ROOT / "docs/how-to/containers.md").read_text()
    assert set(re.findall(r"--from-literal=(\w+)=", guide)) == set(secret)
    env = {**os.environ, **secret, **{it["name"]: it["value"] for it in container["env"]}}
    probe = container["startupProbe"]["httpGet"]["path"]
    pods = {tmp_path / f"pod-{number}": free_port() for number in range(deployment["replicas"])}
    with ExitStack() as stack:
        processes = []
        for data, port in pods.items():
            data.mkdir()
            log = stack.enter_context((data / "log").open("wb"))
            own = env | {"EVERBELL_SERVER_PORT": str(port)}
            processes.append(program.start(container["args"], data, own, log))
            stack.callback(processes[-1].wait, 60)
            stack.callback(processes[-1].kill)
        for process, (data, port) in zip(processes, pods.items(), strict=True):

            def is_ready():
                assert process.poll() is None, (data / "log").read_text()
                with urllib.request.urlopen(f"http://127.0.0.1:{port}{probe}"):
                    return True

            until(is_ready, 30, f"{data.name} is ready")
        listed = program.run(["node", "list", "--json"], data, env)
        assert len(json.loads(listed.stdout)["data"]) == len(pods), listed.stderr
        assert "/ui/sign-in?link=" in program.run(["open"], data, env).stdout
