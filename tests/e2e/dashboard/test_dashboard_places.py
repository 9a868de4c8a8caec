"""The dashboard in a real browser where people put it: behind nginx, and in an application.

A page receives its updates through a stream of events. If the dashboard is mounted in another
application, each stream ends after five seconds (`MOUNTED_STREAM_S`), because an open stream keeps
that application from stopping. The page then opens the next stream.
"""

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
"""Lets a test see a page's streams: `streams.opened` and `streams.errors` count over all of them,
and `streams.lines` has the events with a run's output that the current stream has delivered."""


@contextmanager
def serving(command, url, directory):
    """Start a web server, and wait until Everbell is ready at its `url`."""
    with subprocess.Popen(command, cwd=directory) as process:
        try:
            until(lambda: urllib.request.urlopen(f"{url}readyz").close() or True, 30, url)
            yield process
        finally:
            process.terminate()


def sign_in_link(node, url):
    """Return the link that `everbell open` prints, for a dashboard below `url`."""
    _, _, rest = node.cli("open").strip().partition("/ui/")
    return f"{url}ui/{rest}"


def sign_in_and_run_a_job(browser, node, url):
    """Return the URLs outside `url` that the browser has requested, and the session's cookie."""
    with browser.new_context() as context:
        page, requested = context.new_page(), []
        page.on("request", lambda request: requested.append(request.url))

        # A visitor must sign in, and then sees an empty dashboard.
        page.goto(url)
        expect(page.get_by_role("heading", level=1)).to_have_text("Sign in")
        sign_in(page, sign_in_link(node, url))
        expect(page.get_by_role("heading", level=1)).to_have_text("Nothing is planned yet")

        # A new job and its output appear without a reload.
        node.cli("job", "create", "hello", "--", "echo", "hi there")
        page.get_by_role("link", name="hello").first.click()
        page.get_by_role("button", name="Run now").click()
        expect(page.get_by_role("log")).to_contain_text("hi there")

        outside_prefix = [address for address in requested if not address.startswith(url)]
        [session] = [cookie for cookie in context.cookies() if "session" in cookie["name"]]
        return outside_prefix, session


def set_up_nginx(node, port, directory):
    """Write the documented settings for the prefix /cron/; return the command that starts nginx."""
    examples = blocks(ROOT / "docs/how-to/deploy.md", "nginx")
    [location] = [block for block in examples if block.text.startswith("location")]
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    temporary = "".join(f"{name}_temp_path {directory}/{name};" for name in kinds)
    (directory / "nginx.conf").write_text(
        f"pid {directory}/pid; error_log stderr; daemon off; events {{}}"
        f" http {{ access_log off; {temporary} server {{ listen 127.0.0.1:{port};\n"
        f"{location.text.replace('9091', str(node.port))} }} }}"
    )
    return ["nginx", "-p", directory, "-c", directory / "nginx.conf"]


@pytest.mark.requires("nginx")
def test_behind_nginx_the_dashboard_works_and_stays_under_its_prefix(browser, new_node, tmp_path):
    node, port = new_node(), free_port()
    node.start()
    url = f"http://127.0.0.1:{port}/cron/"

    with serving(set_up_nginx(node, port, tmp_path), url, tmp_path):
        requests_outside_prefix, session_cookie = sign_in_and_run_a_job(browser, node, url)

    assert requests_outside_prefix == []
    assert session_cookie["path"] == "/cron/ui"
    assert session_cookie["httpOnly"] is True


@dataclass
class Mounted:
    node: NodeProcess
    url: str
    server: subprocess.Popen


@pytest.fixture
def mounted(new_node):
    """A FastAPI application with Everbell at /tools/everbell/."""
    node = new_node()
    (node.directory / "program.py").write_text(PROGRAM)
    url = f"http://127.0.0.1:{node.port}/tools/everbell/"
    command = [sys.executable, "-m", "uvicorn", "--port", str(node.port), "program:web"]
    with serving(command, url, node.directory) as server:
        yield Mounted(node, url, server)


