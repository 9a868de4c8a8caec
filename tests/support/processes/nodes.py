"""Real nodes in real processes, each in its own directory, for tests that kill them."""

import contextlib
import json
import os
import signal
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psutil

from support.callers.cli import everbell
from support.processes import program
from support.processes.free_ports import free_port

FAST_NODE = """
[server]
host = "127.0.0.1"
port = {port}

[node]
heartbeat = 0.3
lease = 1.5

[engine]
poll = 0.2

[execution]
shutdown_grace = 3.0
kill_grace = 1.0
"""
STEADY_NODE = FAST_NODE.replace("lease = 1.5", "lease = 10")
"""The default: a node must not count as dead because a busy machine has paused it."""
PATIENT_SERVERS = {
    "UVICORN_TIMEOUT_WORKER_HEALTHCHECK": "120",
    "GUNICORN_CMD_ARGS": "--timeout 120",
}
"""Without these variables, web servers kill workers that start slowly: uvicorn after 5 s."""

BUSY = 4
"""Waiting may take this many times longer while other tests use the machine."""
TRIES = 3
"""How many times to measure a time that was too long: the machine may have been busy."""


def until(condition: Callable[[], Any], seconds: float, what: str) -> Any:
    """Wait for a truthy answer; fail with ``what`` if it takes much longer than ``seconds``.

    The longer it takes, the longer are the pauses, because each question costs the node CPU time.
    """
    begun = time.monotonic()
    while True:
        with contextlib.suppress(OSError):  # a node that is down or starting
            if answer := condition():
                return answer
        waited_s = time.monotonic() - begun
        if waited_s > BUSY * seconds:
            message = f"timed out after {BUSY * seconds} s: {what}"
            raise AssertionError(message)
        time.sleep(min(0.05 + waited_s / 20, 0.5))


def terminate_all(pid: int) -> None:
    """Send SIGTERM to the descendants of a process and then to it, as a hosting platform may."""
    root = psutil.Process(pid)
    for process in (*root.children(recursive=True), root):
        with contextlib.suppress(psutil.NoSuchProcess):
            process.terminate()


class NodeProcess:
    """One directory with configuration and secrets, and the node that runs there."""

    headers: dict[str, str]

    def __init__(self, directory: Path, config: str = STEADY_NODE) -> None:
        self._place(directory)
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "everbell.toml").write_text(config.format(port=self.port))
        everbell(directory, os.environ, "credential", "init", "--generate").check_returncode()
        done = everbell(directory, os.environ, "create", "credential", "--exec", "--json")
        done.check_returncode()
        made = json.loads(done.stdout)["data"]
        self.headers = {"x-api-key": made["api_key"], "x-secret-key": made["api_secret"]}

    def _place(self, directory: Path) -> None:
        self.directory = directory
        self.port = free_port()
        self.process: subprocess.Popen[bytes] | None = None
        self.headers = {}

    def sibling(self) -> NodeProcess:
        """Return another node, not started, with the same directory and store."""
        other = NodeProcess.__new__(NodeProcess)
        other._place(self.directory)
        other.headers = self.headers
        return other

    def cli(self, *words: str, check: bool = True) -> str:
        """Run the command line in the directory and return what it printed."""
        done = program.run(words, self.directory)
        if check and done.returncode:
            message = f"everbell {' '.join(words)}: exit {done.returncode}\n{done.stderr}"
            raise AssertionError(message)
        return done.stdout

    def start(self, limit: str = "") -> None:
        """Start the node and wait until it is ready. ``limit`` is a shell's ``ulimit``."""
        inside = ("sh", "-c", f'{limit}; exec "$0" "$@"') if limit else ()
        env = {**os.environ, "EVERBELL_SERVER_PORT": str(self.port)}
        with (self.directory / "node.log").open("ab") as log:
            self.process = program.start(["start"], self.directory, env, log, inside=inside)
        until(self.ready, 20, f"node is ready; its log: {self.log()[-2000:]}")

    def ready(self) -> bool:
        """Return whether the node answers that it is ready."""
        assert self.process is not None
        assert self.process.poll() is None, self.log()[-4000:]
        try:
            return self.call("GET", "/readyz")[0] == 200
        except OSError:
            return False

    def log(self) -> str:
        """Return what the node wrote to its log."""
        path = self.directory / "node.log"
        return path.read_text() if path.exists() else ""

    def kill(self) -> None:
        """Kill the node as a power cut would: SIGKILL, no clean-up."""
        assert self.process is not None
        os.kill(self.process.pid, signal.SIGKILL)
        self.process.wait(60)

    def stop(self) -> int:
        """Shut the node down cleanly and return its exit code."""
        assert self.process is not None
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(BUSY * 30)

    def close(self) -> None:
        """Kill the node if it is running, and clean up."""
        if self.process is not None and self.process.poll() is None:
            self.process.kill()
            self.process.wait(60)

    def call(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """Call the API; return status and the decoded answer."""
        request = urllib.request.Request(
            f"http://127.0.0.1:{self.port}{path}",
            method=method,
            data=None if body is None else json.dumps(body).encode(),
            headers={**self.headers, "content-type": "application/json"},
        )
        try:
            with urllib.request.urlopen(request, timeout=BUSY * 30) as answer:
                raw = answer.read()
                status = answer.status
        except urllib.error.HTTPError as error:
            raw, status = error.read(), error.code
            error.close()
        try:
            return status, json.loads(raw) if raw else None
        except ValueError:
            return status, raw.decode(errors="replace")

    def make(self, path: str, body: Any) -> Any:
        """Create something and return its data."""
        status, answer = self.call("POST", path, body)
        assert status in {200, 201, 202}, answer
        return answer["data"]

    def runs(self, query: str = "") -> list[dict[str, Any]]:
        """Return all runs, over all pages."""
        found: list[dict[str, Any]] = []
        cursor = ""
        while True:
            status, answer = self.call("GET", f"/api/v1/runs?limit=200{query}{cursor}")
            assert status == 200, answer
            found += answer["data"]
            following = answer["page"].get("next")
            if not following:
                return found
            cursor = f"&cursor={following}"
