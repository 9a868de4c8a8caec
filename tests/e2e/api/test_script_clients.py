"""Real HTTP clients with their default settings. Java's ``HttpClient`` offers HTTP/2."""

import json
import re
import subprocess
import sys
from contextlib import closing
from urllib.parse import urlencode

import pytest

from support.processes.nodes import NodeProcess, until
from support.requirements import require

pytestmark = pytest.mark.timeout(300)

JAVA_CLIENT = """
import java.net.*;
import java.net.http.*;

public class Send {
    // Arguments: the URL, the body ("" = a GET request), and then names and values of headers.
    public static void main(String[] args) throws Exception {
        var request = HttpRequest.newBuilder(URI.create(args[0]));
        if (!args[1].isEmpty()) request.POST(HttpRequest.BodyPublishers.ofString(args[1]));
        for (int i = 2; i < args.length; i += 2) request.header(args[i], args[i + 1]);
        var client = HttpClient.newHttpClient();
        System.out.print(client.send(request.build(), HttpResponse.BodyHandlers.ofString()).body());
    }
}
"""
OLDER_JAVA_CLIENT = """
public class Get {
    public static void main(String[] args) throws Exception {
        java.net.URI.create(args[0]).toURL().openStream().close();
    }
}
"""
GO_CLIENT = """
package main

import ("net/http"; "os")

func main() { http.Get(os.Args[1]) }
"""
APPLICATION = """
import sys, uvicorn
from starlette.applications import Starlette
from everbell import Everbell

app = Everbell("shop", database=sys.argv[2])
web = Starlette(lifespan=app.lifespan)
web.mount("", app.asgi)
uvicorn.run(web, port=int(sys.argv[1]), http="httptools")
"""
CALLBACK = {"kind": "http", "url": "http://127.0.0.1:1/"}
READ_ONLY_KEY = {"name": "viewer", "scopes": ["read"], "project": "default", "expires_in": 3600}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with closing(NodeProcess(tmp_path_factory.mktemp("node"))) as node:
        made = json.loads(node.cli("credential", "create", "--scope", "admin", "--json"))["data"]
        node.headers = {"x-api-key": made["api_key"], "x-secret-key": made["api_secret"]}
        node.start()
        yield node


@pytest.fixture
def java(tmp_path):
    """Return a function that sends a request with Java, and returns the body of the response."""
    require("java")
    (tmp_path / "Send.java").write_text(JAVA_CLIENT)

    def send(url, body="", headers=None):
        words = [word for header in (headers or {}).items() for word in header]
        return run(["java", "-XX:TieredStopAtLevel=1", "Send.java", url, body, *words], tmp_path)

    return send


def run(words, directory):
    return subprocess.run(words, cwd=directory, capture_output=True, text=True, check=True).stdout


def url_of(node, path):
    return f"http://127.0.0.1:{node.port}{path}"


def post(java, node, path, body):
    headers = {**node.headers, "content-type": "application/json"}
    return java(url_of(node, path), json.dumps(body), headers)


def add_job(node, name, **fields):
    return node.make("/jobs", {"name": name, "action": CALLBACK, **fields})


def add_watched_job(node, name):
    return add_job(node, name, action={"kind": "external"})


def ended_run(node, job):
    def ended():
        return [run for run in node.runs(f"&job={job['id']}") if run["finished_at"]]

    return until(ended, 20, "a run has ended")[0]


def test_java_gets_the_key_that_it_asks_for(node, java):
    key = json.loads(post(java, node, "/credentials", READ_ONLY_KEY))["data"]

    assert key["scopes"] == ["read"]
    assert key["project_id"] is not None
    assert key["expires_at"] is not None
    assert "upgrade request" not in node.log()


def test_java_requests_a_run_for_later(node, java):
    add_job(node, "later")
    year = int(node.make("/projects", {"name": "calendar"})["created_at"][:4]) + 1

    answer = post(java, node, "/jobs/later/runs", {"at": f"{year}-01-01T00:00:00Z"})

    assert f"{year}-01-01T00:00:00" in json.dumps(json.loads(answer)["data"])


