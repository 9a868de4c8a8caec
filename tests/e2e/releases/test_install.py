"""`pip install --upgrade` replaces the files of a running node, which must still finish its runs.

Two things make that work. A plain node loads all that it needs at its start, so it never imports a
module of another version. And the four programs that it starts from the new files keep their paths
and messages for one release.

This version has the first duty towards the next release, in which any other module may have moved.
So it also takes the part of the running node, and then gets only the files of those programs.
"""

import ast
import http.server
import os
import re
import shutil
import subprocess
import sys
import threading
import urllib.parse
import urllib.request
from contextlib import closing
from pathlib import Path

import psutil
import pytest

from support.processes.agents import as_admin
from support.processes.nodes import NodeProcess, until
from support.processes.restarts import Gate, output_of
from support.servers.private_https import SLACK, private_https
from support.versions.releases import PREVIOUS, ReleasedNode, checkout, environment

pytestmark = pytest.mark.e2e

THIS_VERSION = None
CHILD_PROGRAMS = (
    "everbell.executors.launcher.main",
    "everbell.executors.python_child",
    "everbell.executors.chat",
    "everbell.executors.notify.chat_requests",  # the chat program imports it lazily
    "everbell.executors.python.after_exit",
)
ONLY_AT_START = (
    "everbell.bootstrap",
    "everbell.bus",
    "everbell.cli",
    "everbell.queues",
    "everbell.stores.sqlite.store",
)
"""These modules may delay imports, because they use them before the node is ready."""
NOT_IN_A_RUNNING_NODE = {
    # only in the chat program
    "everbell.executors.notify.chat imports everbell.executors.notify.chat_requests",
    # only while the node starts
    "everbell.telemetry.traces imports everbell.core.requests_trust",
}
FUNCTIONS = """
import subprocess, sys
from pathlib import Path

def modules():
    print(*(name for name in list(sys.modules) if name.startswith("everbell.")))

def greet():
    print("hello")

def dump(pid_file):
    program = subprocess.Popen(["sleep", "300"])
    Path(pid_file).write_text(str(program.pid))
    program.wait()
"""
"""The module `functions`, for Python jobs."""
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


@pytest.fixture
def chat_service(tmp_path):
    with private_https(tmp_path / "chat") as server:
        yield server


@pytest.fixture
def node(running, tmp_path, chat_service):
    """A node that runs from a copy of its version's files, in `installed`."""
    directory = tmp_path / "node"
    node = ReleasedNode(running, directory) if running else as_admin(NodeProcess(directory))
    installed = tmp_path / "installed"
    shutil.copytree(checkout(running) / "src/everbell", installed / "everbell")
    (installed / "functions.py").write_text(FUNCTIONS)
    env = os.environ | {
        "PYTHONPATH": os.pathsep.join([str(installed), os.environ["PYTHONPATH"]]),
        "EVERBELL_PYTHON_ALLOW": "functions",
        "SSL_CERT_FILE": str(chat_service.ca),
        "https_proxy": chat_service.proxy_url,
    }
    with (directory / "node.log").open("ab") as log:
        command = [sys.executable, "-P", "-m", "everbell", "start"]
        node.process = subprocess.Popen(command, cwd=directory, env=env, stdout=log, stderr=log)
    with closing(node):
        until(node.ready, 20, "the node is ready")
        yield node


def install_this_version(installed):
    shutil.rmtree(installed / "everbell")
    shutil.copytree(checkout(THIS_VERSION) / "src/everbell", installed / "everbell")


def install_only_the_child_programs(installed):
    """Play a next release that has moved all files except those which the children import."""
    code = (
        f"import sys, {', '.join(CHILD_PROGRAMS)}\n"
        "for name, module in sys.modules.items():\n"
        "    if name.partition('.')[0] == 'everbell': print(module.__file__)"
    )
    command = [sys.executable, "-P", "-c", code]
    files = subprocess.check_output(command, env=environment(THIS_VERSION), text=True)
    shutil.rmtree(installed / "everbell")
    for file in files.splitlines():
        target = installed / Path(file).relative_to(checkout(THIS_VERSION) / "src")
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, target)


def start_job(node, name, action, **fields):
    """Create a job, request a run, and return the run's id."""
    node.make("/jobs", {"name": name, "action": action, **fields})
    return node.make(f"/jobs/{name}/runs", {})["id"]


def start_function(node, name, **fields):
    return start_job(node, name, {"kind": "python", "function": f"functions:{name}", **fields})


def has_ended(process):
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def file_of(source, module):
    """Return the file of a module; None = the dotted name is not that of a module."""
    path = source.joinpath(*module.split("."))
    return next(filter(Path.is_file, (path.with_suffix(".py"), path / "__init__.py")), None)


def delayed_imports(file):
    """Yield the lazy imports of a file, and those inside its functions."""
    for node in ast.walk(ast.parse(file.read_bytes())):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield from ast.walk(node)
        elif getattr(node, "is_lazy", False):
            yield node


