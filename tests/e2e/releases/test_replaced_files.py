"""An upgrade replaces the files of a running node, which must keep working until it has ended."""

import ast
import http.server
import json
import os
import re
import shutil
import subprocess
import sys
import threading
import urllib.parse
import urllib.request
from contextlib import closing
from importlib.util import find_spec
from pathlib import Path

import pytest

from support.processes.agents import as_admin
from support.processes.nodes import NodeProcess, until
from support.processes.restarts import Gate
from support.versions.releases import RELEASES, ReleasedNode, checkout

pytestmark = [pytest.mark.e2e]

FUNCTIONS = """
import os, sys, time

def modules():
    print(*(name for name in list(sys.modules) if name.startswith("everbell.")))

def wait(path):
    from everbell import context
    while not os.path.exists(path):
        time.sleep(0.1)
    return context().attempt
"""
ORDER_WITHOUT_LAST_FIELD = """
import collections

*known, last = Order._fields
default = Order._field_defaults[last]
Order = collections.namedtuple("Order", known)
setattr(Order, last, default)
"""
ONLY_AT_START = tuple(
    f"everbell.{it}" for it in ("bootstrap", "bus", "cli", "queues", "stores.sqlite.store")
)
"""Their functions import what the settings choose, before the node is ready."""
PAGES = (
    "", "jobs", "jobs/1", "jobs/1/edit", "jobs/1/history", "jobs/new", "runs", "alerts", "nodes",
    "settings", "static/everbell.css",
)  # fmt: skip


class Recorder(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["content-length"] or 0))
        self.server.paths.append(self.path)
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture
def receiver():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Recorder) as server:
        server.paths, server.url = [], f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        yield server
        server.shutdown()


class Installed:
    """A node that runs a copy of the files of a version."""

    def __init__(self, node, release, place):
        self.node, self.place, self.files = node, place, place / "installed/everbell"
        self.install(release)
        (self.files.parent / "functions.py").write_text(FUNCTIONS)
        path = os.pathsep.join([str(self.files.parent), os.environ["PYTHONPATH"]])
        env = os.environ | {"PYTHONPATH": path, "EVERBELL_PYTHON_ALLOW": "functions"}
        with (node.directory / "node.log").open("ab") as log:
            node.process = subprocess.Popen(
                [sys.executable, "-P", "-m", "everbell", "start"],
                cwd=node.directory, env=env, stdout=log, stderr=log,
            )  # fmt: skip
        until(node.ready, 20, "the node is ready")

    def install(self, release):
        shutil.rmtree(self.files, ignore_errors=True)
        shutil.copytree(checkout(release) / "src/everbell", self.files)

    def start(self, name, action, **fields):
        self.node.make("/jobs", {"name": name, "action": action, **fields})
        return self.node.make(f"/jobs/{name}/runs", {})["id"]

    def start_function(self, name, mode, waits_for="."):
        action = {"kind": "python", "function": "functions:wait", "mode": mode}
        return self.start(name, action | {"args": [str(self.place / waits_for)]})

    def step_aside_and_finish(self, gate, successor):
        """Let the job `backup` end in a node that has stepped aside, beside its successor."""
        self.node.cli("stop", "--let-finish")
        successor.start()
        (gate.place / "backup").touch()
        assert self.node.process.wait(60) == 0
        assert "Traceback" not in self.node.log()
        until(lambda: successor.runs("&job=next&state=succeeded"), 20, "the follower has run")
        [run] = successor.runs("&job=backup")
        assert run["code"] == 3
        assert run["attempt"] == 1
        assert successor.call("GET", f"/runs/{run['id']}/output")[1] == "begun\n"


def start_backup(node, place):
    node.make("/jobs", {"name": "next", "action": {"kind": "command", "argv": ["true"]}})
    gate = Gate(node, place)
    gate.start("backup", after="exit 3", then=[{"job": "next", "on": "failure"}])
    return gate


