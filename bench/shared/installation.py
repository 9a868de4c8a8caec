"""An installation in a temporary directory, used only through the command line and the API.

So the same benchmark measures any release: the one in PYTHONPATH.
"""

import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Any

import psutil

from bench.shared.figures import own_cpu_s
from support.processes.free_ports import free_port

PROGRAM = (sys.executable, "-m", "everbell")
BATCH = 1000


class Installation:
    """A directory after ``everbell init``."""

    def __init__(self, place: Path, **settings: object) -> None:
        self.place = place
        self.port = free_port()
        settings |= {"server_port": self.port}
        self.env = os.environ | {f"EVERBELL_{k.upper()}": str(v) for k, v in settings.items()}
        self.command("init")
        key = dict(line.split() for line in (place / "out").read_text().splitlines())
        self.headers = {
            "x-api-key": key["api_key"],
            "x-secret-key": key["api_secret"],
            "content-type": "application/json",
        }

    def command(self, *words: str) -> dict[str, float]:
        """Run a command, with its output in the file ``out``; return its CPU time and memory."""
        with (self.place / "out").open("wb") as out, (self.place / "err").open("wb") as err:
            process = subprocess.Popen(
                [*PROGRAM, *words], cwd=self.place, env=self.env, stdout=out, stderr=err
            )
        _, status, used = os.wait4(process.pid, 0)
        process.returncode = status
        if status:
            sys.exit(f"{words} failed: {(self.place / 'err').read_text()[-2000:]}")
        return {"cpu_s": round(used.ru_utime + used.ru_stime, 2), "rss_mb": used.ru_maxrss // 1000}

    @contextlib.contextmanager
    def node(self, *words: str) -> Iterator[psutil.Process]:
        """Run a node."""
        with (self.place / "node.log").open("ab") as log:
            start = [*PROGRAM, "start", *words]
            process = psutil.Popen(start, cwd=self.place, env=self.env, stderr=log)
        try:
            while not self._is_ready():
                if process.poll() is not None:
                    sys.exit((self.place / "node.log").read_text()[-2000:])
                time.sleep(0.05)
            yield process
        finally:
            if process.poll() is None:
                process.terminate()
            process.wait()

    def _is_ready(self) -> bool:
        try:
            return bool(self.request("/readyz"))
        except OSError:
            return False

    def request(self, path: str, body: Any = None) -> bytes:
        """Send a GET, or a POST if there is a body."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://127.0.0.1:{self.port}{path}", data, self.headers)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as answer:
            return answer.read()

    def store(self, jobs: Iterator[dict[str, Any]]) -> None:
        """Store jobs through the API."""
        while batch := list(islice(jobs, BATCH)):
            self.request("/api/v1/jobs", batch)

    def size(self) -> int:
        """Return the bytes of the database's files."""
        return sum(path.stat().st_size for path in self.place.glob("everbell.db*"))


@contextlib.contextmanager
def installation(**settings: object) -> Iterator[Installation]:
    """Yield a new installation; ``server_port=1`` is the setting ``server.port``."""
    with tempfile.TemporaryDirectory() as place:
        yield Installation(Path(place), **settings)


def rare_jobs(count: int) -> Iterator[dict[str, Any]]:
    """Yield callbacks that are due once a year, in about half a year."""
    month = (time.gmtime().tm_mon + 5) % 12 + 1
    for number in range(count):
        yield {
            "name": f"job-{number}",
            "schedule": f"{number % 60} {number % 24} {number % 28 + 1} {month} *",
            "action": {"kind": "http", "url": f"http://127.0.0.1:9/hooks/{number}"},
        }


def cpu_s(process: psutil.Process) -> float:
    """Return the CPU time of a process and its living children."""
    return sum(own_cpu_s(one) for one in (process, *process.children(recursive=True)))
