"""Mail without a configured server, also where the systemd unit forbids setuid programs."""

import asyncio
import re
from functools import partial

import msgspec
import pytest

from everbell.executors.notify import mail
from support.processes.free_ports import free_port
from support.servers.mail_server import serve

MESSAGE = mail.compose("a@example.com", ["root@localhost"], "Hi", ("out", "out"), ("1", 0))


@pytest.mark.parametrize(
    ("restricted", "listening", "receiver"),
    [(1, True, "0000.eml"), (1, False, "piped"), (0, True, "piped")],
)
async def test_a_restricted_node_prefers_the_local_port(
    tmp_path, monkeypatch, restricted, listening, receiver
):
    port = free_port()
    inbox = tmp_path / "inbox"
    inbox.mkdir()
    (tmp_path / "status").write_text(f"Name:\tpython\nNoNewPrivs:\t{restricted}\n")
    (tmp_path / "sendmail").write_text(f"#!/bin/sh\ncat > {inbox}/piped\n")
    (tmp_path / "sendmail").chmod(0o755)
    monkeypatch.setattr(mail, "STATUS", tmp_path / "status")
    monkeypatch.setattr(mail, "SENDMAIL", str(tmp_path / "sendmail"))
    monkeypatch.setattr(mail, "LOCAL_SERVER", msgspec.structs.replace(mail.LOCAL_SERVER, port=port))
    server_port = port if listening else 0  # 0 = another port, where the node doesn't look
    server = await asyncio.start_server(partial(serve, inbox=inbox), "127.0.0.1", server_port)

    async with server:
        await asyncio.to_thread(mail.send_locally, MESSAGE, "a@example.com", ["root@localhost"])

    assert [path.name for path in inbox.iterdir()] == [receiver]
    assert b"Subject: Hi" in (inbox / receiver).read_bytes()


@pytest.mark.parametrize(
    ("sets_sender", "sender"), [(False, "server1@example.com"), (True, "a@example.com")]
)
@pytest.mark.requires("msmtp")
async def test_msmtp_sends_with_its_own_sender_and_aliases(
    tmp_path, monkeypatch, sets_sender, sender
):
    port = free_port()
    received = bytearray()
    (tmp_path / "aliases").write_text("root: admin@example.com\n")
    (tmp_path / "msmtprc").write_text(
        f"account default\nhost 127.0.0.1\nport {port}\nfrom server1@example.com\n"
        f"aliases {tmp_path}/aliases\n"
    )
    (tmp_path / "sendmail").write_text(f'#!/bin/sh\nexec msmtp -C {tmp_path}/msmtprc "$@"\n')
    (tmp_path / "sendmail").chmod(0o755)
    monkeypatch.setattr(mail, "STATUS", tmp_path / "none")
    monkeypatch.setattr(mail, "SENDMAIL", str(tmp_path / "sendmail"))

    async def listen(reader, writer):
        """Record the SMTP commands too: ``serve`` stores a message without its envelope."""
        feed_data = reader.feed_data

        def record_and_feed(data):
            received.extend(data)
            feed_data(data)

        reader.feed_data = record_and_feed
        await serve(reader, writer, tmp_path)

    async with await asyncio.start_server(listen, "127.0.0.1", port):
        to = ["root@localhost", "ops@example.com"]
        await asyncio.to_thread(
            mail.send_locally, MESSAGE, "a@example.com", to, sets_sender=sets_sender
        )

    commands = received.decode()
    recipients = re.findall(r"RCPT TO:<(.*?)>", commands)
    assert re.findall(r"MAIL FROM:<(.*?)>", commands) == [sender]
    assert set(recipients) == {"admin@example.com", "ops@example.com"}
