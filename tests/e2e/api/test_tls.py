"""The API over TLS, as every client of a real node sees it."""

import os
import re
import shutil
import ssl
import subprocess
import sys
from pathlib import Path

import pytest

from everbell.client import Client, Unreachable
from support.processes import program
from support.processes.nodes import STEADY_NODE, NodeProcess, until
from support.servers.certificates import make_certificates

ROOT = Path(__file__).resolve().parents[3]
CONFIG = STEADY_NODE.replace(
    "[node]", '[server.tls]\ncert = "server.pem"\nkey = "server.key"\n\n[node]'
)

ASYNC_PROGRAM = """
import asyncio, sys
from everbell.client import AsyncClient

async def main():
    async with AsyncClient(sys.argv[1]) as client:
        async for node in client.nodes.list():
            print(node.state)

asyncio.run(main())
"""

JAVASCRIPT_PROGRAM = """
import {{ Everbell }} from "{client}";
const client = new Everbell({{ url: "{url}", retries: 0 }});
for await (const node of client.nodes.list()) console.log(node.state);
"""


class TlsNode(NodeProcess):
    """A node whose API speaks HTTPS."""

    def ready(self) -> bool:
        assert self.process is not None
        assert self.process.poll() is None, self.log()[-4000:]
        return "API https://" in self.log()


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> object:
    directory = tmp_path / "node"
    directory.mkdir()
    make_certificates(directory)
    made = TlsNode(directory, CONFIG)
    made.start()
    monkeypatch.setenv("EVERBELL_API_KEY", made.headers["x-api-key"])
    monkeypatch.setenv("EVERBELL_API_SECRET", made.headers["x-secret-key"])
    yield made
    made.close()


def shown(node: TlsNode) -> str:
    """Return the certificate that a new connection gets."""
    return ssl.get_server_certificate(("127.0.0.1", node.port))


@pytest.mark.requires("node")
def test_all_clients_speak_to_the_node_and_verify_it(
    node: TlsNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = f"https://localhost:{node.port}"
    with (
        Client(url, retries=0) as client,
        pytest.raises(Unreachable, match="certificate") as caught,
    ):
        list(client.nodes.list())
    assert "SSL_CERT_FILE" in caught.value.hint
    monkeypatch.setenv("SSL_CERT_FILE", str(node.directory / "ca.pem"))
    assert "nodes" in node.cli("--server", url, "status")
    with Client(url) as client:
        assert next(iter(client.nodes.list())).address.startswith("https://")

    done = subprocess.run(
        [sys.executable, "-c", ASYNC_PROGRAM, url], capture_output=True, text=True, check=False
    )
    assert done.stdout == "up\n", done.stderr
    program = JAVASCRIPT_PROGRAM.format(client=ROOT / "clients/javascript/everbell.js", url=url)
    words = ["node", "--input-type=module", "-e", program]
    monkeypatch.delenv("NODE_EXTRA_CA_CERTS", raising=False)
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert "set NODE_EXTRA_CA_CERTS" in done.stderr
    monkeypatch.setenv("NODE_EXTRA_CA_CERTS", str(node.directory / "ca.pem"))
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert done.stdout == "up\n", done.stderr


def test_a_renewed_certificate_needs_no_restart(node: TlsNode, tmp_path: Path) -> None:
    assert shown(node) == (node.directory / "server.pem").read_text()
    renewed = tmp_path / "renewed"
    renewed.mkdir()
    shutil.copy(node.directory / "node.pem", renewed / "fullchain.pem")
    shutil.copy(node.directory / "node.key", renewed / "privkey.pem")
    page = (ROOT / "docs" / "how-to" / "deploy.md").read_text()
    (hook,) = re.findall(r"```certbot\n(.*?)```", page, re.DOTALL)
    for there, here in (
        ("/etc/everbell/cert.pem", f"{node.directory}/server.pem"),
        ("/etc/everbell/key.pem", f"{node.directory}/server.key"),
        ("-o everbell", f"-o {os.geteuid()}"),
    ):
        assert there in hook
        hook = hook.replace(there, here)
    subprocess.run(["sh", "-ec", hook], env={"RENEWED_LINEAGE": str(renewed)}, check=True)
    assert shown(node) == (node.directory / "node.pem").read_text()
    assert node.stop() == 0


def test_a_node_warns_if_others_can_reach_it_without_tls(tmp_path: Path) -> None:
    node = NodeProcess(tmp_path / "node")
    # The node stays on loopback, and takes that for an address that others can reach.
    code = (
        "from everbell.serving import server; server.is_shared = lambda _: True;"
        "from everbell.cli.main import main; main(['start'])"
    )
    try:
        with (node.directory / "node.log").open("ab") as log:
            inside = (sys.executable, "-c", code)
            node.process = program.start([], node.directory, os.environ, log, inside=inside)
        until(lambda: "the API listens on 127.0.0.1 without TLS" in node.log(), 20, "the warning")
    finally:
        node.close()
