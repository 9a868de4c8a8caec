"""A project of the previous release keeps the hosts that it calls."""

import json
import re
import shlex
from contextlib import closing

import pytest

from support.processes.nodes import until
from support.versions.releases import PREVIOUS, ReleasedNode

pytestmark = pytest.mark.e2e


def call(url):
    return {"kind": "http", "url": url, "method": "GET"}


@pytest.mark.parametrize("database", ["sqlite", "postgres", "rqlite"])
def test_an_upgraded_project_can_call_its_old_hosts_and_no_others(url, tmp_path):
    with closing(ReleasedNode(PREVIOUS, tmp_path / "node", url)) as old:
        # The project's key stores a job that calls the old node, an alert, and deletes a job.
        _, created = old.commands("project create shop", "credential create --project shop --json")
        key = json.loads(created)["data"]
        team = {"x-api-key": key["api_key"], "x-secret-key": key["api_secret"]}
        old.headers = team
        old.start()
        old_node = f"127.0.0.1:{old.port}"
        old.make("/jobs", {"name": "stored", "action": call(f"http://{old_node}/healthz")})
        old.call("PUT", "/secrets/HOOK", {"value": "http://10.0.0.7:8000/hook"})
        old.make("/jobs", {"name": "alert", "action": {"kind": "notify", "to": ["${secret.HOOK}"]}})
        old.make("/jobs", {"name": "gone", "action": call("http://10.0.0.8/")})
        old.call("DELETE", "/jobs/gone?keep=true")

        with closing(old.sibling()) as new:
            new.start()
            new.headers = team

            def outcome(name):
                new.make(f"/jobs/{name}/runs", {})
                query = f"&job={name}&state=succeeded,failed"
                return until(lambda: new.runs(query), 20, "the run ends")[0]["state"]

            # The stored job still works, and so does a new one for its host.
            assert outcome("stored") == "succeeded"
            new.make("/jobs", {"name": "added", "action": call(f"http://{old_node}/readyz")})
            assert outcome("added") == "succeeded"
            listed = new.cli("project", "hosts", "shop", "-o", "name").split()
            assert listed == ["10.0.0.7:8000", "10.0.0.8:80", old_node]

            # Another port is refused, until an administrator types the advice.
            other = {"name": "other", "action": call(f"http://127.0.0.1:{new.port}/healthz")}
            status, refusal = new.call("POST", "/jobs", other)
            assert status == 403
            [advice] = re.findall(r"`everbell ([^`]+)`", refusal["hint"])
            new.cli(*shlex.split(advice))
            new.make("/jobs", other)
            assert outcome("other") == "succeeded"
