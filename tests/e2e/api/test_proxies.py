"""Proxies in front of a node, with the settings that the page about HTTPS shows."""

from __future__ import annotations

import json
import re
import ssl
import subprocess
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from support.processes.free_ports import free_port
from support.processes.nodes import STEADY_NODE, NodeProcess, until
from support.requirements import require
from support.servers.certificates import make_certificates

pytestmark = pytest.mark.timeout(240)
PAGE = Path(__file__).resolve().parents[3] / "docs/reference/servers.md"
Make = Callable[..., NodeProcess]


def example(language: str) -> str:
    """Return the page's settings for a proxy."""
    section = PAGE.read_text().partition("### nginx and Caddy")[2].partition("\n##")[0]
    (found,) = re.findall(rf"```{language}\n(.*?)```", section, re.DOTALL)
    return str(found)


def ask(node: NodeProcess, port: int, path: str, ca: Path, body: Any = None) -> tuple[int, Any]:
    """Send a request by HTTPS, with a forged address of its client."""
    request = urllib.request.Request(
        f"https://localhost:{port}{path}",
        headers={
            **node.headers,
            "x-forwarded-for": "198.51.100.77",
            "content-type": "application/json",
        },
        data=None if body is None else json.dumps(body).encode(),
    )
    context = ssl.create_default_context(cafile=str(ca))
    try:
        with urllib.request.urlopen(request, timeout=20, context=context) as answer:
            return answer.status, json.load(answer)
    except urllib.error.HTTPError as error:
        with error:
            return error.code, json.load(error)


@pytest.mark.parametrize("proxy", ["nginx", "caddy"])
def test_the_proxies_of_the_page_pass_requests_on(
    new_node: Make, tmp_path: Path, proxy: str
) -> None:
    require(proxy)
    make_certificates(tmp_path)
    trusted = 'trusted_proxies = ["127.0.0.1"]\n'
    node = new_node(config=STEADY_NODE.replace("[node]", f"{trusted}\n[node]"))
    admin = json.loads(node.cli("credential", "create", "--scope", "admin", "--json"))["data"]
    node.headers = {"x-api-key": admin["api_key"], "x-secret-key": admin["api_secret"]}
    node.start()
    port = free_port()
    text = example(proxy).replace("127.0.0.1:9091", f"127.0.0.1:{node.port}")
    if proxy == "nginx":
        text = text.replace("listen 443 ", f"listen {port} ")
        text = text.replace("cron.example.com", "localhost", 1)
        text = re.sub(r"/etc/\S+fullchain.pem", f"{tmp_path}/server.pem", text)
        text = re.sub(r"/etc/\S+privkey.pem", f"{tmp_path}/server.key", text)
        base = f"pid {tmp_path}/pid; error_log stderr; daemon off; events {{}}\n"
        temporary = "".join(
            f"{name}_temp_path {tmp_path}/{name};"
            for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        )
        text = f"{base} http {{ access_log off; {temporary}\n{text} }}"
        command = ["nginx", "-p", str(tmp_path), "-c", str(tmp_path / "proxy.conf")]
    else:
        own = f"tls {tmp_path}/server.pem {tmp_path}/server.key"
        text = text.replace("cron.example.com {", f"https://localhost:{port} {{\n    {own}")
        text = f"{{\n    admin off\n    auto_https disable_redirects\n}}\n{text}"
        command = ["caddy", "run", "--adapter", "caddyfile", "--config", f"{tmp_path}/proxy.conf"]
    (tmp_path / "proxy.conf").write_text(text)
    with (tmp_path / "proxy.log").open("wb") as log:
        running = subprocess.Popen(command, stdout=log, stderr=log)
    try:

        def answers() -> bool:
            assert running.poll() is None, (tmp_path / "proxy.log").read_text()
            try:
                return ask(node, port, "/readyz", tmp_path / "ca.pem")[0] == 200
            except OSError:
                return False

        until(answers, 20, "the proxy answers")
        assert ask(node, port, "/projects", tmp_path / "ca.pem", {"name": "new"})[0] == 201
        entry = ask(node, port, "/audit", tmp_path / "ca.pem")[1]["data"][0]
        assert entry["what"] == "project.create"
        assert entry["address"] == "127.0.0.1"
    finally:
        running.terminate()
        running.wait(20)