def test_a_hold_from_java_has_its_end(node, java):
    add_job(node, "held")

    hold = json.loads(post(java, node, "/jobs/held/hold", {"until": "in 1h"}))["data"]

    assert hold["until"] is not None


def test_java_signs_in_with_the_form_of_the_dashboard(node, java, tmp_path):
    url = url_of(node, "/ui/sign-in")
    page = run(["curl", "-si", url], tmp_path)
    cookie = re.search(r"set-cookie: ([^;]+)", page)[1]
    form = {
        "csrf": re.search(r'name="csrf" value="([^"]+)"', page)[1],
        "key": node.headers["x-api-key"],
        "secret": node.headers["x-secret-key"],
    }

    java(url, urlencode(form), {"cookie": cookie})

    assert len(node.call("GET", "/sessions")[1]["data"]) == 1


def test_a_ping_from_java_has_its_output(node, java):
    job = add_watched_job(node, "output")

    java(job["ping_url"], "17 rows copied")

    ended_run(node, job)
    assert "17 rows copied" in node.cli("logs", "output")


def test_a_start_url_gets_the_input_from_java(node, java):
    job = add_job(node, "hook", start_by_url=True)

    started = json.loads(java(job["start_url"], '{"customer": "c-7"}'))["data"]

    assert "c-7" in json.dumps(node.call("GET", f"/runs/{started['id']}")[1])


@pytest.fixture(scope="module")
def embedded(node):
    """An application that mounts the API in its own uvicorn, on the node's database."""
    with closing(node.sibling()) as embedded:
        words = [sys.executable, "-c", APPLICATION, str(embedded.port), "sqlite:///everbell.db"]
        embedded.process = subprocess.Popen(words, cwd=node.directory)
        until(embedded.ready, 60, "the application is ready")
        yield embedded


def test_an_embedded_node_creates_no_key_for_java(embedded, java):
    """Java sends the body in a later packet, which uvicorn may refuse before Everbell does."""
    before = embedded.call("GET", "/credentials")[1]["data"]

    post(java, embedded, "/credentials", READ_ONLY_KEY)

    assert embedded.call("GET", "/credentials")[1]["data"] == before


def test_an_embedded_node_creates_no_key_for_curl_with_http2(embedded, tmp_path):
    before = embedded.call("GET", "/credentials")[1]["data"]
    login = f"{embedded.headers['x-api-key']}:{embedded.headers['x-secret-key']}"
    words = ["curl", "-s", "--http2", "-u", login, "-d", json.dumps(READ_ONLY_KEY)]

    answer = run([*words, url_of(embedded, "/credentials")], tmp_path)

    assert embedded.call("GET", "/credentials")[1]["data"] == before
    assert json.loads(answer)["code"] == "incomplete_body"


def python_get(module, function, options=""):
    program = f"import sys, {module}; {module}.{function}(sys.argv[1], {options})"
    return [sys.executable, "-c", program]


def client(name, *words, needs=()):
    return pytest.param(name, words, id=name, marks=[pytest.mark.requires(*needs)] if needs else [])


@pytest.mark.parametrize(
    ("name", "words"),
    [
        client("curl", "curl", "-fsS"),
        client("curl-head", "curl", "-fsSI"),
        client("wget", "wget", "-q", needs=["wget"]),
        client("urllib", *python_get("urllib.request", "urlopen")),
        client("requests", *python_get("requests", "get")),
        # The tests set SSL_CERT_FILE to an empty file, which httpx refuses to load.
        client("httpx", *python_get("httpx", "get", "trust_env=False")),
        client("HttpURLConnection", "java", "Get.java", needs=["java"]),
        client("go", "go", "run", "get.go", needs=["go"]),
    ],
)
def test_a_script_pings_without_a_body(node, tmp_path, name, words):
    (tmp_path / "Get.java").write_text(OLDER_JAVA_CLIENT)
    (tmp_path / "get.go").write_text(GO_CLIENT)
    job = add_watched_job(node, name)

    run([*words, job["ping_url"]], tmp_path)

    assert ended_run(node, job)["state"] == "succeeded"


def test_java_pings_without_a_body(node, java):
    job = add_watched_job(node, "HttpClient")

    java(job["ping_url"])

    assert ended_run(node, job)["state"] == "succeeded"
