"""A project from before 2.0 keeps the hosts that it calls."""

import json
import re
import shlex
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from support.processes.nodes import until
from support.versions.releases import DATABASES, RELEASE_1_13, ReleasedNode

pytestmark = pytest.mark.e2e


class Receiver(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture
def receiver():
    """The host and port of a server that accepts every GET."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


def call(url):
    return {"kind": "http", "url": url, "method": "GET"}


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("database", DATABASES)
def test_an_upgraded_project_can_call_its_old_hosts_and_no_others(url, tmp_path, receiver):
    with closing(ReleasedNode(RELEASE_1_13, tmp_path / "node", url)) as old:
        # The project's key stores a job that calls the receiver, an alert, and deletes a job.
        _, created = old.commands("project create shop", "credential create --project shop --json")
        key = json.loads(created)["data"]
        team = {"x-api-key": key["api_key"], "x-secret-key": key["api_secret"]}
        old.headers = team
        old.start()
        old.make("/jobs", {"name": "stored", "action": call(f"http://{receiver}/stored")})
        old.call("PUT", "/secrets/HOOK", {"value": "http://10.0.0.7:8000/hook"})
        old.make("/jobs", {"name": "alert", "action": {"kind": "notify", "to": ["${secret.HOOK}"]}})
        old.make("/jobs", {"name": "gone", "action": call("http://10.0.0.8/")})
        old.call("DELETE", "/jobs/gone?keep=true")
        assert old.stop() == 0

        with closing(old.sibling()) as new:
            new.start()
            new.headers = team

            def outcome(name):
                new.make(f"/jobs/{name}/runs", {})
                query = f"&job={name}&state=succeeded,failed"
                return until(lambda: new.runs(query), 20, "the run ends")[0]["state"]

            # The stored job still works, and so does a new one for its host.
            assert outcome("stored") == "succeeded"
            new.make("/jobs", {"name": "added", "action": call(f"http://{receiver}/added")})
            assert outcome("added") == "succeeded"
            listed = new.cli("project", "hosts", "shop", "-o", "name").split()
            assert listed == ["10.0.0.7:8000", "10.0.0.8:80", receiver]

            # Another port is refused, until an administrator types the advice.
            other = {"name": "other", "action": call(f"http://127.0.0.1:{new.port}/healthz")}
            status, refusal = new.call("POST", "/jobs", other)
            assert status == 403
            [advice] = re.findall(r"`everbell ([^`]+)`", refusal["hint"])
            new.cli(*shlex.split(advice))
            new.make("/jobs", other)
            assert outcome("other") == "succeeded"
