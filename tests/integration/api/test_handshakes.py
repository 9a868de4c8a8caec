"""TLS connections that have not sent a request: they are limited, and leave time for jobs."""

import asyncio
import contextlib
import socket
import ssl
from types import SimpleNamespace

import pytest

from everbell.config.schema import Server as ServerSettings
from everbell.config.schema import ServerTls, Settings
from everbell.serving.server import Server, listen, serve_until, server_config
from everbell.serving.tls import certificate_of
from everbell.tls import client_context
from support.servers.certificates import make_certificates


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    made = tmp_path_factory.mktemp("certificates")
    make_certificates(made)
    return made


async def hello_world(scope, receive, send):
    headers = [(b"content-length", b"5")]
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await send({"type": "http.response.body", "body": b"hello"})


@contextlib.asynccontextmanager
async def served(directory, certificate=None, **more):
    """Serve an application by HTTPS; yield its port."""
    tls = ServerTls(cert="server.pem", key="server.key")
    settings = Settings(server=ServerSettings(port=0, tls=tls, **more))
    listener, up, stop = listen(settings.server), asyncio.Event(), asyncio.Event()
    certificate = certificate or certificate_of(settings.server, str(directory))
    server = Server(server_config(hello_world, settings), up.set, certificate)
    serving = asyncio.create_task(serve_until(server, listener, stop, asyncio.Event()))
    await up.wait()
    yield listener.getsockname()[1]
    stop.set()
    await serving


async def get(port, directory):
    """Return what the server answers to a new client."""
    context = client_context(trusts_system=False)
    context.load_verify_locations(directory / "ca.pem")
    reader, writer = await asyncio.open_connection("localhost", port, ssl=context)
    writer.write(b"GET / HTTP/1.1\r\nhost: h\r\nconnection: close\r\n\r\n")
    answer = await reader.read()
    writer.close()
    return answer


def hello():
    """Return what a client sends first."""
    out = ssl.MemoryBIO()
    client = ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), out, server_hostname="h")
    with contextlib.suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return out.read()


async def test_silent_connections_make_room_for_others(directory):
    async with served(directory, max_connections=10) as port:
        silent = [await asyncio.open_connection("127.0.0.1", port) for _ in range(30)]
        assert (await get(port, directory)).endswith(b"hello")
        for reader, _ in silent[:20]:
            assert await reader.read() == b""
        for _, writer in silent:
            writer.close()


async def test_a_connection_that_stays_silent_is_closed(directory):
    async with served(directory, header_timeout=0.01) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        assert await reader.read() == b""
        writer.close()


async def test_one_handshake_begins_in_each_pass_of_the_loop(directory):
    loop, passes, begun = asyncio.get_running_loop(), 0, []

    def count():
        nonlocal passes, counting
        passes += 1
        counting = loop.call_soon(count)

    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(directory / "server.pem", directory / "server.key")
    context.sni_callback = lambda *_: begun.append(passes)
    certificate = SimpleNamespace(context=lambda: context)
    counting = loop.call_soon(count)
    async with served(directory, certificate) as port:
        clients = [socket.create_connection(("127.0.0.1", port)) for _ in range(50)]
        await get(port, directory)  # by now all are accepted
        begun.clear()
        first = hello()
        for client in clients:
            client.send(first)
        while len(begun) < len(clients):
            await asyncio.sleep(0)
        for client in clients:
            client.close()
    counting.cancel()
    assert len(set(begun)) == len(clients)


async def test_the_server_stops_while_handshakes_are_open(directory):
    async with served(directory) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        assert (await get(port, directory)).endswith(b"hello")
    assert await reader.read() == b""
    writer.close()
