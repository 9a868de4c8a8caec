"""Which process runs the jobs. Everbell recognizes each by the private modules of its server."""

import subprocess
import sys

import pytest

from support.nodes import until
from support.web_servers import WebServer, rows

pytestmark = pytest.mark.slow

PROGRAM = """
import os, time
from flask import Flask
from everbell import Everbell

app = Everbell("shop")
app.start_background(delay_s=0)
# A slow import: a process that takes itself for a worker is a node before it forks or ends.
# `wait_background` would start a node even in a master.
while app._background.state in {"pending", "running"} and app.node is None:
    time.sleep(0.05)
web = Flask("shop")

@web.post("/pid")
def pid():
    return str(os.getpid())
"""


@pytest.fixture
def home(tmp_path, sqlite_file):
    (tmp_path / "shop.py").write_text(PROGRAM)
    return tmp_path


@pytest.fixture
def url(sqlite_file):
    return f"sqlite:///{sqlite_file}"


@pytest.mark.parametrize("option", ["", "--preload"])
@pytest.mark.system
def test_the_worker_of_gunicorn_is_a_node_and_its_master_never(option, home, url):
    command = "gunicorn --bind 127.0.0.1:{port} shop:web " + option
    with WebServer(command, home, url) as server:
        worker = int(server.request("/pid"))
        nodes = until(lambda: rows(url, "SELECT pid FROM nodes"), 30, "a node starts")
        assert nodes == [(worker,)]


def test_the_reloader_of_flask_leaves_the_jobs_to_its_child(home, url):
    with WebServer("flask --app shop:web run --reload --port {port}", home, url) as server:
        child = int(server.request("/pid"))
        live = "SELECT pid FROM nodes WHERE state <> 'left'"
        until(lambda: rows(url, live) == [(child,)], 30, "only the child is a node")


def test_a_command_of_flask_is_not_a_node(home, url, monkeypatch):
    monkeypatch.setenv("EVERBELL_DATABASE_URL", url)
    command = [sys.executable, "-m", "flask", "--app", "shop:web", "routes"]
    subprocess.run(command, cwd=home, check=True, capture_output=True)
    assert rows(url, "SELECT pid FROM nodes") == []
