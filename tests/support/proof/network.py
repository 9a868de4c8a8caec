"""Connections to a server through a proxy, which can delay them, count them, and go silent.

Silence is the worst network failure: nothing is refused, nothing ends, nothing arrives.
"""

import asyncio
import contextlib
import functools
import threading
from collections.abc import Awaitable, Callable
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

    ``delay_s`` is added to each round trip. ``round_trips`` counts the requests that follow an
    answer or begin a connection, so requests that are sent without waiting count as one.
    """

    def __init__(self, host: str, port: int, *, delay_s: float = 0.0) -> None:
        self.delay_s = delay_s
        self.round_trips = 0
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

        is_answered = True

        async def before_request() -> None:
            nonlocal is_answered
            if is_answered:
                is_answered = False
                self.round_trips += 1
                if self.delay_s:
                    # All of the delay is on this way, because timers have steps of a millisecond.
                    await asyncio.sleep(self.delay_s)

        async def before_answer() -> None:
            nonlocal is_answered
            is_answered = True

        ways = (
            self._pass(near, far_out, drops("mute"), before_request),
            self._pass(far, near_out, drops("deaf"), before_answer),
        )
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.gather(*ways)
        self._open -= {one for one in (near_out, far_out) if one.is_closing()}

    async def _pass(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        drops: Callable[[], bool],
        before_data: Callable[[], Awaitable[None]],
    ) -> None:
        broken = False
        try:
            while data := await reader.read(65536):
                await before_data()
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