def use_everything(it, gate, receiver):
    """Do for the first time what needs no new process of Everbell."""
    call = {"kind": "http", "url": f"{receiver.url}/call"}
    runs = [
        it.start("call", call, schedule="every weekday at 9am", timezone="Asia/Tokyo"),
        it.start_function("thread", "thread"),
    ]
    assert [gate.ended(run)["state"] for run in runs] == ["succeeded"] * 2
    alert = {"kind": "notify", "to": [f"{receiver.url}/alert"], "per_hour": 3600}
    it.node.make("/jobs", {"name": "ops", "action": alert})
    it.start("broken", {"kind": "script", "text": "exit 1"})
    until(lambda: "/alert" in receiver.paths, 20, "the alert arrives")
    for path in ("/doctor", "/status", "/verify", "/jobs/call/why", "/settings", "/openapi.json"):
        assert it.node.call("GET", path)[0] == 200, path


def late_imports(loaded):
    """Yield the modules that a function of a loaded module may import for the first time."""
    assert "everbell.engine.node" in loaded
    for name in (it for it in loaded if not it.startswith(ONLY_AT_START)):
        tree = ast.parse(Path(find_spec(name).origin).read_text())
        for it in (
            it for it in ast.walk(tree) if isinstance(it, ast.FunctionDef | ast.AsyncFunctionDef)
        ):
            for one in ast.walk(it):
                if isinstance(one, ast.ImportFrom) and one.module.startswith("everbell."):
                    is_package = find_spec(one.module).submodule_search_locations
                    inner = (f"{one.module}.{alias.name}" for alias in one.names if is_package)
                    needed = {one.module, *filter(find_spec, inner)} - set(loaded)
                    yield from (f"{name} imports {module}" for module in needed)


def signed_in(node):
    browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor)
    url = f"http://127.0.0.1:{node.port}/ui/sign-in"
    with browser.open(url) as page:
        token = re.search(r'name="csrf"\s+value="([^"]+)"', page.read().decode())[1]
    form = {"csrf": token, "key": node.headers["x-api-key"], "secret": node.headers["x-secret-key"]}
    browser.open(url, urllib.parse.urlencode(form).encode()).close()
    return browser


def test_a_node_of_the_newest_release_works_with_the_files_of_this_version(tmp_path, receiver):
    node = ReleasedNode(RELEASES[-1], tmp_path / "node")
    with closing(node), closing(node.sibling()) as new:
        it = Installed(node, RELEASES[-1], tmp_path)
        slow = it.start_function("slow", "thread", waits_for="backup")
        until(lambda: node.runs("&job=slow&state=running"), 20, "the function runs")
        it.install(None)
        # The launcher of programs and the function's process start from the new files.
        gate = start_backup(node, tmp_path)
        assert gate.ended(it.start_function("child", "subprocess"))["state"] == "succeeded"
        use_everything(it, gate, receiver)
        it.step_aside_and_finish(gate, new)
        run = json.loads(new.cli("run", "get", slow, "--json"))["data"]
        assert run["state"] == "succeeded"
        assert run["attempt"] == 1
        until(lambda: receiver.paths.count("/alert") == 2, 20, "the backup's failure is reported")


def test_a_node_starts_commands_with_a_launcher_that_knows_fewer_fields(tmp_path):
    with closing(NodeProcess(tmp_path / "node")) as node:
        installed = Installed(node, None, tmp_path)
        # As after a rollback, the files lack a field that the running node sends.
        with (installed.files / "executors/launcher/messages.py").open("a") as messages:
            messages.write(ORDER_WITHOUT_LAST_FIELD)

        run = installed.start("greet", {"kind": "command", "argv": ["true"]})

        assert Gate(node, tmp_path).ended(run)["state"] == "succeeded"


def test_a_node_of_this_version_works_without_its_files(tmp_path, receiver):
    node = as_admin(NodeProcess(tmp_path / "node"))
    with closing(node), closing(node.sibling()) as new:
        it = Installed(node, None, tmp_path)
        gate = start_backup(node, tmp_path)
        modules = it.start("modules", {"kind": "python", "function": "functions:modules"})
        gate.ended(modules)
        shutil.rmtree(it.files)
        use_everything(it, gate, receiver)
        loaded = node.call("GET", f"/runs/{modules}/output")[1].split()
        assert set(late_imports(loaded)) == set()
        browser = signed_in(node)
        for path in PAGES:
            with browser.open(f"http://127.0.0.1:{node.port}/ui/{path}") as page:
                assert page.url.endswith(f"/ui/{path}")
        it.step_aside_and_finish(gate, new)
        until(lambda: receiver.paths.count("/alert") == 2, 20, "the backup's failure is reported")
