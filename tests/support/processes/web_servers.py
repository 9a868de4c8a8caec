"""Real web servers on loopback, with a program that has Everbell inside."""

import contextlib
import os
import signal
import sqlite3
import subprocess
import sys
import urllib.request

import psycopg

from support.manual.pages import ROOT
from support.offline.loopback_only import python_path
from support.processes.free_ports import free_port
from support.processes.nodes import PATIENT_SERVERS, until

SECRET_KEY = "ab" * 32


class WebServer:
    """``command`` has ``{port}``, and begins with a Python module or with a program's path."""

    def __init__(self, command, directory, url, **env):
        self.port, self.url = free_port(), url
        words = command.format(port=self.port).split()
        self._log = directory / f"server-{self.port}.log"
        env = {
            **os.environ,
            **PATIENT_SERVERS,
            "HOME": str(directory),
            "PYTHONPATH": python_path(directory, ROOT / "src"),
            "EVERBELL_DATABASE_URL": url,
            "EVERBELL_SECRET_KEY": SECRET_KEY,
            **env,
        }
        with self._log.open("wb") as log:
            self.process = subprocess.Popen(
                words if words[0].startswith("/") else [sys.executable, "-m", *words],
                cwd=directory, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                start_new_session=True,
            )  # fmt: skip

    def __enter__(self):
        return self

    def __exit__(self, *_):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait(60)
        print(self.log())

    def log(self):
        return self._log.read_text()

    def request(self, path, method="POST"):
        """Return the answer. Waits for the port, but repeats no request that the server got."""

        def send():
            assert self.process.poll() is None
            request = urllib.request.Request(f"http://127.0.0.1:{self.port}{path}", method=method)
            try:
                with urllib.request.urlopen(request, timeout=120) as answer:
                    return [answer.read().decode()]
            except urllib.error.HTTPError as error:
                with error:
                    raise AssertionError(f"{error}: {error.read()[:300]}") from None
            except TimeoutError:
                raise AssertionError("the server hangs") from None

        return until(send, 30, "the server listens")[0]

    def stop(self):
        self.process.terminate()
        self.process.wait(120)


def rows(url, query):
    """Return the answer of a PostgreSQL or SQLite database."""
    if url.startswith("sqlite:"):
        connection = sqlite3.connect(url.removeprefix("sqlite:///"), timeout=60)
        query = query.replace("FROM ledger", "FROM runs")
    else:
        connection = psycopg.connect(url, options="-c search_path=everbell")
    with contextlib.closing(connection):
        return connection.execute(query).fetchall()
