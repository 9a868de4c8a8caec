"""The dashboard in a real browser where people put it: behind nginx, and in an application."""

import subprocess
import sys
import urllib.request
from contextlib import contextmanager

import pytest
from playwright.sync_api import expect

from support.browser import sign_in
from support.free_ports import free_port
from support.nodes import until
from support.pages import ROOT, blocks

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(480), pytest.mark.xdist_group("places")]
expect.set_options(timeout=120_000)  # other tests use the machine

PROGRAM = """
from fastapi import FastAPI
from everbell import Everbell

jobs = Everbell()
web = FastAPI(lifespan=jobs.lifespan)
web.mount("/tools/everbell", jobs.asgi)
"""


@contextmanager
def serving(command, url, directory):
    with subprocess.Popen(command, cwd=directory) as process:
        try:
            until(lambda: urllib.request.urlopen(f"{url}readyz").close() or True, 30, url)
            yield
        finally:
            process.terminate()


def use(browser, node, url):
    """Sign in under a prefix, and see a job appear, run and end without a reload."""
    with browser.new_context() as context:
        page, requested = context.new_page(), []
        page.on("request", lambda it: requested.append(it.url))
        page.goto(url)
        expect(page.get_by_role("heading", level=1)).to_have_text("Sign in")
        sign_in(page, f"{url}ui/{node.cli('open').strip().partition('/ui/')[2]}")
        expect(page.get_by_role("heading", level=1)).to_have_text("Nothing is planned yet")
        node.cli("job", "create", "hello", "--", "echo", "hi there")
        page.get_by_role("link", name="hello").first.click()
        page.get_by_role("button", name="Run now").click()
        expect(page.get_by_role("log")).to_contain_text("hi there")
        assert all(it.startswith(url) for it in requested)
        [session] = [it for it in context.cookies() if "session" in it["name"]]
        assert (url + "ui").endswith(session["path"])
        assert (session["httpOnly"], session["path"] != "/ui") == (True, True)


@pytest.mark.requires("nginx")
def test_behind_nginx_under_a_prefix(browser, new_node, tmp_path):
    node, port = new_node(), free_port()
    node.start()
    examples = blocks(ROOT / "docs/reference/servers.md", "nginx")
    [location] = [block for block in examples if block.text.startswith("location")]
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    temporary = "".join(f"{name}_temp_path {tmp_path}/{name};" for name in kinds)
    (tmp_path / "nginx.conf").write_text(
        f"pid {tmp_path}/pid; error_log stderr; daemon off; events {{}}"
        f" http {{ access_log off; {temporary} server {{ listen 127.0.0.1:{port};\n"
        f"{location.text.replace('9091', str(node.port))} }} }}"
    )
    url = f"http://127.0.0.1:{port}/cron/"
    with serving(["nginx", "-p", tmp_path, "-c", tmp_path / "nginx.conf"], url, tmp_path):
        use(browser, node, url)


def test_mounted_in_a_fastapi_application(browser, new_node):
    node = new_node()
    (node.directory / "program.py").write_text(PROGRAM)
    url = f"http://127.0.0.1:{node.port}/tools/everbell/"
    command = [sys.executable, "-m", "uvicorn", "--port", str(node.port), "program:web"]
    with serving(command, url, node.directory):
        use(browser, node, url)


def test_a_tab_says_when_its_node_is_gone_and_resumes_after_a_kill(browser, new_node):
    node = new_node()
    node.cli("job", "create", "first", "--", "true")
    node.start()
    with browser.new_context() as context:
        page = context.new_page()
        sign_in(page, f"http://127.0.0.1:{node.port}/ui/{node.cli('open').partition('/ui/')[2]}")
        node.kill()
        expect(page.locator(".status")).to_contain_text("Not live since")
        node.cli("job", "create", "second", "--", "true")
        node.start()
        expect(page.locator("#ledger")).to_contain_text("second")
        expect(page.locator(".status")).to_be_empty()
        # An open stream doesn't delay a shutdown, which would log the cancelled request.
        assert (node.stop(), "ancel" in node.log()) == (0, False)
