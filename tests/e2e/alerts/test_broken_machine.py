"""A real node that reaches only the database can't keep an alert or a retry for itself."""

import contextlib
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from support.processes.free_ports import free_port
from support.processes.nodes import STEADY_NODE, NodeProcess, until

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.system]


@pytest.fixture
def receiver():
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            self.rfile.read(int(self.headers.get("content-length", 0)))
            server.paths.append(self.path)
            self.send_response(204)
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.paths = []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def test_a_healthy_machine_makes_the_retries(tmp_path, monkeypatch, receiver):
    url = f"http://127.0.0.1:{receiver.server_port}"
    broken = NodeProcess(tmp_path, STEADY_NODE)
    healthy = broken.sibling()
    with contextlib.closing(broken), contextlib.closing(healthy):
        with monkeypatch.context() as firewall:
            firewall.setenv("EVERBELL_NODE_HOST", "broken")
            firewall.setenv("EVERBELL_CALLBACKS_PROXY", f"http://127.0.0.1:{free_port()}")
            firewall.setenv("EVERBELL_CALLBACKS_NO_PROXY", "example.invalid")  # not loopback
            broken.start()
        broken.cli("alert", "add", "ops", "--to", f"{url}/alert")
        action = {"kind": "http", "url": f"{url}/work", "method": "POST"}
        retry = {"max": 100, "delay": 1, "multiplier": 1}
        broken.make("/api/v1/jobs", {"name": "sync", "action": action, "retry": retry})
        fails = {"kind": "command", "argv": ["false"]}
        broken.make("/api/v1/jobs", {"name": "backup", "action": fails})
        for name in ("sync", "backup"):
            broken.cli("job", "run", name)
        until(lambda: "failed" in broken.cli("run", "list", "--job", "backup"), 20, "the failure")

        assert receiver.paths == []

        monkeypatch.setenv("EVERBELL_NODE_HOST", "healthy")
        healthy.start()

        until(lambda: sorted(receiver.paths) == ["/alert", "/work"], 30, "both calls")
