"""The dashboard in a real browser where people put it: behind nginx, and in an application."""

import subprocess
import sys
import urllib.request
from contextlib import contextmanager
from dataclasses import dataclass

import pytest
from playwright.sync_api import expect

from support.manual.pages import ROOT, blocks
from support.processes.free_ports import free_port
from support.processes.nodes import NodeProcess, until
from support.servers.browser import sign_in

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(480), pytest.mark.xdist_group("places")]
expect.set_options(timeout=120_000)  # other tests use the machine

PROGRAM = """
from fastapi import FastAPI
from everbell import Everbell

jobs = Everbell()
web = FastAPI(lifespan=jobs.lifespan)
web.mount("/tools/everbell", jobs.asgi)
"""
WATCH_STREAMS = """
window.streams = { opened: 0, errors: 0, lines: [] };
window.EventSource = class extends EventSource {
  constructor(url) {
    super(url);
    streams.lines = [];
    this.addEventListener("open", () => streams.opened++);
    this.addEventListener("error", () => streams.errors++);
    this.addEventListener("lines", event => streams.lines.push(event.data));
  }
};
"""


@contextmanager
def serving(command, url, directory):
    with subprocess.Popen(command, cwd=directory) as process:
        try:
            until(lambda: urllib.request.urlopen(f"{url}readyz").close() or True, 30, url)
            yield process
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
        assert session["httpOnly"] is True
        assert session["path"] != "/ui"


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


@dataclass
class Mounted:
    node: NodeProcess
    url: str
    server: subprocess.Popen


@pytest.fixture
def mounted(new_node):
    node = new_node()
    (node.directory / "program.py").write_text(PROGRAM)
    url = f"http://127.0.0.1:{node.port}/tools/everbell/"
    command = [sys.executable, "-m", "uvicorn", "--port", str(node.port), "program:web"]
    with serving(command, url, node.directory) as server:
        yield Mounted(node, url, server)


@pytest.fixture
def tab(browser, mounted):
    with browser.new_context() as context:
        page = context.new_page()
        sign_in(page, f"{mounted.url}ui/{mounted.node.cli('open').partition('/ui/')[2]}")
        context.add_init_script(WATCH_STREAMS)
        yield page


def wait_for_next_stream(tab):
    opened = tab.evaluate("streams.opened")
    until(lambda: tab.evaluate("streams.opened") > max(opened, 1), 10, "the tab reconnects")


def test_mounted_in_a_fastapi_application(browser, mounted):
    use(browser, mounted.node, mounted.url)


def test_a_mounted_list_reconnects_quietly_and_shows_a_change_between_streams(mounted, tab):
    mounted.node.cli("job", "create", "first", "--", "true")
    with tab.expect_response("**/events"):
        tab.goto(f"{mounted.url}ui/jobs")
    delayed = []
    tab.route("**/events", lambda route: delayed.append(route))
    search = tab.get_by_label("Name, command or #tag")
    search.fill("half a wor")

    until(lambda: tab.title() and delayed, 10, "the stream ends")  # a call lets Playwright route
    mounted.node.cli("job", "create", "second", "--", "true")
    delayed[0].continue_()

    expect(tab.locator("#rows")).to_contain_text("second")
    expect(search).to_be_focused()
    expect(search).to_have_value("half a wor")
    assert tab.evaluate("streams.errors") == 0


def test_mounted_output_continues_in_the_next_stream_without_repetition(mounted, tab):
    script = "printf 'one\\n.'; for n in 1 2; do sleep 1; printf .; done"
    script += "; until test -e $0; do sleep 0.1; done; echo two; echo three"
    gate = mounted.node.directory / "gate"
    mounted.node.cli("job", "create", "follow", "--", "sh", "-c", script, str(gate))
    tab.goto(f"{mounted.url}ui/jobs/follow")
    tab.get_by_role("button", name="Run now").click()
    lines = tab.locator(".log li")
    expect(lines).to_have_text(["one", "..."])

    wait_for_next_stream(tab)
    first_event = until(lambda: tab.evaluate("streams.lines[0]"), 10, "the open line")
    gate.touch()

    assert "..." in first_event
    expect(lines).to_have_text(["one", "...two", "three"])
    assert tab.evaluate("streams.errors") == 0


def test_an_open_tab_lets_the_application_stop_and_notices_it(mounted, tab):
    with tab.expect_response("**/events"):
        tab.reload()

    mounted.server.terminate()

    mounted.server.wait(60)
    expect(tab.locator(".status")).to_contain_text("Not live since")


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
        assert node.stop() == 0
        assert "ancel" not in node.log()
