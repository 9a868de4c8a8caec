"""Each method that the server overrides in uvicorn has its effect. A renamed one would have none.

The limits on what a connection sends are in ``tests/unit/api/test_connections.py``.
"""

import asyncio
import contextlib
import signal
from types import SimpleNamespace

import uvicorn

from everbell.config.schema import Server as ServerSettings
from everbell.config.schema import Settings
from everbell.serving import ENDLESS, OWN_SERVER
from everbell.serving.server import Server, listen, serve_until, server_config


async def application(scope, receive, send):
    assert OWN_SERVER in scope
    is_endless = scope["path"] == "/endless"
    if is_endless:
        scope[ENDLESS] = True
    headers = [] if is_endless else [(b"content-length", b"0")]
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    while is_endless and (await receive())["type"] != "http.disconnect":
        pass
    await send({"type": "http.response.body", "body": b""})


@contextlib.asynccontextmanager
async def served(**settings):
    """Yield a running server, and a function that sends a request on a new connection."""
    settings = Settings(server=ServerSettings(port=0, idle_timeout=600, **settings))
    listener = listen(settings.server)
    is_up = asyncio.Event()
    stop = asyncio.Event()
    config = server_config(application, settings)
    config.timeout_graceful_shutdown = None  # a request that stays open then blocks the shutdown
    server = Server(config, is_up.set)
    serving = asyncio.create_task(serve_until(server, listener, stop))
    writers = []

    async def get(path="/"):
        reader, writer = await asyncio.open_connection(*listener.getsockname())
        writers.append(writer)
        writer.write(f"GET {path} HTTP/1.1\r\nhost: h\r\n\r\n".encode())
        return SimpleNamespace(head=await reader.readuntil(b"\r\n\r\n"), reader=reader)

    await is_up.wait()
    try:
        async with asyncio.timeout(30):
            yield SimpleNamespace(get=get, stop=stop)
    finally:
        for writer in writers:
            writer.close()
        stop.set()
        await serving


async def test_a_connection_that_got_its_response_makes_room_for_another():
    async with served(max_connections=1) as server:
        first = await server.get()
        second = await server.get()
        assert second.head.startswith(b"HTTP/1.1 200 ")
        assert await first.reader.read() == b""


async def test_a_connection_that_waits_for_its_response_keeps_its_place():
    async with served(max_connections=1) as server:
        await server.get("/endless")
        assert (await server.get()).head.startswith(b"HTTP/1.1 503 ")


async def test_a_stream_without_an_end_is_closed_when_the_server_stops():
    async with served() as server:
        stream = await server.get("/endless")
        server.stop.set()
        assert await stream.reader.read() == b""


async def test_responses_have_a_date_although_no_timer_wakes_the_server(monkeypatch):
    ticks = []
    on_tick = uvicorn.Server.on_tick

    async def count_tick(server, counter):
        ticks.append(counter)
        return await on_tick(server, counter)

    monkeypatch.setattr(uvicorn.Server, "on_tick", count_tick)
    async with served() as server:
        assert b"\r\ndate: " in (await server.get()).head
    assert ticks == []


async def test_the_signal_handlers_of_the_node_stay():
    handler = signal.getsignal(signal.SIGTERM)
    async with served():
        assert signal.getsignal(signal.SIGTERM) == handler
