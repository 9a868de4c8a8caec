"""An HTTPS server with a private authority, which also plays a company's inspecting proxy."""

import contextlib
import shutil
import socket
import ssl
import subprocess
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import NamedTuple

from support.requirements import require
from support.servers.certificates import make_certificates

HOSTS = (
    "localhost",
    "hooks.slack.com",
    "api.telegram.org",
    "discord.com",
    "events.pagerduty.com",
    "api.pushover.net",
    "ntfy.sh",
    "prod-1.westus.logic.azure.com",
)
SLACK = "slack://T1JJ3T3L2/A1BRTD4JD/TIiajkdnlazkcOXrIdevi7FQ"
_HANDSHAKE = b"\x16"
"""The first byte of a TLS connection."""


class Received(NamedTuple):
    host: str
    path: str


class PrivateHttps(ThreadingHTTPServer):
    """Accepts every request. As a proxy, it answers for all ``HOSTS``, and forwards nothing."""

    def __init__(self, directory: Path) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        directory.mkdir()
        make_certificates(directory, hosts=HOSTS)
        self.ca = directory / "ca.pem"
        self.other_ca = directory / "other.pem"
        self.address = f"localhost:{self.server_port}"
        self.proxy_url = f"http://127.0.0.1:{self.server_port}"
        self.received: list[Received] = []
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.load_cert_chain(directory / "server.pem", directory / "server.key")

    def ca_directory(self) -> Path:
        """Create a directory for ``SSL_CERT_DIR`` that has only this server's authority."""
        require("openssl")
        directory = self.ca.with_name("authorities")
        directory.mkdir()
        shutil.copy(self.ca, directory)
        subprocess.run(["openssl", "rehash", directory], check=True)
        return directory

    def finish_request(self, request: socket.socket, client_address: object) -> None:
        with contextlib.suppress(OSError):  # a client that refuses the certificate
            if request.recv(1, socket.MSG_PEEK) != _HANDSHAKE:
                _Handler(request, client_address, self)
                return
            with self.context.wrap_socket(request, server_side=True) as secured:
                _Handler(secured, client_address, self)


class _Handler(BaseHTTPRequestHandler):
    server: PrivateHttps

    def do_CONNECT(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.server.finish_request(self.connection, self.client_address)

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"] or 0))
        host, _, _ = self.headers["host"].partition(":")
        self.server.received.append(Received(host, self.path))
        body = b"" if host == "localhost" else b"ok"  # Slack's whole response
        self.send_response(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST

    def log_message(self, *_: object) -> None:
        """Print nothing."""


@contextlib.contextmanager
def private_https(directory: Path) -> Iterator[PrivateHttps]:
    """Run the server, with its certificates in a new directory."""
    with PrivateHttps(directory) as server:
        Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server
        finally:
            server.shutdown()
