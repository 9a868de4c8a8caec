"""Calls that are stored for later arrive on each database, although the node is killed."""

import base64
import hashlib
import hmac
import json
import threading
import time
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from support.processes.nodes import FAST_NODE, until

pytestmark = pytest.mark.e2e
CALLS, SPAN_S = 60, 3


class Receiver(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.calls = []

    def handle_error(self, request, client_address):
        """A killed node leaves requests unfinished."""


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        length = int(self.headers["content-length"])
        if len(body := self.rfile.read(length)) == length:
            self.server.calls.append((time.time(), self.headers, body))
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture
def receiver():
    with Receiver() as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(params=["sqlite", "postgres", "rqlite"])
def url(request):
    if request.param == "postgres":
        server = request.getfixturevalue("postgres_server")
        return server.url(server.new_database())
    if request.param == "rqlite":
        cluster = request.getfixturevalue("rqlite_cluster")
        cluster.empty()
        return cluster.url
    return "sqlite:///everbell.db"


def test_every_call_arrives_none_early_and_no_cancelled_one(new_node, receiver, url):
    node = new_node(config=f'{FAST_NODE}\n[database]\nurl = "{url}"\n')
    node.start()
    action = {"kind": "http", "url": f"http://127.0.0.1:{receiver.server_port}/"}
    job = node.make("/api/v1/jobs", {"name": "remind", "action": action, "overlap": "allow"})
    # Nothing starts until the calls are stored and some are cancelled, however slow that is.
    node.make(f"/api/v1/jobs/{job['id']}/disable", None)
    first_s, wanted = time.time() + 2, {}
    for number in range(CALLS):
        at_s = first_s + SPAN_S * number / CALLS
        body = {"at": datetime.fromtimestamp(at_s, UTC).isoformat(), "data": {"user": number}}
        run = node.make(f"/api/v1/jobs/{job['id']}/runs", body)
        if number % 10 == 5:
            node.make(f"/api/v1/runs/{run['id']}/cancel", None)
        else:
            wanted[run["id"]] = (at_s, number)
    node.make(f"/api/v1/jobs/{job['id']}/enable", None)
    until(lambda: len(receiver.calls) >= CALLS // 3, 30, "the first calls")
    node.kill()
    node.start()
    until(lambda: len(node.runs("&state=succeeded")) == len(wanted), 60, "all runs")
    secret = node.cli("project", "secret", "default").strip().removeprefix("whsec_")
    assert {headers["webhook-id"] for _, headers, _ in receiver.calls} == set(wanted)
    for arrived_s, headers, body in receiver.calls:
        at_s, number = wanted[headers["webhook-id"]]
        assert arrived_s >= at_s - 0.001
        assert json.loads(body)["job"]["data"] == {"user": number}
        signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
        digest = hmac.digest(base64.b64decode(secret), signed, hashlib.sha256)
        assert f"v1,{base64.b64encode(digest).decode()}" in headers["webhook-signature"].split()
