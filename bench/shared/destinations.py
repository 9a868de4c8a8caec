"""Servers that receive callbacks, and the jobs that call them."""

import asyncio
import contextlib
import ssl
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from datetime import UTC, datetime
from typing import Any

from aiohttp import web

Handler = Callable[[web.BaseRequest], Awaitable[web.Response]]


@contextlib.asynccontextmanager
async def destinations(
    handler: Handler, count: int, tls: ssl.SSLContext | None = None
) -> AsyncIterator[list[int]]:
    """Listen on this many ports, and yield them."""
    protocol = web.Server(handler, handler_cancellation=True, access_log=None)
    listen = asyncio.get_running_loop().create_server
    # The system chooses the ports: `free_port` has fewer than some benchmarks need.
    servers = [await listen(protocol, "127.0.0.1", 0, backlog=4096, ssl=tls) for _ in range(count)]
    try:
        yield [server.sockets[0].getsockname()[1] for server in servers]
    finally:
        for server in servers:
            server.close()


def at(time_s: int) -> str:
    return f"@at {datetime.fromtimestamp(time_s, UTC).isoformat()}"


def slot_s(request: web.BaseRequest) -> int:
    return int(request.headers["idempotency-key"].split("-")[1]) // 1_000_000


async def sleep_until(time_s: float) -> None:
    await asyncio.sleep(time_s - time.time())


def callback(name: str, port: int, **fields: Any) -> dict[str, Any]:
    url = f"http://127.0.0.1:{port}/{name}"
    return {"name": name, "action": {"kind": "http", "url": url}, **fields}
