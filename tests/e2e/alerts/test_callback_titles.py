"""The title of an alert says why a callback has failed."""

import contextlib
import json
import queue
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from support.processes.nodes import NodeProcess

pytestmark = pytest.mark.e2e


class Receiver(BaseHTTPRequestHandler):
    """Collects alerts at /alert, never responds at /hangs, and returns 503 at /503."""

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["content-length"])))
        if self.path == "/hangs":
            self.rfile.read()  # until the node gives up
            return
        if self.path == "/alert":
            self.server.titles.put(body["job"]["data"]["title"])
        self.send_response(200 if self.path == "/alert" else int(self.path[1:]))
        self.end_headers()


@pytest.fixture
def receiver():
    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        server.titles = queue.Queue()
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


@pytest.mark.parametrize(
    ("path", "timeout", "cause"),
    [("503", "30s", "returned 503"), ("405", "30s", "--method"), ("hangs", "1s", " 1 s")],
)
def test_the_title_has_the_status_or_the_timeout(tmp_path, receiver, path, timeout, cause):
    url = f"http://127.0.0.1:{receiver.server_port}"
    with contextlib.closing(NodeProcess(tmp_path / "node")) as node:
        node.start()
        node.cli("alert", "create", "ops", "--to", f"{url}/alert")
        options = ("--http", f"{url}/{path}", "--timeout", timeout, "--retries", "0")
        node.cli("job", "create", "sync", *options)

        node.cli("job", "run", "sync")
        title = receiver.titles.get(timeout=60)

    assert title.startswith("sync failed: ")
    assert cause in title