def names_imported_late(file):
    """Yield each dotted name that a delayed import may load as a module."""
    for statement in delayed_imports(file):
        if isinstance(statement, ast.Import):
            yield from (alias.name for alias in statement.names)
        elif isinstance(statement, ast.ImportFrom):
            yield statement.module
            yield from (f"{statement.module}.{alias.name}" for alias in statement.names)


def late_imports(source, loaded_modules):
    """Describe each delayed import of a loaded module that would have to read a new file."""
    found = set()
    for module in loaded_modules:
        if not module.startswith(ONLY_AT_START):
            for name in names_imported_late(file_of(source, module)):
                if name not in {"everbell", *loaded_modules} and file_of(source, name):
                    found.add(f"{module} imports {name}")
    return found


def signed_in(node):
    """Return an HTTP client with a session of the dashboard."""
    browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor)
    url = f"http://127.0.0.1:{node.port}/ui/sign-in"
    with browser.open(url) as page:
        token = re.search(r'name="csrf"\s+value="([^"]+)"', page.read().decode())[1]
    form = {"csrf": token, "key": node.headers["x-api-key"], "secret": node.headers["x-secret-key"]}
    browser.open(url, urllib.parse.urlencode(form).encode()).close()
    return browser


def assert_the_reports_and_the_dashboard_respond(node):
    for path in ("/doctor", "/status", "/verify", "/jobs/call/why", "/settings", "/openapi.json"):
        status, _ = node.call("GET", path)
        assert status == 200, path
    browser = signed_in(node)
    for path in PAGES:
        with browser.open(f"http://127.0.0.1:{node.port}/ui/{path}") as page:
            assert page.url.endswith(f"/ui/{path}")


@pytest.mark.parametrize(
    ("running", "install"),
    [
        pytest.param(PREVIOUS, install_this_version, id="to this version"),
        pytest.param(
            THIS_VERSION,
            install_only_the_child_programs,
            id="to the next release",
            marks=pytest.mark.deep,
        ),
    ],
)
def test_a_node_of_the_previous_release_finishes_its_runs_after_an_install(
    running, install, node, receiver, chat_service, tmp_path
):
    # Until the install, only threads run functions, so the node has started no child program.
    gate = Gate(node, tmp_path)
    listing = gate.ended(start_function(node, "modules"))
    loaded_modules = output_of(node, listing["id"]).split()
    pid_file = tmp_path / "dump.pid"
    start_function(node, "dump", args=[str(pid_file)])
    dump = psutil.Process(int(until(pid_file.read_text, 20, "the function's program runs")))

    install(tmp_path / "installed")

    # The launcher starts a command, and `python_child` calls a function.
    gate.start("backup")
    greeting = gate.ended(start_function(node, "greet", mode="subprocess"))
    assert greeting["state"] == "succeeded"
    assert output_of(node, greeting["id"]) == "hello\n"

    # The chat program reports a failure, and so does the node's own webhook.
    alert = {"kind": "notify", "to": [SLACK, f"{receiver.url}/alert"]}
    node.make("/jobs", {"name": "ops", "action": alert})
    start_job(node, "broken", {"kind": "script", "text": "exit 1"})
    until(lambda: chat_service.received, 20, "the chat message arrives")
    until(lambda: "/alert" in receiver.paths, 20, "the webhook is called")

    # Features inside the node's process work on their first use.
    callback = {"kind": "http", "url": f"{receiver.url}/call"}
    schedule = {"schedule": "every weekday at 9am", "timezone": "Asia/Tokyo"}
    assert gate.ended(start_job(node, "call", callback, **schedule))["state"] == "succeeded"
    assert_the_reports_and_the_dashboard_respond(node)

    # For all other features, the source shows that no delayed import loads a further module.
    assert "everbell.engine.node" in loaded_modules
    assert late_imports(checkout(running) / "src", loaded_modules) == NOT_IN_A_RUNNING_NODE

    # The node frees its port for a successor, and stores the command's result.
    node.cli("stop", "--let-finish")
    (tmp_path / "backup").touch()
    list_successes = ("run", "list", "--state", "succeeded")
    until(lambda: "backup" in node.cli(*list_successes), 20, "the command has succeeded")

    # A shutdown gives up the function in the thread, and `after_exit` ends its program.
    node.stop()
    until(lambda: has_ended(dump), 10, "the function's program has ended")
    assert "Traceback" not in node.log()


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("running", [THIS_VERSION])
@pytest.mark.parametrize("words", ["job run backup --wait", "run watch {run}", "run logs {run} -f"])
def test_a_command_that_follows_a_run_ends_although_its_files_are_removed(words, node, tmp_path):
    run_id = Gate(node, tmp_path).start("backup", max_running=2)
    command = [sys.executable, "-P", "-m", "everbell", *words.format(run=run_id).split()]
    env = os.environ | {"PYTHONPATH": str(tmp_path / "installed"), "PYTHONUNBUFFERED": "1"}
    with subprocess.Popen(
        command, cwd=node.directory, env=env, stdout=subprocess.PIPE, text=True
    ) as following:
        try:
            assert "begun\n" in following.stdout

            shutil.rmtree(tmp_path / "installed")
            (tmp_path / "backup").touch()

            assert following.wait(20) == 0
            assert "ended" in following.stdout.read()
        finally:
            following.kill()
