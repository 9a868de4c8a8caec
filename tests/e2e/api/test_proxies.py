"""nginx and Caddy in front of a node, with the settings that docs/how-to/deploy.md shows.

The node trusts the `X-Forwarded-For` header of its proxy. Each request of the test forges that
header, so the proxy must replace it with the client's real address.
"""

import json
import re
import subprocess
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from everbell.tls import client_context
from support.processes.agents import as_admin
from support.processes.free_ports import free_port
from support.processes.nodes import STEADY_NODE, NodeProcess, until
from support.requirements import require
from support.servers.certificates import make_certificates

pytestmark = pytest.mark.timeout(240)
PAGE = Path(__file__).resolve().parents[3] / "docs/how-to/deploy.md"
REAL_ADDRESS = "127.0.0.1"
FORGED_ADDRESS = "198.51.100.77"
TRUSTING_NODE = STEADY_NODE.replace("[node]", 'trusted_proxies = ["127.0.0.1"]\n\n[node]')


def documented_settings(proxy: str, node: NodeProcess) -> str:
    """Return the page's settings for a proxy, with the port of the test's node."""
    section = PAGE.read_text().partition("### nginx and Caddy")[2].partition("\n##")[0]
    (settings,) = re.findall(rf"```{proxy}\n(.*?)```", section, re.DOTALL)
    return str(settings).replace("127.0.0.1:9091", f"127.0.0.1:{node.port}")


def set_up_nginx(settings: str, port: int, directory: Path) -> list[str]:
    """Write the settings with the test's port and certificate; return the command to start it."""
    settings = settings.replace("listen 443 ", f"listen {port} ")
    settings = settings.replace("cron.example.com", "localhost", 1)
    settings = re.sub(r"/etc/\S+fullchain.pem", f"{directory}/server.pem", settings)
    settings = re.sub(r"/etc/\S+privkey.pem", f"{directory}/server.key", settings)

    base = f"pid {directory}/pid; error_log stderr; daemon off; events {{}}\n"
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    temporary = "".join(f"{kind}_temp_path {directory}/{kind};" for kind in kinds)
    config = directory / "proxy.conf"
    config.write_text(f"{base} http {{ access_log off; {temporary}\n{settings} }}")
    return ["nginx", "-p", str(directory), "-c", str(config)]


def set_up_caddy(settings: str, port: int, directory: Path) -> list[str]:
    """Write the settings with the test's port and certificate; return the command to start it."""
    tls = f"tls {directory}/server.pem {directory}/server.key"
    settings = settings.replace("cron.example.com {", f"https://localhost:{port} {{\n    {tls}")

    config = directory / "proxy.conf"
    config.write_text(f"{{\n    admin off\n    auto_https disable_redirects\n}}\n{settings}")
    return ["caddy", "run", "--adapter", "caddyfile", "--config", str(config)]


class ForgingClient:
    """Calls the proxy by HTTPS, and claims to come from `FORGED_ADDRESS`."""

    def __init__(self, node: NodeProcess, port: int, ca: Path) -> None:
        self.url = f"https://localhost:{port}"
        self.context = client_context(trusts_system=False)
        self.context.load_verify_locations(str(ca))
        self.headers = {
            **node.headers,
            "x-forwarded-for": FORGED_ADDRESS,
            "content-type": "application/json",
        }

    def call(self, path: str, body: Any = None) -> tuple[int, Any]:
        """Send a GET, or a POST if there is a body; return the response's status and content."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, headers=self.headers, data=data)
        try:
            with urllib.request.urlopen(request, timeout=20, context=self.context) as response:
                return response.status, json.load(response)
        except urllib.error.HTTPError as error:
            with error:
                return error.code, json.load(error)


@contextmanager
def running_proxy(command: list[str], client: ForgingClient, log_path: Path) -> Iterator[None]:
    """Start a proxy, and wait until the client reaches the node through it."""
    with log_path.open("wb") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log)

    def is_ready() -> bool:
        assert process.poll() is None, log_path.read_text()
        status, _ = client.call("/readyz")
        return status == 200

    try:
        until(is_ready, 20, "the proxy answers")
        yield
    finally:
        process.terminate()
        process.wait(20)


@pytest.mark.parametrize(
    ("proxy", "set_up"), [("nginx", set_up_nginx), ("caddy", set_up_caddy)], ids=["nginx", "caddy"]
)
def test_a_documented_proxy_passes_a_request_on_and_ignores_a_forged_address(
    new_node: Callable[..., NodeProcess], tmp_path: Path, proxy: str, set_up: Callable
) -> None:
    require(proxy)
    make_certificates(tmp_path)
    node = as_admin(new_node(config=TRUSTING_NODE))
    node.start()
    port = free_port()
    command = set_up(documented_settings(proxy, node), port, tmp_path)
    client = ForgingClient(node, port, tmp_path / "ca.pem")

    with running_proxy(command, client, tmp_path / "proxy.log"):
        # A change reaches the node through the proxy.
        status, _ = client.call("/projects", {"name": "new"})
        assert status == 201

        # The audit log records it with the client's real address, and not the forged one.
        _, audit = client.call("/audit")
        newest_entry = audit["data"][0]
        assert newest_entry["what"] == "project.create"
        assert newest_entry["address"] == REAL_ADDRESS
