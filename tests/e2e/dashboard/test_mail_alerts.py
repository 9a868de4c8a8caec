"""In a real browser: an alert that sends mail through aiosmtpd, which demands TLS and a login.

The node trusts the test's certificate authority through SSL_CERT_FILE. Its default encryption is
STARTTLS.
"""

import email
import ssl
from contextlib import ExitStack

import pytest
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult
from playwright.sync_api import expect

from support.processes.free_ports import free_port
from support.processes.nodes import STEADY_NODE, until
from support.servers.browser import sign_in
from support.servers.certificates import make_certificates

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(480), pytest.mark.xdist_group("mail")]
expect.set_options(timeout=120_000)  # other tests use the machine

PASSWORD = "swordfish"
NEW_PYTHON = "true"
"""With a shell command to run first, a node isn't forked from a Python that has read its trust."""
SETTINGS = """
[notifications]
sender = "cron@example.com"

[notifications.smtp]
host = "localhost"
port = %d
encryption = "%s"
username = "everbell"
password = "%s"
"""


class Inbox:
    """Keeps the envelopes that arrive after a login."""

    def __init__(self):
        self.envelopes = []

    def authenticate(self, server, session, envelope, mechanism, sent):
        is_known = sent.login == b"everbell" and sent.password == PASSWORD.encode()
        return AuthResult(success=is_known, handled=False)

    async def handle_DATA(self, server, session, envelope):
        if not session.authenticated:
            return "530 5.7.0 Authentication required"
        self.envelopes.append(envelope)
        return "250 OK"


@pytest.fixture
def inbox():
    return Inbox()


@pytest.fixture
def set_up(browser, new_node, inbox, tmp_path, monkeypatch):
    """Start the mail server and a node, and create the alert `ops` with the dashboard's form."""
    make_certificates(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "server.pem", tmp_path / "server.key")
    options = {
        "starttls": {"tls_context": tls, "require_starttls": True},
        # aiosmtpd counts only STARTTLS as encryption when it decides whether to offer a login.
        "tls": {"ssl_context": tls, "auth_require_tls": False},
    }
    with ExitStack() as cleanup:

        def start(encryption, password):
            server = Controller(
                inbox,
                hostname="127.0.0.1",
                port=free_port(),
                server_hostname="localhost",
                ready_timeout=60,
                authenticator=inbox.authenticate,
                **options[encryption],
            )
            server.start()
            cleanup.callback(server.stop)
            node = new_node(config=STEADY_NODE + SETTINGS % (server.port, encryption, password))
            node.start(NEW_PYTHON)

            context = browser.new_context(base_url=f"http://127.0.0.1:{node.port}/ui/")
            page = cleanup.enter_context(context).new_page()
            sign_in(page, node.cli("open").strip())
            node.cli("job", "create", "backup", "--", "sh", "-c", "echo disk full; exit 1")
            page.goto("alerts/new")
            page.get_by_label("Name", exact=True).fill("ops")
            page.get_by_label("Send to").fill("ops@example.com")
            page.get_by_role("button", name="Create").click()
            expect(page.get_by_role("status")).to_contain_text("ops")
            return page

        yield start


def run_the_failing_job(page):
    page.goto("jobs/backup")
    page.get_by_role("button", name="Run now").click()
    expect(page.locator(".verdict")).to_contain_text("Failed")


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("encryption", ["starttls", "tls"])
def test_the_mail_about_a_failed_job_arrives(set_up, inbox, encryption):
    page = set_up(encryption, PASSWORD)

    run_the_failing_job(page)

    [envelope] = until(lambda: inbox.envelopes, 20, "the mail")
    assert envelope.mail_from == "cron@example.com"
    assert envelope.rcpt_tos == ["ops@example.com"]
    assert "backup" in email.message_from_bytes(envelope.content)["Subject"]
    page.goto("alerts")
    expect(page.locator("[data-label='Last message']")).to_contain_text("Sent")


def test_the_list_of_alerts_reports_a_wrong_password_without_showing_it(set_up, inbox):
    page = set_up("starttls", "tuna-fish")

    run_the_failing_job(page)

    page.goto("alerts")
    last_message = page.locator("[data-label='Last message']")
    expect(last_message).to_contain_text("Not sent")
    assert "Authentication credentials invalid" in last_message.inner_text()
    assert "tuna-fish" not in page.content()
    assert inbox.envelopes == []
