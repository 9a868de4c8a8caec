"""Connections to a server that can be cut: a proxy that goes silent.

Silence is the worst network failure: nothing is refused, nothing ends, nothing arrives.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import threading
from collections.abc import Callable
from typing import Literal

import psutil

Mode = Literal["open", "silent", "deaf", "mute"]
"""``silent``: nothing passes. ``deaf``: requests pass, but answers don't, so requests are executed.
``mute``: answers pass, but requests don't."""


class SilentProxy:
    """A TCP proxy on loopback, in a separate thread.

    A connection that lost a byte never works again, as if a firewall had forgotten it. New
    connections work when ``mode`` is open again. While it is silent, closed connections aren't
    reported. With ``only``, the mode applies just to the connections of that process.
    """

    def __init__(self, host: str, port: int) -> None:
        self._target = (host, port)
        self.mode: Mode = "open"
        self.only: psutil.Process | None = None
        self._loop = asyncio.new_event_loop()
        self._server: asyncio.Server | None = None
        self._open: set[asyncio.StreamWriter] = set()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        self.port = asyncio.run_coroutine_threadsafe(self._start(), self._loop).result(10)

    async def _start(self) -> int:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        return int(self._server.sockets[0].getsockname()[1])

    async def _serve(self, near: asyncio.StreamReader, near_out: asyncio.StreamWriter) -> None:
        self._open.add(near_out)
        try:
            far, far_out = await asyncio.open_connection(*self._target)
        except OSError:
            near_out.close()
            return
        self._open.add(far_out)

        @functools.cache
        def belongs_to(process: psutil.Process | None) -> bool:
            caller = near_out.get_extra_info("peername")
            return process is None or any(
                it.laddr == caller for it in process.net_connections("tcp4")
            )

        def drops(mode: Mode) -> Callable[[], bool]:
            return lambda: self.mode in {"silent", mode} and belongs_to(self.only)

        ways = (self._pass(near, far_out, drops("mute")), self._pass(far, near_out, drops("deaf")))
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.gather(*ways)
        self._open -= {one for one in (near_out, far_out) if one.is_closing()}

    async def _pass(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, drops: Callable[[], bool]
    ) -> None:
        broken = False
        try:
            while data := await reader.read(65536):
                broken = broken or drops()
                if not broken:
                    writer.write(data)
                    await writer.drain()
        except OSError:
            pass
        if not broken and not drops():
            writer.close()

    def cut(self) -> None:
        """Reset all connections."""
        self._loop.call_soon_threadsafe(self._reset)

    def _reset(self) -> None:
        for writer in list(self._open):
            writer.transport.abort()
        self._open.clear()

    def close(self) -> None:
        """Stop the proxy and its connections."""
        asyncio.run_coroutine_threadsafe(self._end(), self._loop).result(10)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(10)
        self._loop.close()

    async def _end(self) -> None:
        assert self._server is not None
        self._server.close()
        self._reset()
        me = asyncio.current_task()
        tasks = [task for task in asyncio.all_tasks() if task is not me]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._reset()
        await asyncio.sleep(0.05)  # transports close in a later pass of the loop
