"""Links that sign in: from `everbell open`, and from alerts."""

import json
import re
import socket
import threading
from http.cookiejar import CookieJar
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import urlencode
from urllib.request import HTTPCookieProcessor, build_opener

import pytest

from everbell import Everbell
from everbell.cli import main
from everbell.cli.rights.sign_in import browser_address
from everbell.config.schema import Server
from support.processes.nodes import STEADY_NODE, NodeProcess, until

pytestmark = pytest.mark.timeout(240)


@pytest.mark.parametrize(
    ("listening", "public", "expected"),
    [
        ("http://127.0.0.1:81", "", "http://127.0.0.1:81"),
        ("http://0.0.0.0:81", "", "http://127.0.0.1:81"),
        ("http://:::81", "", "http://[::1]:81"),
        ("https://0.0.0.0:81", "", f"https://{socket.gethostname()}:81"),
        ("http://0.0.0.0:81", "https://example.com/cron/", "https://example.com/cron"),
    ],
)
def test_the_address_of_a_link_is_one_that_browsers_can_open(listening, public, expected):
    assert browser_address(Server(public_url=public), listening) == expected


def signed_in(link):
    browser = build_opener(HTTPCookieProcessor(CookieJar()))
    with browser.open(link) as page:
        fields = re.findall(r'name="(csrf|link)" value="([^"]+)"', page.read().decode())
    with browser.open(link.partition("?")[0], urlencode(fields).encode()) as page:
        assert "Sign out" in page.read().decode()
    return browser


def test_a_link_signs_in_and_never_reaches_the_log(tmp_path):
    node = NodeProcess(tmp_path, STEADY_NODE + '[log]\nlevel = "DEBUG"\n')
    node.port = node.sibling().port  # not the port in the file
    try:
        node.start()
        link = node.cli("open").strip()
        assert link.startswith(f"http://127.0.0.1:{node.port}/ui/sign-in?link=")
        browser = signed_in(link)
        [session] = json.loads(node.cli("sign-in", "list", "--json"))["data"]
        assert session["name"] == "local"
        assert session["method"] == "local"
        node.cli("sign-in", "revoke", "local")
        with browser.open(link.partition("sign-in")[0]) as page:
            assert "sign-in" in page.url
        assert "/ui/sign-in?link=" in node.log()
        assert link.rpartition(".")[2] not in node.log()
    finally:
        node.close()


def test_an_alert_links_to_the_page_of_its_run(tmp_path):
    received = []

    class Hook(BaseHTTPRequestHandler):
        def do_POST(self):
            received.append(self.rfile.read(int(self.headers["content-length"])).decode())
            self.send_response(204)
            self.end_headers()

    config = STEADY_NODE.replace("[node]", 'public_url = "http://127.0.0.1:{port}/"\n[node]')
    node = NodeProcess(tmp_path, config + '[callbacks]\nallow = ["127.0.0.1"]\n')
    with HTTPServer(("127.0.0.1", 0), Hook) as hook:
        threading.Thread(target=hook.handle_request, daemon=True).start()
        try:
            node.start()
            node.cli("alert", "create", "ops", "--to", f"http://127.0.0.1:{hook.server_port}/")
            node.cli("job", "create", "broken", "--", "false")
            run = node.make("/jobs/broken/runs", {})
            until(lambda: received, 20, "the message")
            url = f"http://127.0.0.1:{node.port}/ui/runs/{run['id']}"
            assert received[0].count(url) == 2  # in the text, and for programs
            link = json.loads(node.cli("open", "--json"))["data"]["url"]
            with signed_in(link).open(url) as page:
                assert "broken" in page.read().decode()
        finally:
            node.close()


def test_a_node_without_a_port_gets_no_link_to_one(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    app = Everbell("shop")
    app.start_background(delay_s=0, force=True)
    try:
        assert app.wait_background(120)
        assert main.run(["open"]) == 0
    finally:
        app.stop_background()
    printed = capsys.readouterr()
    assert printed.out.startswith("/ui/sign-in?link=")
    assert "server.public_url" in printed.err
