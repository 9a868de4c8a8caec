"""Headless Chromium, and the demo for it to look at."""

import os
import re
import shutil
import signal
from contextlib import contextmanager

from support.processes import program
from support.processes.nodes import until
from support.requirements import require

FLAGS = (
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-quic",
    "--disable-sync",
    "--no-first-run",
)
"""A test must not reach the network."""
LIGHT = ("--disable-gpu", "--js-flags=--no-opt --no-maglev --single-threaded")
"""Pages are open for a second, so optimizing their scripts costs more than it saves."""


@contextmanager
def chromium(**options):
    """Start a browser with an empty profile."""
    from playwright.sync_api import sync_playwright

    require("chromium-headless-shell")
    # The same engine as `chromium`, which spends most of its time on windows that no test sees.
    path = shutil.which("chromium-headless-shell")
    with sync_playwright() as playwright:
        found = playwright.chromium.launch(
            executable_path=path, args=FLAGS + LIGHT, chromium_sandbox=os.geteuid() != 0, **options
        )
        yield found
        found.close()


class Demo:
    """``everbell demo`` in a directory, and the cookies of a person who used its link."""

    def __init__(self, home, browser):
        self._home, said = home, home / "said"
        with said.open("wb") as log:
            env = {**os.environ, "TMPDIR": str(home)}
            self._process = program.start(["demo", "--port", "0"], home, env, log)
        try:
            text = until(lambda: "everbell open" in (it := said.read_text()) and it, 30, "the demo")
            link = re.search(r"dashboard: (\S+)", text)[1]
            self.url = link.partition("sign-in")[0]
            config = re.search(r"EVERBELL_CONFIG=(\S+)", text)[1]
            self.env = {**os.environ, "EVERBELL_CONFIG": config}
            with browser.new_context() as context:
                sign_in(context.new_page(), link)
                self.cookies = context.storage_state()
        except BaseException:
            self.close()
            raise

    def cli(self, *words):
        """Run a command on the demo's database, and return what it printed."""
        done = program.run(words, self._home, self.env)
        assert done.returncode in {0, 3}, done.stderr
        return done.stdout

    def close(self):
        """Stop the demo."""
        self._process.send_signal(signal.SIGINT)
        self._process.wait(120)


def sign_in(page, link):
    """Use a link that signs in."""
    page.set_default_timeout(120_000)  # other tests use the machine
    page.goto(link)
    page.get_by_role("button", name="Sign in").click()
    page.get_by_role("navigation", name="Main").wait_for()


@contextmanager
def watched_pages(browser, demo):
    """Yield a function that opens a page of the demo in a new context, signed in.

    No script may fail, break the CSP, or call another site.
    """
    contexts, problems = [], []

    def open_page(path="", **options):
        contexts.append(browser.new_context(storage_state=demo.cookies, **options))
        page = contexts[-1].new_page()
        page.set_default_timeout(120_000)
        page.on("pageerror", lambda error: problems.append(error))
        page.on("console", lambda it: "Security Policy" in it.text and problems.append(it.text))
        page.on("request", lambda it: it.url.startswith(demo.url) or problems.append(it.url))
        page.goto(demo.url + path)
        return page

    yield open_page
    for context in contexts:
        context.close()
    assert problems == [], problems
