"""Receivers can check every callback while their project's secret is replaced."""

import base64
import hmac
import queue
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

from support.processes.nodes import until


def test_both_secrets_sign_until_the_old_one_expires(new_node, request):
    calls = queue.SimpleQueue()

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self):
            calls.put((self.headers, self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(204)
            self.end_headers()

    server = HTTPServer(("127.0.0.1", 0), Receiver)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    request.addfinalizer(server.server_close)
    request.addfinalizer(server.shutdown)
    node = new_node()
    node.start()
    for name in ("single", "batch"):
        url = f"http://127.0.0.1:{server.server_port}/"
        node.make(
            "/jobs",
            {"name": name, "action": {"kind": "http", "url": url, "batch": name == "batch"}},
        )

    def is_signed_by(job, *secrets):
        node.make(f"/jobs/{job}/runs", {})
        headers, body = calls.get(timeout=60)
        signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
        digests = (hmac.digest(base64.b64decode(text[6:]), signed, "sha256") for text in secrets)
        wanted = [f"v1,{base64.b64encode(digest).decode()}" for digest in digests]
        return headers["webhook-signature"].split(" ") == wanted

    first = node.cli("project", "secret", "default")
    assert is_signed_by("single", first)
    second = node.cli("project", "rotate-secret", "default")
    until(lambda: is_signed_by("single", second, first), 5, "the node has noticed")
    assert node.stop() == 0
    node.start()
    assert is_signed_by("batch", second, first)
    node.cli("credential", "grant", "1", "admin")
    third = node.make("/projects/default/signing-secret/rotate", {"grace": 0})["webhook_secret"]
    until(lambda: is_signed_by("single", third), 5, "the old secrets have expired")
    assert len({first.strip(), second.strip(), third}) == 3
