"""What hostile and broken clients of the control bus can use up."""

import asyncio
import contextlib
import socket

import pytest

from everbell.bus import bus_listener, connections
from everbell.bus.connections import Connections
from everbell.config.schema import Bus, Server, ServerTls, Settings
from everbell.domain.errors import ConfigError
from everbell.serving.server import listen
from everbell.serving.tls import certificate_of
from everbell.tls import client_context
from support.servers.certificates import make_certificates


class Lines:
    """Answers each line with its length; `big` with many bytes."""

    def __init__(self):
        self.seen = []

    async def answer(self, line, client):
        self.seen.append(line)
        client.write(b"x" * 10_000_000 if line == b"big\n" else b"%d\n" % len(line))
        return line != b"last\n"


@contextlib.asynccontextmanager
async def served(lines, certificate=None):
    with listen(Bus(port=0)) as listener:
        async with Connections(lines.answer).accept(listener, certificate):
            yield listener.getsockname()[1]


async def rest(reader):
    with contextlib.suppress(ConnectionError):
        return await asyncio.wait_for(reader.read(), 5)


@pytest.fixture
def lines():
    return Lines()


async def test_lines_are_answered_in_order_until_the_last(lines):
    async with served(lines) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"a\nbc\nlast\nignored\n")
        assert await rest(reader) == b"2\n3\n5\n"
        writer.close()
    assert lines.seen == [b"a\n", b"bc\n", b"last\n"]


async def test_lines_of_a_client_that_was_reset_are_answered(lines):
    async with served(lines) as port:
        for _ in range(20):
            with socket.create_connection(("127.0.0.1", port)) as client:
                client.sendall(b"a\nb\nlast\n")
        while lines.seen.count(b"last\n") < 20:
            await asyncio.sleep(0.01)


async def test_an_endless_line_ends_the_connection(lines):
    async with served(lines) as port:
        _, writer = await asyncio.open_connection("127.0.0.1", port)
        sent = 0
        with contextlib.suppress(ConnectionError):
            while sent < 100_000_000:
                writer.write(b"x" * 100_000)
                sent += 100_000
                await writer.drain()
        writer.close()
    assert sent < 100_000_000
    assert lines.seen == []


async def test_a_silent_client_is_disconnected(lines, monkeypatch):
    monkeypatch.setattr(connections, "LINE_S", 0.05)
    async with served(lines) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"half a line")
        assert await rest(reader) == b""
        writer.close()
    assert lines.seen == []


async def test_the_client_that_has_waited_longest_makes_room(lines, monkeypatch):
    monkeypatch.setattr(connections, "MAX_CONNECTIONS", 3)
    async with served(lines) as port:
        opened = [await asyncio.open_connection("127.0.0.1", port) for _ in range(5)]
        opened[-1][1].write(b"last\n")
        assert await rest(opened[-1][0]) == b"5\n"
        assert [await rest(reader) for reader, _ in opened[:2]] == [b"", b""]
        opened[2][1].write(b"last\n")
        assert await rest(opened[2][0]) == b"5\n"
        for _, writer in opened:
            writer.close()


async def test_a_client_that_never_reads_is_disconnected(lines):
    async with served(lines) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"big\n" * 50)
        while len(lines.seen) < 50:
            await asyncio.sleep(0.01)
        received = 0
        with contextlib.suppress(ConnectionError):
            while part := await reader.read(1_000_000):
                received += len(part)
        writer.close()
    assert received <= 10_000_000


@pytest.mark.parametrize("host", ["0.0.0.0", "::"])
def test_other_machines_can_reach_the_bus_only_with_tls(host):
    settings = Settings(bus=Bus(enabled=True, host=host, port=0))
    with pytest.raises(ConfigError, match="no TLS"), bus_listener(settings):
        pass


async def test_tls_and_handshakes_that_never_end(lines, tmp_path, monkeypatch):
    monkeypatch.setattr(connections, "MAX_CONNECTIONS", 2)
    make_certificates(tmp_path)
    server = Server(tls=ServerTls(cert="server.pem", key="server.key"))
    context = client_context(trusts_system=False)
    context.load_verify_locations(tmp_path / "ca.pem")
    async with served(lines, certificate_of(server, str(tmp_path))) as port:
        silent = [socket.create_connection(("127.0.0.1", port)) for _ in range(4)]
        reader, writer = await asyncio.open_connection("localhost", port, ssl=context)
        writer.write(b"last\n")
        assert await rest(reader) == b"5\n"
        writer.close()
        for one in silent:
            one.close()
