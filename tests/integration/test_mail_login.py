"""Mail through a server with TLS and a login."""

import base64
import socket
import ssl
from collections.abc import Iterator
from pathlib import Path
from threading import Thread

import pytest

from everbell.config.schema import Smtp
from everbell.executors.notify.mail import compose, send
from support.servers.certificates import make_certificates

LOGIN = base64.b64encode(b"\0everbell\0secret").decode()
ANSWERS = {"EHLO": "250-test\r\n250-STARTTLS\r\n250 AUTH PLAIN", "AUTH": "235 ok", "DATA": "354 go"}


class MailServer:
    """Answers one client. ``seen``: its lines; those sent without TLS begin with ``plain``."""

    def __init__(self, directory: Path) -> None:
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._context.load_cert_chain(directory / "server.pem", directory / "server.key")
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self.seen: list[str] = []

    def serve(self, *, tls: bool) -> Thread:
        """Start to answer, with TLS from the beginning or after STARTTLS."""
        thread = Thread(target=self._answer, args=(tls,))
        thread.start()
        return thread

    def _answer(self, tls: bool) -> None:
        client, _ = self._listener.accept()
        with self._listener:
            try:
                client = self._context.wrap_socket(client, server_side=True) if tls else client
                client.sendall(b"220 test\r\n")
                lines = client.makefile()
                while line := lines.readline().strip():
                    self.seen.append(line if tls else f"plain {line}")
                    if line == "STARTTLS":
                        client.sendall(b"220 go\r\n")
                        client, tls = self._context.wrap_socket(client, server_side=True), True
                        lines = client.makefile()
                        continue
                    client.sendall(f"{ANSWERS.get(line[:4].upper(), '250 ok')}\r\n".encode())
                    while line == "data" and lines.readline() != ".\n":
                        pass
                    if line == "data":
                        client.sendall(b"250 accepted\r\n")
            except OSError:
                self.seen.append("broken")
            finally:
                client.close()


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[MailServer]:
    make_certificates(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    yield MailServer(tmp_path)


def deliver(server: MailServer, encryption: str) -> dict[str, str]:
    smtp = Smtp(
        host="localhost",
        port=server.port,
        encryption=encryption,
        username="everbell",
        password="secret",
    )
    mail = compose("a@example.com", ["b@example.com"], "hello", ("text", "<p>text"), ("1", 0))
    return send(smtp, mail, "a@example.com", ["b@example.com"])


@pytest.mark.parametrize("encryption", ["starttls", "tls"])
def test_the_password_is_sent_encrypted(server: MailServer, encryption: str) -> None:
    thread = server.serve(tls=encryption == "tls")
    assert deliver(server, encryption) == {}
    thread.join(10)
    assert f"AUTH PLAIN {LOGIN}" in server.seen
    assert "data" in server.seen


@pytest.mark.parametrize("encryption", ["starttls", "tls"])
def test_a_server_with_another_certificate_gets_no_password(
    server: MailServer, encryption: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "other.pem"))
    thread = server.serve(tls=encryption == "tls")
    with pytest.raises(ssl.SSLCertVerificationError):
        deliver(server, encryption)
    thread.join(10)
    assert not [line for line in server.seen if "AUTH" in line]
