"""A mail server for real nodes, and the settings that use it."""

import email.policy
import socket
import subprocess
import sys
from email.message import EmailMessage
from email.parser import BytesParser
from pathlib import Path

from support.manual.pages import ROOT
from support.processes.free_ports import free_port
from support.processes.nodes import until

CONFIG = """
[notifications]
sender = "cron@example.com"
smtp = {{host = "127.0.0.1", port = MAIL, encryption = "none"}}
"""


class MailServer:
    """A mail server in its own process."""

    def __init__(self, inbox: Path) -> None:
        inbox.mkdir()
        self.inbox, self.port = inbox, free_port()
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start to accept messages."""
        script = str(ROOT / "tests/support/servers/mail_server.py")
        command = [sys.executable, script, str(self.port), str(self.inbox)]
        self._process = subprocess.Popen(command)
        address = ("127.0.0.1", self.port)
        with until(lambda: socket.create_connection(address), 20, "the mail server") as client:
            assert client.recv(100).startswith(b"220")

    def stop(self) -> None:
        """Kill the server."""
        if self._process is not None:
            self._process.kill()
            self._process.wait(10)

    def wait(self, count: int, seconds: float = 20) -> list[EmailMessage]:
        """Wait for messages, and return all."""
        until(lambda: len(list(self.inbox.glob("*.eml"))) >= count, seconds, f"{count} mails")
        parser = BytesParser(EmailMessage, policy=email.policy.default)
        return [parser.parsebytes(path.read_bytes()) for path in sorted(self.inbox.glob("*.eml"))]
