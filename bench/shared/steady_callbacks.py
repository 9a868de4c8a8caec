"""Lateness and CPU time of 1,000 callbacks that are due each second, against bare aiohttp.

The node is a real process that stores every run on SQLite. The bare client sends the same number of
bodies with ``asyncio.gather`` over 100 connections, but neither signs nor records. The target
notes how long after its slot each request arrives.
"""

import asyncio
import contextlib
import multiprocessing
import sqlite3
import ssl
import sys
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import cache
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, ClassVar

import aiohttp
import httptools
import uvloop

from bench.shared.default_alert import alert_command
from bench.shared.installation import Installation, cpu_s

JOBS = 1000
ANSWER = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"
SETTLE_S = 7
"""Under this load, a node opens its connections over five seconds. Counting begins after that."""
NOT_RUN = """SELECT sum(slots), state, reason FROM runs
WHERE slot_us / 1000000 BETWEEN ? AND ? AND state != 'succeeded' GROUP BY state, reason"""


@cache
def _second(slot: bytes) -> int:
    return int(datetime.fromisoformat(slot.decode()).timestamp())


class Target(asyncio.Protocol):
    """Answers at once, and notes the lateness of each request under its slot."""

    late_s: ClassVar[dict[int, list[float]]] = {}

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        self.parser = httptools.HttpRequestParser(self)

    def data_received(self, data: bytes) -> None:
        self.parser.feed_data(data)

    def on_header(self, name: bytes, value: bytes) -> None:
        if name == b"everbell-slot":
            slot = _second(value)
            self.late_s.setdefault(slot, []).append(time.time() - slot)

    def on_message_complete(self) -> None:
        self.transport.write(ANSWER)


def _serve(pipe: Connection, certificates: Path | None) -> None:
    tls = None
    if certificates is not None:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(certificates / "server.pem", certificates / "server.key")

    async def main() -> None:
        loop = asyncio.get_running_loop()
        server = await loop.create_server(Target, "127.0.0.1", 0, backlog=2048, ssl=tls)
        pipe.send(server.sockets[0].getsockname()[1])
        while slots := await loop.run_in_executor(None, pipe.recv):
            pipe.send(sorted(late for slot in slots for late in Target.late_s.pop(slot, ())))

    uvloop.run(main())


@contextlib.contextmanager
def target(certificates: Path | None = None) -> Iterator[tuple[str, Connection]]:
    """Yield the URL of a target in another process, and a pipe that answers slots with lateness.

    With ``certificates``, a directory that ``make_certificates`` has filled, it serves HTTPS.
    """
    # The certificate is for a name, not for an address.
    origin = "http://127.0.0.1" if certificates is None else "https://localhost"
    pipe, other = multiprocessing.Pipe()
    process = multiprocessing.get_context("spawn").Process(
        target=_serve, args=(other, certificates)
    )
    process.start()
    try:
        yield f"{origin}:{pipe.recv()}/hook", pipe
    finally:
        process.kill()


def _figures(pipe: Connection, slots: range, used_s: float) -> dict[str, Any]:
    pipe.send(slots)
    late_s = pipe.recv()
    assert late_s, "no callback arrived; is the machine busy?"
    return {
        "p99_ms": round(late_s[int(len(late_s) * 0.99)] * 1000, 1),
        "cpu_us_per_run": round(used_s / len(slots) / JOBS * 1e6, 1),
        "lost": len(slots) * JOBS - len(late_s),
    }


async def bare(url: str, pipe: Connection, seconds: int) -> dict[str, Any]:
    """Measure aiohttp alone."""
    names = ("webhook-id", "webhook-timestamp", "webhook-signature", "idempotency-key")
    headers = dict.fromkeys((*names, "everbell-attempt", "everbell-token"), "1" * 24)
    headers["content-type"] = "application/json"

    async def post() -> None:
        async with session.post(url, data=b" " * 280, headers=headers) as answer:
            await answer.read()

    connector = aiohttp.TCPConnector(limit=100)
    first = int(time.time()) + 2
    before = 0.0
    async with aiohttp.ClientSession(connector=connector) as session:
        for slot in range(first - 1, first + seconds):  # the first one opens the connections
            if slot == first:
                before = time.process_time()
            await asyncio.sleep(slot - time.time())
            headers["everbell-slot"] = datetime.fromtimestamp(slot, UTC).isoformat()
            await asyncio.gather(*(post() for _ in range(JOBS)))
    return _figures(pipe, range(first, first + seconds), time.process_time() - before)


def add_callbacks(made: Installation, url: str) -> None:
    """Store the jobs that are due each second, and an alert."""
    action = {"kind": "http", "url": url}
    job = {"schedule": "* * * * * *", "action": action, "misfire": {"policy": "skip"}}
    made.command(*alert_command())
    with made.node():
        made.store(job | {"name": f"busy-{number}"} for number in range(JOBS))


def node(made: Installation, pipe: Connection, seconds: int) -> dict[str, Any]:
    """Measure a node."""
    with made.node() as process:
        first = int(time.time()) + SETTLE_S
        time.sleep(first - 0.1 - time.time())
        before = cpu_s(process)
        time.sleep(seconds)
        used_s = cpu_s(process) - before
        rss = process.memory_info().rss
    found = _figures(pipe, range(first, first + seconds), used_s)
    if found["lost"]:
        with contextlib.closing(sqlite3.connect(made.place / "everbell.db")) as database:
            for row in database.execute(NOT_RUN, (first, first + seconds - 1)):
                print("not sent, according to the ledger:", *row, file=sys.stderr)
    return found | {"rss_mb": round(rss / 1e6)}
