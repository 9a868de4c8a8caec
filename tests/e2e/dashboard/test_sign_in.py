"""Signing in at a real OpenID Connect provider, in a real browser, and the rules for access.

The provider accepts any password, and puts the person `ann` into the group `anns`. By the rules in
`SIGN_IN`, that makes her an operator, but not an admin.
"""

import json
import re
import subprocess
import urllib.request
from contextlib import closing, contextmanager

import pytest
from playwright.sync_api import expect

from everbell.cli.messages import EXIT_AUTH
from support.manual.pages import ROOT
from support.processes import program
from support.processes.free_ports import free_port
from support.processes.nodes import STEADY_NODE, until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(480)]
expect.set_options(timeout=120_000)  # other tests use the machine

SIGN_IN = """
[callbacks]
allow = ["127.0.0.1"]

[sign_in]
access = ["operator group=anns", "admin subject=root"]
oidc.issuer = "ISSUER"
oidc.client_id = "everbell"
oidc.client_secret = "a secret: 100%"
oidc.sign_out = true
proxy.user_header = "x-user"
proxy.secret = "0123456789abcdef"
"""
NGINX = """
daemon off; master_process off; pid nginx.pid; error_log stderr; events {}
http { access_log off; client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .;
  uwsgi_temp_path .; scgi_temp_path .; proxy_buffering off;
  server { listen 127.0.0.1:%d;
    location /cron/ { proxy_pass http://127.0.0.1:%d/; }
    location /cron/ui/sign-in/callback { proxy_pass http://127.0.0.1:%d/ui/sign-in/callback; } } }
"""


class Site:
    """The addresses of nginx and the provider, and a node that is configured for them.

    Nothing is running yet.
    """

    def __init__(self, new_node):
        self.nginx_port, self.provider_port = free_port(), free_port()
        self.url = f"http://127.0.0.1:{self.nginx_port}/cron"
        self.callback_url = f"{self.url}/ui/sign-in/callback"
        self.provider_url = f"http://127.0.0.1:{self.provider_port}"
        config = STEADY_NODE.replace("[node]", f'public_url = "{self.url}"\n[node]')
        self.node = new_node(config=config + SIGN_IN.replace("ISSUER", self.provider_url))


@pytest.fixture
def site(new_node):
    return Site(new_node)


@pytest.fixture
def two_nodes_behind_nginx(site, tmp_path):
    """Serve the site under /cron. The provider's callback goes to a second node."""
    with closing(site.node.sibling()) as second:
        ports = (site.nginx_port, site.node.port, second.port)
        (tmp_path / "nginx.conf").write_text(NGINX % ports)
        site.node.start()  # while the provider is down
        second.start()
        nginx = ["nginx", "-p", tmp_path, "-c", "nginx.conf", "-e", "stderr"]
        with serving(nginx, f"{site.url}/readyz"):
            yield


@contextmanager
def serving(command, url):
    """Run a server for the duration of the block, which begins when the URL responds."""
    with subprocess.Popen(command) as process:
        try:
            until(lambda: urllib.request.urlopen(url).close() or True, 30, url)
            yield
        finally:
            process.terminate()


def running_provider(site):
    script = ROOT / "tests/support/oidc/provider.mjs"
    command = ["node", script, str(site.provider_port), site.callback_url]
    return serving(command, f"{site.provider_url}/jwks")


@contextmanager
def new_page(browser, **options):
    with browser.new_context(**options) as context:
        page = context.new_page()
        page.set_default_timeout(120_000)
        yield page


def sessions(node):
    return json.loads(node.cli("sign-in", "list", "--json"))["data"]


def sign_in_as_ann(page, site):
    """Open the page of limits, and return to it after the detour to the provider."""
    page.goto(f"{site.url}/ui/limits")
    page.get_by_role("link", name="company account").click()
    page.fill("[name=login]", "ann")
    page.fill("[name=password]", "any")
    page.get_by_role("button", name="Sign-in").click()
    page.get_by_role("button", name="Continue").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("Limits")


def sign_out_of_everbell_and_the_provider(page, site):
    page.get_by_text("ann@example.com").click()
    page.get_by_role("button", name="Sign out").click()
    page.get_by_role("button", name="Yes, sign me out").click()
    expect(page).to_have_url(f"{site.url}/ui/sign-in")
    page.get_by_role("link", name="company account").click()
    expect(page.locator("[name=login]")).to_be_visible()  # the provider asks again


@pytest.mark.requires("nginx", "oidc-provider")
def test_a_person_signs_in_at_the_provider_and_can_work_and_sign_out_while_it_is_down(
    browser, site, two_nodes_behind_nginx
):
    with new_page(browser) as page:
        with running_provider(site):
            # `doctor` reaches the provider, and names the URLs to register with it.
            findings = site.node.cli("doctor", check=False)
            assert f"answers; register this redirect URL with it: {site.callback_url}" in findings
            assert f"after a logout: {site.url}/ui/sign-in" in findings

            # Ann can sign in and out without JavaScript.
            with new_page(browser, java_script_enabled=False) as plain_page:
                sign_in_as_ann(plain_page, site)
                sign_out_of_everbell_and_the_provider(plain_page, site)

            # She can do the same with JavaScript, and then sign in again.
            sign_in_as_ann(page, site)
            sign_out_of_everbell_and_the_provider(page, site)
            sign_in_as_ann(page, site)

        # The provider is down from here on. As an operator, Ann can still create a limit.
        page.get_by_role("link", name="New limit").click()
        page.get_by_label("Name", exact=True).fill("db")
        page.get_by_role("button", name="Save").click()
        expect(page.get_by_role("status")).to_have_text("Saved db")

        # She can't read the audit log, which is for admins.
        page.goto(f"{site.url}/ui/audit")
        expect(page.get_by_text("lacks the scope 'admin'")).to_be_visible()

        # She signs out. A node remembers the provider's endpoints for ten seconds, so she lands
        # either on Everbell's sign-in page, or on this stand-in for the provider.
        page.get_by_text("ann@example.com").click()
        page.route(f"{site.provider_url}/**", lambda route: route.fulfill(body="<h1>Down</h1>"))
        page.get_by_role("button", name="Sign out").click()
        expect(page.get_by_role("heading", level=1)).to_have_text(re.compile("Sign in|Down"))
        session_cookies = [it for it in page.context.cookies() if "everbell_session" in it["name"]]
        assert session_cookies == []

    # `doctor` reports the outage, and none of Ann's sessions is left.
    assert "is unavailable" in site.node.cli("doctor", check=False)
    assert sessions(site.node) == []


def test_sign_in_check_prints_the_rule_that_matches_a_group(site):
    assert site.node.cli("sign-in", "check", "--group", "anns") == "operator group=anns\n"


def test_sign_in_check_refuses_a_group_without_a_rule(site):
    refused = program.run(["sign-in", "check", "--group", "bobs"], site.node.directory)

    assert refused.returncode == EXIT_AUTH
    assert refused.stdout == ""


def test_a_job_cannot_sign_in_by_sending_the_proxys_header_without_its_secret(site):
    node = site.node
    node.start()
    url = f"http://127.0.0.1:{node.port}/ui/sign-in"
    action = {"kind": "http", "method": "GET", "url": url, "headers": {"x-user": "root"}}
    node.make("/jobs", {"name": "own-page", "action": action})

    node.cli("job", "run", "own-page", "--wait")

    assert "ignoring x-user" in node.log()
    assert sessions(node) == []
