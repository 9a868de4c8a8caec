"""An agent outlives whatever its server does to a connection."""

import asyncio
from unittest.mock import Mock

import pytest

from everbell.domain.errors import ConfigError, StoreUnavailable
from everbell.remote.agent_link import HttpLink, check_url
from support.processes.free_ports import free_port

DEEP = b'{"other": ' + b"[" * 50_000 + b"]" * 50_000 + b"}"


@pytest.mark.parametrize(
    "answer",
    [
        b"",
        b"not HTTP\r\n\r\n",
        b"HTTP/1.1 200 OK\r\ncontent-length: 99\r\n\r\n{",
        b"HTTP/1.1 200 OK\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n9\r\n{",
        None,
        b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n" + DEEP,
        b"HTTP/1.1 409 Conflict\r\nconnection: close\r\n\r\n" + DEEP,
        b'HTTP/1.1 502 Bad Gateway\r\nconnection: close\r\n\r\n{"detail": "ung\xfcltig"}',
    ],
    ids=["closed", "garbage", "short", "cut chunk", "refused", "deep", "deep refusal", "latin-1"],
)
async def test_a_broken_connection_only_means_that_the_server_is_unavailable(answer):
    async def serve(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(answer)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        link = HttpLink(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", "k", "s", "test")
        if answer is None:
            server.close()
        with pytest.raises(StoreUnavailable):
            await link.wait()
        await link.aclose()


async def test_the_limit_on_threads_only_delays_a_request(monkeypatch):
    link = HttpLink(f"http://127.0.0.1:{free_port()}", "k", "s", "test")
    with monkeypatch.context() as patch:
        patch.setattr("threading.Thread.start", Mock(side_effect=RuntimeError("no new thread")))
        with pytest.raises(StoreUnavailable, match="thread"):
            await link.wait()


def test_the_refusal_of_an_address_hides_its_password():
    with pytest.raises(ConfigError) as refused:
        check_url("https://ann:swordfish@cron.example.com", allow_http=False)
    assert "swordfish" not in refused.value.message
