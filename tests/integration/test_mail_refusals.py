"""Mail through servers that refuse something. By default, the machine has a short name."""

import smtplib
import socket
import socketserver
from collections.abc import Iterator
from threading import Thread

import pytest

from everbell.config.schema import Smtp
from everbell.executors.notify import mail

LOOPBACK = "[127.0.0.1]"
DOMAIN = "shop.example"
HANG_UP = "hang up"
SILENCE = "silence"
USUAL = {"EHLO": "250-test\r\n250 AUTH PLAIN LOGIN", "AUTH": "235 ok", "DATA": "354 go"}
BAD_GREETING = "550 5.7.1 Helo command rejected"
GREYLISTED = "450 4.2.0 Greylisted"


class Session(socketserver.StreamRequestHandler):
    server: MailServer

    def handle(self) -> None:
        self.server.connections += 1
        self.wfile.write(b"220 test\r\n")
        greeting = ""
        for line in self.rfile:
            verb, _, argument = line.decode().strip().partition(" ")
            verb = verb.upper()
            if verb in {"EHLO", "HELO"}:
                greeting = argument
            reply = self.server.replies.get(greeting, {}).get(verb, USUAL.get(verb, "250 ok"))
            if reply == HANG_UP:
                return
            if reply != SILENCE:
                self.wfile.write(f"{reply}\r\n".encode())
            if verb == "DATA":
                while self.rfile.readline() not in {b".\r\n", b""}:
                    pass
                self.server.delivered_by.append(greeting)
                if self.server.hangs_up_after_message:
                    return
                self.wfile.write(b"250 accepted\r\n")


class MailServer(socketserver.TCPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Session)
        self.replies: dict[str, dict[str, str]] = {}
        """The unusual replies, by the client's greeting and then by command."""
        self.hangs_up_after_message = False
        self.connections = 0
        self.delivered_by: list[str] = []
        """The greeting of the client, for each message."""

    def receive(self, username: str = "") -> None:
        """Send a message to this server."""
        port = self.server_address[1]
        smtp = Smtp(host="127.0.0.1", port=port, encryption="none", username=username, password="p")
        sender = f"cron@{DOMAIN}"
        message = mail.compose(sender, ["ops@example.com"], "hello", ("text", "<p>"), ("1", 0))
        mail.send(smtp, message, sender, ["ops@example.com"])

    def error_text(self, username: str = "") -> str:
        """Send a message that fails, and return what the user reads."""
        with pytest.raises(smtplib.SMTPException) as failure:
            self.receive(username)
        return mail.error_text("mail server", failure.value)

    def recipient_reply(self) -> str:
        """Send a message whose recipient is refused, and return the reply that counts."""
        with pytest.raises(smtplib.SMTPRecipientsRefused) as failure:
            self.receive()
        return mail.answer(*failure.value.recipients["ops@example.com"])


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[MailServer]:
    monkeypatch.setattr(socket, "getfqdn", lambda: "db1")
    monkeypatch.setattr(socket, "gethostbyname", lambda _: "127.0.0.1")
    with MailServer() as server:
        thread = Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def test_a_server_that_accepts_the_usual_greeting_sees_no_other(server):
    server.receive()

    assert server.delivered_by == [LOOPBACK]
    assert server.connections == 1


@pytest.mark.parametrize(
    "replies",
    [
        {"EHLO": BAD_GREETING, "HELO": BAD_GREETING},
        {"EHLO": "421 4.7.0 Try again later, closing connection. (EHLO)", "HELO": HANG_UP},
        {"EHLO": HANG_UP},
        {"MAIL": BAD_GREETING},
        {"RCPT": BAD_GREETING},
    ],
    ids=["at-once", "closes", "hangs-up", "at-the-sender", "at-the-recipient"],
)
def test_a_refused_greeting_is_repeated_with_the_domain_of_the_sender(server, replies):
    server.replies[LOOPBACK] = replies

    server.receive()

    assert server.delivered_by == [DOMAIN]


def test_a_machine_that_calls_itself_localhost_greets_again(server, monkeypatch):
    monkeypatch.setattr(socket, "getfqdn", lambda: "localhost.localdomain")
    server.replies["localhost.localdomain"] = {"MAIL": BAD_GREETING}

    server.receive()

    assert server.delivered_by == [DOMAIN]


def test_a_machine_with_a_full_name_does_not_greet_again(server, monkeypatch):
    monkeypatch.setattr(socket, "getfqdn", lambda: "db1.example.com")
    server.replies["db1.example.com"] = {"MAIL": BAD_GREETING}

    assert server.error_text() == f"mail server answered {BAD_GREETING}"
    assert server.connections == 1


def test_the_first_refusal_is_reported_if_both_greetings_fail(server):
    server.replies[LOOPBACK] = {"EHLO": BAD_GREETING, "HELO": BAD_GREETING}
    server.replies[DOMAIN] = {"EHLO": HANG_UP}

    assert server.error_text() == f"mail server answered {BAD_GREETING}"
    assert server.connections == 2


@pytest.mark.parametrize(
    ("first", "second"), [(GREYLISTED, BAD_GREETING), (BAD_GREETING, GREYLISTED)]
)
def test_greylisting_after_either_greeting_stays_temporary(server, first, second):
    server.replies = {LOOPBACK: {"RCPT": first}, DOMAIN: {"RCPT": second}}

    assert server.recipient_reply() == GREYLISTED


def test_an_unknown_recipient_stays_refused_for_good(server):
    server.replies = {LOOPBACK: {"RCPT": "550 5.1.1 unknown"}, DOMAIN: {"RCPT": BAD_GREETING}}

    assert server.recipient_reply() == "550 5.1.1 unknown"


@pytest.mark.parametrize("reply", ["535 5.7.8 wrong password", HANG_UP])
def test_a_refused_login_is_not_repeated(server, reply):
    server.replies[LOOPBACK] = {"AUTH": reply}

    server.error_text(username="cron")

    assert server.connections == 1


def test_a_silent_server_is_not_greeted_again(server, monkeypatch):
    monkeypatch.setattr(mail, "ANSWER_S", 0.3)
    server.replies[LOOPBACK] = {"EHLO": SILENCE}

    assert "timed out" in server.error_text()
    assert server.delivered_by == []


def test_a_server_that_hangs_up_after_the_message_gets_it_once(server):
    server.hangs_up_after_message = True

    server.error_text()

    assert server.delivered_by == [LOOPBACK]


@pytest.mark.parametrize(
    "reply",
    [
        "550 5.7.30 Basic authentication is not supported for Client Submission",
        "535 5.7.139 Authentication unsuccessful, basic authentication is disabled.",
        "535 5.7.139 Authentication unsuccessful, SmtpClientAuthentication is disabled",
    ],
)
def test_microsoft_365_refusing_passwords_gets_a_hint(server, reply):
    server.replies[LOOPBACK] = {"AUTH": reply}

    text = server.error_text(username="cron")

    assert reply in text
    assert "MX host" in text


@pytest.mark.parametrize(
    "reply",
    [
        "535 5.7.139 Authentication unsuccessful, the user credentials were incorrect.",
        "550 5.7.30 REQUIRETLS support required",
        "535 5.7.8 Error: authentication failed",
    ],
)
def test_another_refusal_gets_no_hint_about_microsoft_365(server, reply):
    server.replies[LOOPBACK] = {"AUTH": reply}

    assert server.error_text(username="cron") == f"mail server answered {reply}"
