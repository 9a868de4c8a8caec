"""Which process runs the jobs. Everbell recognizes each by the private modules of its server."""

import subprocess
import sys

import psutil
import pytest

from support.processes.nodes import until
from support.processes.web_servers import WebServer, rows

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
WITH_REMINDERS = """
import asyncio, os
from pathlib import Path
from everbell import Everbell

app = Everbell("shop")

@app.job(None)
def remind():
    pass

def remind_after_backup():
    for path in Path().glob("everbell.db*"):
        if path.is_file():
            path.read_bytes()
    return remind.run_at_sync("24h").id

app.start_background(delay_s=0)
remind_after_backup()
"""
STORE_IN_MASTER = """
from everbell.stores.sqlite import SqliteStore

store = asyncio.run(SqliteStore.open("everbell.db"))

def web(environ, start_response):
    start_response("200 OK", [])
    return [remind_after_backup().encode()]
"""
POOL = """
import multiprocessing

with multiprocessing.get_context("fork").Pool(1) as pool:
    pool.apply(remind_after_backup)
    app.stop_background()
    assert not os.path.exists("everbell.db-wal"), "the pool has kept the node's locks"
    pool.apply(remind_after_backup)
    assert not os.path.exists("everbell.db-wal"), "the pool has kept its own locks"
"""
LINUX_ONLY = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has OFD locks")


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


@LINUX_ONLY
@pytest.mark.system
def test_a_worker_takes_its_own_locks_if_the_master_has_a_store_open(home, url):
    (home / "shop.py").write_text(WITH_REMINDERS + STORE_IN_MASTER)
    with WebServer("gunicorn --preload --bind 127.0.0.1:{port} shop:web", home, url) as server:
        for accepted in (2, 3):  # the master has stored the first reminder
            server.request("/")
            assert rows(url, "SELECT count(*) FROM runs") == [(accepted,)]
        [worker] = psutil.Process(server.process.pid).children()
        worker.suspend()  # it would stop without its master
        server.process.kill()
        server.process.wait(60)

        # Without the worker's locks, this connection would delete the log when it closes.
        assert rows(url, "PRAGMA integrity_check") == [("ok",)]
        assert (home / "everbell.db-wal").exists()

    assert rows(url, "SELECT count(*) FROM runs") == [(3,)]


@LINUX_ONLY
def test_a_pool_that_outlives_the_node_opens_its_own_store(home, url, monkeypatch):
    monkeypatch.setenv("EVERBELL_SECRET_KEY", "ab" * 32)
    monkeypatch.setenv("EVERBELL_DATABASE_URL", url)
    (home / "shop.py").write_text(WITH_REMINDERS + POOL)

    subprocess.run([sys.executable, "shop.py"], cwd=home, check=True, timeout=120)

    assert rows(url, "SELECT count(*) FROM runs") == [(3,)]
    assert rows(url, "PRAGMA integrity_check") == [("ok",)]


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
