"""Which process runs the jobs, and which holds locks on the SQLite database after a fork.

Everbell recognizes the role of a process by the private modules of its server. A node is a process
that runs jobs. Two facts explain the tests of locks:

- A process that reads the database's files, as a backup does, loses SQLite's own POSIX locks. Then
  only the additional locks that Everbell takes (OFD locks) protect the database.
- A connection that closes deletes the write-ahead log (`everbell.db-wal`), unless another one holds
  a lock. So that file shows whether a process still has its locks.
"""

import subprocess
import sys

import psutil
import pytest

from support.processes.nodes import until
from support.processes.web_servers import WebServer, rows

pytestmark = pytest.mark.slow

FLASK_PROGRAM = """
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
LINUX_ONLY = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has OFD locks")


@pytest.fixture
def home(tmp_path, sqlite_file):
    """A directory with an empty `everbell.db`, and the Flask program as `shop.py`."""
    (tmp_path / "shop.py").write_text(FLASK_PROGRAM)
    return tmp_path


@pytest.fixture
def url(sqlite_file):
    return f"sqlite:///{sqlite_file}"


def count_runs(url):
    [(count,)] = rows(url, "SELECT count(*) FROM runs")
    return count


@pytest.mark.parametrize("option", ["", "--preload"])
@pytest.mark.system
def test_the_worker_of_gunicorn_is_a_node_and_its_master_never(option, home, url):
    command = "gunicorn --bind 127.0.0.1:{port} shop:web " + option
    with WebServer(command, home, url) as server:
        worker_pid = int(server.request("/pid"))

        nodes = until(lambda: rows(url, "SELECT pid FROM nodes"), 30, "a node starts")

        assert nodes == [(worker_pid,)]


def test_the_reloader_of_flask_leaves_the_jobs_to_its_child(home, url):
    with WebServer("flask --app shop:web run --reload --port {port}", home, url) as server:
        child_pid = int(server.request("/pid"))

        live_nodes = "SELECT pid FROM nodes WHERE state <> 'left'"
        until(lambda: rows(url, live_nodes) == [(child_pid,)], 30, "only the child is a node")


def test_a_command_of_flask_is_not_a_node(home, url, monkeypatch):
    monkeypatch.setenv("EVERBELL_DATABASE_URL", url)
    command = [sys.executable, "-m", "flask", "--app", "shop:web", "routes"]

    subprocess.run(command, cwd=home, check=True, capture_output=True)

    assert rows(url, "SELECT pid FROM nodes") == []


MASTER_WITH_AN_OPEN_STORE = """
import asyncio
from pathlib import Path
from everbell import Everbell

app = Everbell("shop")

@app.job(None)
def remind():
    pass

def lose_posix_locks_and_store_a_run():
    for path in Path().glob("everbell.db*"):
        if path.is_file():
            path.read_bytes()
    return remind.run_at_sync("24h").id

# Before it forks the worker, the master stores a run, and opens a store that stays open.
app.start_background(delay_s=0)
lose_posix_locks_and_store_a_run()
from everbell.stores.sqlite import SqliteStore
store = asyncio.run(SqliteStore.open("everbell.db"))

def web(environ, start_response):
    start_response("200 OK", [])
    return [lose_posix_locks_and_store_a_run().encode()]
"""


@LINUX_ONLY
@pytest.mark.system
def test_a_worker_takes_its_own_locks_if_the_master_has_a_store_open(home, url):
    (home / "shop.py").write_text(MASTER_WITH_AN_OPEN_STORE)
    with WebServer("gunicorn --preload --bind 127.0.0.1:{port} shop:web", home, url) as server:
        # The master has stored one run, and the worker stores another for each request.
        server.request("/")
        assert count_runs(url) == 2
        server.request("/")
        assert count_runs(url) == 3

        # The master dies, so only the worker can still hold locks.
        [worker] = psutil.Process(server.process.pid).children()
        worker.suspend()  # it would stop without its master
        server.process.kill()
        server.process.wait(60)

        # Without the worker's locks, this connection would delete the log when it closes.
        assert rows(url, "PRAGMA integrity_check") == [("ok",)]
        assert (home / "everbell.db-wal").exists()

    # No run is lost when the worker is killed too.
    assert count_runs(url) == 3


POOL_THAT_OUTLIVES_THE_NODE = """
import multiprocessing, os
from pathlib import Path
from everbell import Everbell

app = Everbell("shop")

@app.job(None)
def remind():
    pass

def lose_posix_locks_and_store_a_run():
    for path in Path().glob("everbell.db*"):
        if path.is_file():
            path.read_bytes()
    return remind.run_at_sync("24h").id

# The node stores the first run.
app.start_background(delay_s=0)
lose_posix_locks_and_store_a_run()

with multiprocessing.get_context("fork").Pool(1) as pool:
    # The forked process stores the second run. Then the node stops, and no lock is left.
    pool.apply(lose_posix_locks_and_store_a_run)
    app.stop_background()
    assert not os.path.exists("everbell.db-wal"), "the pool has kept the node's locks"

    # It stores the third run without the node, and again leaves no lock.
    pool.apply(lose_posix_locks_and_store_a_run)
    assert not os.path.exists("everbell.db-wal"), "the pool has kept its own locks"
"""


@LINUX_ONLY
def test_a_pool_that_outlives_the_node_opens_its_own_store(home, url, monkeypatch):
    monkeypatch.setenv("EVERBELL_SECRET_KEY", "ab" * 32)
    monkeypatch.setenv("EVERBELL_DATABASE_URL", url)
    (home / "shop.py").write_text(POOL_THAT_OUTLIVES_THE_NODE)

    subprocess.run([sys.executable, "shop.py"], cwd=home, check=True, timeout=120)

    assert count_runs(url) == 3
    assert rows(url, "PRAGMA integrity_check") == [("ok",)]
