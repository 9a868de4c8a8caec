"""What nodes in the workers of gunicorn take from the application: memory, and connections.

Each worker has Flask and 30 daily jobs. Memory is the PSS of the master and its workers, which
counts shared pages once. Connections are sampled from the start of the server on.
"""

import argparse
import contextlib
import json
import sys
import tempfile
import time
from pathlib import Path

import psutil
import psycopg

from support.processes.web_servers import WebServer
from support.servers.postgres_server import PostgresServer

PRELOADED_WORKERS = 8
WORKERS = 12
FLASK = """
import gc

# The default of Python 3.11. With the tests' threshold, a worker's first collection touches so
# many objects of the master that it copies several MB of shared memory.
gc.set_threshold(700)

from flask import Flask

web = Flask(__name__)
web.get("/")(lambda: "ok")
"""
JOBS = """
from everbell import Everbell

jobs = Everbell("shop")
for minute in range(30):
    jobs.add(print, f"{minute} 3 1 1 *", name=f"job-{minute}")
jobs.start_background()
"""
CONNECTIONS = (
    "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend' AND datname = %s"
)


def gunicorn(home: Path, program: str, url: str, options: str) -> WebServer:
    (home / "shop.py").write_text(program)
    return WebServer(f"gunicorn --bind 127.0.0.1:{{port}} {options} shop:web", home, url)


def memory_mb(home: Path, program: str, url: str, seconds: int) -> int:
    """Return the memory of a server with preloaded workers, after some seconds."""
    with gunicorn(home, program, url, f"--preload --workers {PRELOADED_WORKERS}") as server:
        server.request("/", "GET")
        time.sleep(seconds)
        master = psutil.Process(server.process.pid)
        family = [master, *master.children(recursive=True)]
        return round(sum(process.memory_full_info().pss for process in family) / 2**20)


def connections(home: Path, postgres: PostgresServer, seconds: int) -> dict[str, int]:
    """Return the most and the last number of connections, and how many nodes are up at the end."""
    database = postgres.migrated_database()
    url = postgres.url(database)
    counts = []
    with (
        psycopg.connect(postgres.url(), autocommit=True) as observer,
        gunicorn(home, FLASK + JOBS, url, f"--workers {WORKERS} --timeout 120"),
    ):
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            counts.append(observer.execute(CONNECTIONS, [database]).fetchone()[0])
            time.sleep(0.05)
        with psycopg.connect(url) as reader:
            nodes = reader.execute("SELECT count(*) FROM everbell.nodes WHERE state = 'up'")
            up = nodes.fetchone()[0]
    return {"connections_most": max(counts), "connections_last": counts[-1], "nodes_up": up}


def run(seconds: int) -> dict[str, int]:
    postgres = PostgresServer()
    try:
        # A directory remembers its database, and nodes warn if they are given another one there.
        with tempfile.TemporaryDirectory() as first, tempfile.TemporaryDirectory() as second:
            url = postgres.url(postgres.migrated_database())
            return {
                "flask_alone_mb": memory_mb(Path(first), FLASK, url, 3),
                "with_nodes_mb": memory_mb(Path(first), FLASK + JOBS, url, seconds // 2),
                **connections(Path(second), postgres, seconds),
            }
    finally:
        postgres.close()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--json", action="store_true")
    arguments = parser.parse_args()
    with contextlib.redirect_stdout(sys.stderr):  # the servers' logs
        figures = run(30 if arguments.quick else 90)
    print(json.dumps(figures, indent=None if arguments.json else 1))
