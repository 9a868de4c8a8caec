"""Which server a command talks to, and how it reports what goes wrong on the way."""

import contextlib
import json
import socket
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from everbell.cli.api import Api
from everbell.client.errors import AnswerUnreadable, Conflict
from everbell.client.sync.transport import Transport
from support.servers.certificates import make_certificates

RUN = {
    "id": "1-2", "job_id": 1, "job_uuid": "u", "job": "j", "project_id": 1, "timezone": "UTC",
    "slot": "2026-01-01T00:00:00Z", "trigger": "manual", "state": "running", "reason": "",
    "attempt": 1, "token": 1, "node": "n", "due_at": "2026-01-01T00:00:00Z", "claimed_at": None,
    "started_at": None, "finished_at": None, "duration_ms": None, "lateness_ms": None,
    "code": None, "error": "", "output_bytes": 0, "truncated": False, "until": None, "count": 1,
    "cancel_requested": False, "parent": None, "why": "", "attempts": [],
}  # fmt: skip


class Handler(BaseHTTPRequestHandler):
    seen: list = []
    answers = {
        "/api/v1/projects": (200, b'{"data": [], "page": {"limit": 200}, "success": true}'),
        "/api/v1/nodes": (502, b"<html>bad gateway</html>"),
        "/api/v1/holds": (200, b"hello"),
        "/api/v1/limits": (401, json.dumps({"code": "unauthenticated", "detail": "no"}).encode()),
        "/api/v1/cluster": (409, json.dumps({"code": "conflict", "detail": "no"}).encode()),
        "/api/v1/runs/1-2": (200, json.dumps({"data": RUN}).encode()),
    }

    def do_GET(self):
        Handler.seen.append((self.path, self.headers))
        if self.path.startswith("/api/v1/runs/1-2/output"):
            self.send_response(200)
            self.end_headers()
            output = {"attempt": 1, "offset": 0, "stream": "stdout", "text": "hi\n"}
            self.wfile.write(b"event: output\ndata: " + json.dumps(output).encode() + b"\n\n")
            self.wfile.flush()
            done.wait(5)
            return
        status, body = self.answers[self.path.partition("?")[0]]
        self.send_response(status)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *args):
        pass


done = threading.Event()


@pytest.fixture
def server():
    done.clear()
    running = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    thread = threading.Thread(target=running.serve_forever, args=(0.01,))
    thread.start()
    yield f"http://127.0.0.1:{running.server_port}"
    done.set()
    running.shutdown()
    thread.join()
    running.server_close()


def test_requests_name_the_program_and_its_key(bare_cli, server, monkeypatch):
    monkeypatch.setenv("EVERBELL_API_KEY", "k")
    monkeypatch.setenv("EVERBELL_API_SECRET", "s")
    assert bare_cli("project", "list", "--server", server + "/api/v1/") == 0
    path, headers = Handler.seen[-1]
    assert path == "/api/v1/projects?limit=200"
    assert headers["x-api-key"] == "k"
    assert headers["x-secret-key"] == "s"
    assert headers["user-agent"].startswith("everbell-cli/")


def test_a_missing_key_is_reported_with_the_variables_that_set_it(bare_cli, server, monkeypatch):
    assert bare_cli("limit", "list", "--server", server) == 4
    assert "hint: set EVERBELL_API_KEY and EVERBELL_API_SECRET" in bare_cli.err
    monkeypatch.setenv("EVERBELL_API_KEY", "k")
    assert bare_cli("limit", "list", "--server", server) == 2
    assert "error: EVERBELL_API_SECRET is not set" in bare_cli.err


def test_errors_of_the_api_and_of_other_servers(bare_cli, server):
    assert bare_cli("node", "list", "--server", server) == 7
    assert "the server returned 502, not in this API's format" in bare_cli.err
    assert bare_cli("hold", "list", "--server", server) == 7
    assert "is this an Everbell server?" in bare_cli.err
    api = Api(Transport(5, None), server)
    with pytest.raises(Conflict, match="no"):
        api.call("cluster_get")
    with pytest.raises(AnswerUnreadable):
        api.call("holds_list")
    api.close()


def test_waiting_ends_at_the_timeout_while_the_stream_is_silent(bare_cli, server):
    assert bare_cli("run", "watch", "1-2", "--timeout", "200ms", "--server", server) == 8
    assert bare_cli.out == "hi\n"
    assert bare_cli.err == "run 1-2 is still running\n"


@pytest.fixture
def secure_server(tmp_path):
    make_certificates(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(tmp_path / "server.pem", tmp_path / "server.key")
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def serve():
            with contextlib.suppress(OSError):
                connection = listener.accept()[0]
                with connection, context.wrap_socket(connection, server_side=True):
                    pass

        thread = threading.Thread(target=serve)
        thread.start()
        yield f"localhost:{listener.getsockname()[1]}"
        thread.join()


def test_a_server_without_tls(bare_cli, server):
    assert bare_cli("node", "list", "--server", server.replace("http:", "https:")) == 7
    assert "this server does not use TLS: write http://" in bare_cli.err


def test_a_certificate_of_an_unknown_authority(bare_cli, secure_server):
    assert bare_cli("node", "list", "--server", f"https://{secure_server}") == 7
    assert "set SSL_CERT_FILE" in bare_cli.err


def test_a_server_with_tls(bare_cli, secure_server):
    assert bare_cli("node", "list", "--server", f"http://{secure_server}") == 7
    assert "https://" in bare_cli.err


@pytest.mark.parametrize("url", ["ftp://x", "http://", "http://x:port", "://"])
def test_strange_addresses(bare_cli, url):
    assert bare_cli("node", "list", "--server", url) == 2
    assert f"`{url}` is not a server address" in bare_cli.err


def test_no_server(bare_cli):
    assert bare_cli("node", "list", "--server", "127.0.0.1:1") == 7
    assert "can't reach the server at http://127.0.0.1:1 (Connection refused)" in bare_cli.err


def test_an_application_that_cannot_be_loaded_is_an_error_and_no_endless_wait(
    bare_cli, monkeypatch
):
    @contextlib.asynccontextmanager
    async def broken(*_, **__):
        raise ImportError("no module")
        yield

    assert bare_cli("init") == 0
    monkeypatch.setattr("everbell.cli.api.open_local_api", broken)
    assert bare_cli("node", "drain", "x") == 1
    assert "ImportError: no module" in bare_cli.err
