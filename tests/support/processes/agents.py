"""Real agents in real processes, and nginx with TLS between them and their nodes."""

import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from support.processes import program
from support.processes.free_ports import free_port
from support.processes.nodes import BUSY, NodeProcess, until
from support.requirements import require
from support.servers.certificates import make_certificates
from support.versions.releases import Release, environment

SETTINGS = "[execution]\nshutdown_grace = 1.0\nkill_grace = 1.0\n"


def as_admin(node: NodeProcess) -> NodeProcess:
    """Let the calls to a node use a credential that can add agents."""
    made = json.loads(node.cli("credential", "create", "--scope", "admin", "--json"))["data"]
    node.headers = {"x-api-key": made["api_key"], "x-secret-key": made["api_secret"]}
    return node


class AgentProcess:
    """An agent that was added to a node, and its directory. ``url``: where it finds the node."""

    def __init__(
        self,
        node: NodeProcess,
        directory: Path,
        url: str = "",
        ca: Path | None = None,
        **fields: Any,
    ) -> None:
        self.name, self.directory, self.node = directory.name, directory, node
        self.url = url or f"http://127.0.0.1:{node.port}"
        self.token = node.make("/agents", {"name": self.name, **fields})["token"]
        self.env = {**os.environ, "EVERBELL_JOIN": self.token}
        self.env |= {"SSL_CERT_FILE": str(ca)} if ca else {}
        self.process: subprocess.Popen[bytes] | None = None
        directory.mkdir(parents=True)
        (directory / "everbell.toml").write_text(SETTINGS)

    def start(self, inside: Sequence[str] = (), release: Release | None = None) -> AgentProcess:
        """Start the agent of this version or of a release; wait until it has reached the server."""
        before = self.log().count("is connected")
        with (self.directory / "agent.log").open("ab") as log:
            words = ["agent", "start", "--server", self.url]
            if release is None:
                self.process = program.start(words, self.directory, self.env, log, inside=inside)
            else:
                command = [sys.executable, "-P", "-m", "everbell", *words]
                env = self.env | {"PYTHONPATH": environment(release)["PYTHONPATH"]}
                self.process = subprocess.Popen(command, cwd=self.directory, env=env, stderr=log)

        def is_connected() -> bool:
            assert self.process.poll() is None, self.log()
            return self.log().count("is connected") > before

        until(is_connected, 20, f"agent {self.name} is connected")
        return self

    def log(self) -> str:
        """Return what the agent wrote to its log."""
        path = self.directory / "agent.log"
        return path.read_text() if path.exists() else ""

    def send(self, number: signal.Signals) -> None:
        """Send a signal to the agent, but not to its commands."""
        os.kill(self.process.pid, number)

    def wait(self) -> int:
        """Return the exit code."""
        return self.process.wait(BUSY * 30)

    def close(self) -> None:
        """Kill the agent if it is running."""
        if self.process is not None and self.process.poll() is None:
            self.send(signal.SIGKILL)
            self.wait()


class Nginx:
    """nginx with TLS, which passes requests to the nodes in turn. ``most``: their largest body."""

    def __init__(
        self,
        directory: Path,
        nodes: Sequence[NodeProcess],
        most: str = "1m",
        *,
        has_key_usage: bool = False,
    ) -> None:
        require("nginx")
        self._directory = directory
        directory.mkdir()
        make_certificates(directory, has_key_usage=has_key_usage)
        self.port, self.ca = free_port(), directory / "ca.pem"
        kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        temporary = "".join(f"{it}_temp_path {directory}/{it};" for it in kinds)
        servers = "".join(f"server 127.0.0.1:{it.port} max_fails=0;" for it in nodes)
        (directory / "nginx.conf").write_text(
            f"pid {directory}/pid; error_log stderr; daemon off; master_process off; events {{}}"
            f" http {{ access_log off; {temporary} upstream nodes {{ {servers} }}"
            f" server {{ listen 127.0.0.1:{self.port} ssl;"
            f" ssl_certificate {directory}/server.pem; ssl_certificate_key {directory}/server.key;"
            f" client_max_body_size {most};"
            " location / { proxy_pass http://nodes; proxy_http_version 1.1; } } }"
        )
        self.start()

    def start(self) -> None:
        """Start nginx, also after ``close``."""
        directory = self._directory
        with (directory / "nginx.log").open("ab") as log:
            command = ["nginx", "-p", str(directory), "-c", str(directory / "nginx.conf")]
            self._process = subprocess.Popen(command, stdout=log, stderr=log)
        until(self._listens, 20, "nginx listens")

    def _listens(self) -> bool:
        with socket.create_connection(("127.0.0.1", self.port)):
            return True

    def close(self) -> None:
        """Stop nginx."""
        self._process.kill()
        self._process.wait()
