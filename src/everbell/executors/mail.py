"""Sends mail through the server from the settings."""

from __future__ import annotations

import contextlib
import hashlib
import smtplib
import ssl
from collections.abc import Sequence
from email.message import EmailMessage
from email.policy import SMTP as LINES
from email.utils import formatdate

from everbell.config.schema import Smtp

CONNECT_S = 30.0
ANSWER_S = 240.0
"""How long the mail server may take to reply. It is long, because a message whose acceptance
is not noticed is sent again."""
SUBJECT_MAX = 200


def compose(
    sender: str, to: Sequence[str], subject: str, bodies: tuple[str, str], run: tuple[str, float]
) -> EmailMessage:
    """Return a message with a plain text and an HTML body. A subject is always one line.

    ``run``: a text that identifies the message, and the current time in seconds since the epoch.
    """
    identity, at_s = run
    # A hash, because anyone who knows the uuid of a job can delete it through the control bus.
    message_id = hashlib.blake2b(identity.encode(), digest_size=12).hexdigest()
    mail = EmailMessage(policy=LINES.clone(cte_type="7bit"))
    mail["Subject"] = " ".join(subject.split())[:SUBJECT_MAX]
    mail["From"] = f"Everbell <{sender}>"
    mail["To"] = ", ".join(to)
    mail["Date"] = formatdate(at_s)
    mail["Message-ID"] = f"<{message_id}@{sender.rpartition('@')[2]}>"
    mail["Auto-Submitted"] = "auto-generated"
    text, html = bodies
    mail.set_content(text)
    mail.add_alternative(html, subtype="html")
    return mail


def send(server: Smtp, mail: EmailMessage, sender: str, to: Sequence[str]) -> dict[str, str]:
    """Send a message; blocks. Return the recipients that the server refused, with its replies.

    Raises OSError, which includes all errors of smtplib.
    """
    context = ssl.create_default_context()
    connection: smtplib.SMTP
    if server.encryption == "tls":
        connection = smtplib.SMTP_SSL(server.host, server.port, timeout=CONNECT_S, context=context)
    else:
        connection = smtplib.SMTP(server.host, server.port, timeout=CONNECT_S)
    try:
        if server.encryption == "starttls":
            connection.starttls(context=context)
        if server.username:
            connection.login(server.username, server.password)
        if connection.sock is not None:
            connection.sock.settimeout(ANSWER_S)
        refused = connection.send_message(mail, sender, list(to))
        # The message is accepted: an error from now on must not send it again.
        with contextlib.suppress(OSError):
            connection.quit()
    finally:
        connection.close()
    return {name: answer(code, text) for name, (code, text) in refused.items()}


def answer(code: int, text: bytes | str) -> str:
    """Return a reply from the mail server in one line."""
    shown = text.decode("utf-8", "replace") if isinstance(text, bytes) else text
    return f"{code} {' '.join(shown.split())[:300]}"