@pytest.fixture
def tab(browser, mounted):
    """A signed-in tab of the mounted dashboard. Its next page has `WATCH_STREAMS`."""
    with browser.new_context() as context:
        page = context.new_page()
        sign_in(page, sign_in_link(mounted.node, mounted.url))
        context.add_init_script(WATCH_STREAMS)
        yield page


def wait_for_next_stream(tab):
    """Wait until the page opens a further stream. Its first stream doesn't count."""
    current = max(tab.evaluate("streams.opened"), 1)
    until(lambda: tab.evaluate("streams.opened") > current, 10, "the tab reconnects")


def intercept_next_stream(tab):
    """Keep requests for a stream from being sent; return the list that will collect them."""
    intercepted = []
    tab.route("**/events", lambda route: intercepted.append(route))
    return intercepted


def test_a_mounted_dashboard_works_and_stays_under_its_prefix(browser, mounted):
    requests_outside_prefix, session_cookie = sign_in_and_run_a_job(
        browser, mounted.node, mounted.url
    )

    assert requests_outside_prefix == []
    assert session_cookie["path"] == "/tools/everbell/ui"
    assert session_cookie["httpOnly"] is True


def test_a_mounted_list_reconnects_quietly_and_shows_a_change_between_streams(mounted, tab):
    # The list of jobs has its first stream, and a person is typing into the search field.
    mounted.node.cli("job", "create", "first", "--", "true")
    with tab.expect_response("**/events"):
        tab.goto(f"{mounted.url}ui/jobs")
    intercepted = intercept_next_stream(tab)
    search = tab.get_by_label("Name, command or #tag")
    search.fill("half a wor")

    # A job is created after that stream has ended, and before the next one opens.
    # Playwright intercepts requests only during one of its calls, such as `title()`.
    until(lambda: tab.title() and intercepted, 10, "the stream ends")
    mounted.node.cli("job", "create", "second", "--", "true")
    intercepted[0].continue_()

    # The job appears, and the person isn't disturbed.
    expect(tab.locator("#rows")).to_contain_text("second")
    expect(search).to_be_focused()
    expect(search).to_have_value("half a wor")
    assert tab.evaluate("streams.errors") == 0


def test_mounted_output_continues_in_the_next_stream_without_repetition(mounted, tab):
    script = (
        "printf 'one\\n.'; "  # a whole line, and the start of a second line
        "for n in 1 2; do sleep 1; printf .; done; "  # the second line grows to "..."
        "until test -e $0; do sleep 0.1; done; "  # it stays unfinished until the gate exists
        "echo two; echo three"
    )
    gate = mounted.node.directory / "gate"
    mounted.node.cli("job", "create", "follow", "--", "sh", "-c", script, str(gate))

    # The page follows the output up to the unfinished line.
    tab.goto(f"{mounted.url}ui/jobs/follow")
    tab.get_by_role("button", name="Run now").click()
    lines = tab.locator(".log li")
    expect(lines).to_have_text(["one", "..."])

    # The first event of the next stream has the whole unfinished line again.
    wait_for_next_stream(tab)
    first_event = until(lambda: tab.evaluate("streams.lines[0]"), 10, "the unfinished line")
    gate.touch()
    assert "..." in first_event

    # When the script has continued, the page shows each part of the output once.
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
        sign_in(page, sign_in_link(node, f"http://127.0.0.1:{node.port}/"))

        # The tab notices that the node is gone.
        node.kill()
        expect(page.locator(".status")).to_contain_text("Not live since")

        # After a restart, the tab is live again, and shows a job that was created meanwhile.
        node.cli("job", "create", "second", "--", "true")
        node.start()
        expect(page.locator("#ledger")).to_contain_text("second")
        expect(page.locator(".status")).to_be_empty()

        # An open stream doesn't delay a shutdown, which would log the cancelled request.
        assert node.stop() == 0
        assert "ancel" not in node.log()  # "Cancel" or "cancel"
