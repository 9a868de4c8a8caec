"""Alerts to self-hosted push servers: a mock of both, and the real ntfy in `make test-deep`."""

import json
import subprocess
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest

from support.processes.free_ports import free_port
from support.processes.nodes import until
from support.requirements import NTFY, require
from support.versions.releases import PREVIOUS, ReleasedNode

pytestmark = pytest.mark.timeout(300)

TITLE = "backup failed: exit code 1: error: disk full"
GOTIFY_TOKEN = "AbcdefghijKLMNO"
NTFY_TOKEN = "tk_" + "a" * 29
TOPIC = "hidden-topic"
# A traceback of about 8,000 bytes, which is twice what ntfy takes.
FAILING = f"for i in $(seq 19); do echo {'错误' * 70}; done; echo error: disk full >&2; exit 1"


class MockServer(ThreadingHTTPServer):
    """Has the JSON of its ``requests`` by path. Like ntfy, it names the topic in its response."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.host = f"127.0.0.1:{self.server_port}"
        self.requests = {}


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        self.server.requests[self.path] = json.loads(body)
        if self.path.startswith("/refusing"):
            self._respond(401, f"unknown token {GOTIFY_TOKEN} in {self.path}")
        else:
            self._respond(200, json.dumps({"topic": TOPIC}) if TOPIC in self.path else "{}")

    def _respond(self, status, text):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_):
        """Print nothing."""


@pytest.fixture
def mock():
    with MockServer() as server:
        Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


@pytest.fixture
def node(new_node):
    made = new_node()
    made.start()
    return made


def fail_a_job(node, *addresses):
    """Make an alert report a failure; return the run of its message, once that has ended."""
    node.cli("alert", "create", "ops", *(f"--to={address}" for address in addresses))
    node.cli("job", "create", "backup", "--", "sh", "-c", FAILING)
    node.cli("job", "run", "backup", "--wait", check=False)
    return ended_message(node)


def ended_message(node):
    [run] = until(lambda: node.runs("&job=ops&state=succeeded,failed"), 20, "the message is sent")
    return run


def test_gotify_gets_the_fields_that_it_shows(node, mock):
    fail_a_job(node, f"gotify://{mock.host}/{GOTIFY_TOKEN}")

    request = mock.requests[f"/message?token={GOTIFY_TOKEN}"]
    assert request["title"] == TITLE
    assert "everbell why backup" in request["message"]
    assert request["priority"] == 5


def test_ntfy_gets_a_small_request_and_its_topic_stays_hidden(node, mock):
    run = fail_a_job(node, f"ntfy://{mock.host}/{TOPIC}")

    [request] = mock.requests.values()
    assert request["job"]["data"] == {"title": TITLE}
    assert "    error: disk full\n" in request["message"]
    assert TOPIC not in node.cli("run", "logs", run["id"])


def test_a_refusal_shows_the_token_nowhere(node, mock):
    run = fail_a_job(node, f"gotify://{mock.host}/refusing/{GOTIFY_TOKEN}")

    output = node.cli("run", "logs", run["id"])
    assert "401" in run["error"]
    assert "unknown token ***" in output
    assert GOTIFY_TOKEN not in json.dumps(run) + output + node.log()


class Ntfy:
    """A real server on which only ann may use the topics, with her password or her token."""

    PASSWORD = "p@$s/word"

    def __init__(self, directory):
        require("ntfy")
        self.host = f"127.0.0.1:{free_port()}"
        config = directory / "ntfy.yml"
        settings = {
            "listen-http": self.host,
            "auth-file": str(directory / "users.db"),
            "auth-default-access": "deny-all",
            "auth-users": [f"ann:{self._password_hash()}:admin"],
            "auth-tokens": [f"ann:{NTFY_TOKEN}"],
        }
        config.write_text(json.dumps(settings))
        self.process = subprocess.Popen([NTFY, "serve", "--config", config])

    def _password_hash(self):
        typed = f"{self.PASSWORD}\n" * 2
        command = [NTFY, "user", "hash"]
        done = subprocess.run(command, input=typed, capture_output=True, text=True, check=True)
        return done.stdout.strip()

    def get(self, path):
        headers = {"authorization": f"Bearer {NTFY_TOKEN}"}
        request = urllib.request.Request(f"http://{self.host}{path}", headers=headers)
        with urllib.request.urlopen(request, timeout=30) as response:
            return [json.loads(line) for line in response]

    def messages(self, topic):
        return self.get(f"/{topic}/json?poll=1")


@pytest.fixture
def ntfy(tmp_path):
    server = Ntfy(tmp_path)
    try:
        until(lambda: server.get("/v1/health"), 20, "ntfy is ready")
        yield server
    finally:
        server.process.kill()
        server.process.wait()


@pytest.mark.deep
def test_the_real_ntfy_shows_a_message_with_each_kind_of_login(node, ntfy):
    addresses = {
        "password": f"ntfy://ann:p%40$s%2Fword@{ntfy.host}/password",
        "token": f"ntfy://{NTFY_TOKEN}@{ntfy.host}/token",
        "no-user": f"ntfy://:{NTFY_TOKEN}@{ntfy.host}/no-user",
        "option": f"ntfy://{ntfy.host}/option?token={NTFY_TOKEN}",
    }

    run = fail_a_job(node, *addresses.values())

    assert run["error"] == ""
    for topic in addresses:
        [message] = ntfy.messages(topic)
        assert message["title"] == TITLE
        assert "    error: disk full\n" in message["message"]
        assert message["message"].endswith("everbell why backup")


@pytest.mark.deep
def test_the_real_ntfy_takes_a_very_long_title(node, ntfy):
    node.cli("alert", "create", "ops", "--to", f"ntfy://{NTFY_TOKEN}@{ntfy.host}/jobs")

    node.cli("job", "run", "ops", "--data", json.dumps("🔥" * 2000), "--wait")

    [message] = ntfy.messages("jobs")
    assert message["title"].startswith("🔥" * 200)


@pytest.mark.deep
def test_the_previous_release_still_sends_to_the_real_ntfy(tmp_path, ntfy, request):
    old = ReleasedNode(PREVIOUS, tmp_path / "node")
    request.addfinalizer(old.close)
    old.cli("alert", "create", "ops", "--to", f"ntfy://{NTFY_TOKEN}@{ntfy.host}/jobs")
    old.start()
    old.commands("job create backup -- false", "job run backup")

    run = ended_message(old)

    assert run["error"] == ""
    [message] = ntfy.messages("jobs")
    assert "everbell why backup" in message["message"]
