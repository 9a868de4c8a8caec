"""Signing in at a real provider, in a real browser, with two nodes under a prefix behind nginx."""

import json
import re
import subprocess
import urllib.request
from contextlib import contextmanager

import pytest
from playwright.sync_api import expect

from support.manual.pages import ROOT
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


@contextmanager
def serving(command, url):
    with subprocess.Popen(command) as process:
        try:
            until(lambda: urllib.request.urlopen(url).close() or True, 30, url)
            yield
        finally:
            process.terminate()


def sign_in_as_ann(page, public):
    page.goto(f"{public}/ui/limits")
    page.get_by_role("link", name="company account").click()
    page.fill("[name=login]", "ann")
    page.fill("[name=password]", "any")
    page.get_by_role("button", name="Sign-in").click()
    page.get_by_role("button", name="Continue").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("Limits")


def sign_out_of_both(page, public):
    page.get_by_text("ann@example.com").click()
    page.get_by_role("button", name="Sign out").click()
    page.get_by_role("button", name="Yes, sign me out").click()
    expect(page).to_have_url(f"{public}/ui/sign-in")
    page.get_by_role("link", name="company account").click()
    expect(page.locator("[name=login]")).to_be_visible()  # the provider asks again


@pytest.mark.requires("nginx", "oidc-provider")
def test_a_person_signs_in_at_the_provider(new_node, browser, tmp_path):
    front, port = free_port(), free_port()
    public, issuer = f"http://127.0.0.1:{front}/cron", f"http://127.0.0.1:{port}"
    config = STEADY_NODE.replace("[node]", f'public_url = "{public}"\n[node]')
    first = new_node(config=config + SIGN_IN.replace("ISSUER", issuer))
    second = first.sibling()
    (tmp_path / "nginx.conf").write_text(NGINX % (front, first.port, second.port))
    nginx = ["nginx", "-p", tmp_path, "-c", "nginx.conf", "-e", "stderr"]
    callback = f"{public}/ui/sign-in/callback"
    provider = ["node", ROOT / "tests/support/oidc/provider.mjs", str(port), callback]
    try:
        first.start()  # while the provider is down
        second.start()
        with serving(nginx, f"{public}/readyz"), browser.new_context() as context:
            page = context.new_page()
            page.set_default_timeout(120_000)
            with serving(provider, f"{issuer}/jwks"):
                findings = first.cli("doctor", check=False)
                assert f"answers; register this redirect URL with it: {callback}" in findings
                assert f"after a logout: {public}/ui/sign-in" in findings
                with browser.new_context(java_script_enabled=False) as without_scripts:
                    plain_page = without_scripts.new_page()
                    plain_page.set_default_timeout(120_000)
                    sign_in_as_ann(plain_page, public)
                    sign_out_of_both(plain_page, public)
                sign_in_as_ann(page, public)
                sign_out_of_both(page, public)
                sign_in_as_ann(page, public)
            page.get_by_role("link", name="New limit").click()
            page.get_by_label("Name", exact=True).fill("db")
            page.get_by_role("button", name="Save").click()
            expect(page.get_by_role("status")).to_have_text("Saved db")
            page.goto(f"{public}/ui/audit")
            expect(page.get_by_text("lacks the scope 'admin'")).to_be_visible()
            page.get_by_text("ann@example.com").click()
            # The provider is down, but a node remembers its endpoints for ten seconds.
            page.route(f"{issuer}/**", lambda route: route.fulfill(body="<h1>Down</h1>"))
            page.get_by_role("button", name="Sign out").click()
            expect(page.get_by_role("heading", level=1)).to_have_text(re.compile("Sign in|Down"))
            assert not [it for it in context.cookies() if "everbell_session" in it["name"]]
        assert "is unavailable" in first.cli("doctor", check=False)
        assert first.cli("sign-in", "check", "--group", "anns") == "operator group=anns\n"
        assert first.cli("sign-in", "check", "--group", "bobs", check=False) == ""

        url = f"http://127.0.0.1:{first.port}/ui/sign-in"
        action = {"kind": "http", "method": "GET", "url": url, "headers": {"x-user": "root"}}
        first.make("/jobs", {"name": "own-page", "action": action})
        first.cli("job", "run", "own-page", "--wait")
        assert "ignoring x-user" in first.log()
        assert json.loads(first.cli("sign-in", "list", "--json"))["data"] == []
    finally:
        second.close()
