"""An attempt is one whole exchange, judged by what the target got and could finish."""

import asyncio
import contextlib
import re
import socket
import struct
from typing import get_args

import pytest
from msgspec.structs import replace

from everbell.domain.job import HttpAction, Method
from support.contracts.executor_contract import ListSink, assignment

BODIES = {"rows": [b"row " * 25_000] * 30, "dots": [b"."] * 30_000}
OK = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"


@contextlib.asynccontextmanager
async def target(respond):
    """Yield the URL of a server that answers requests until ``respond`` returns False."""

    async def serve(reader, writer):
        with contextlib.suppress(OSError, EOFError), contextlib.closing(writer):
            while head := (await reader.readuntil(b"\r\n\r\n")).lower():
                await reader.readexactly(int((head.partition(b"length:")[2] or b"0").split()[0]))
                if not await respond(writer):
                    break

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    with contextlib.closing(server):
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"


async def call(http, action, sink=None, **fields):
    work = replace(assignment(action, timeout_s=600), **fields)
    return await http.run(work, asyncio.Event(), sink or ListSink())


def chunked(body, kind="text/plain"):
    head = f"HTTP/1.1 200 OK\r\ncontent-type: {kind}\r\ntransfer-encoding: chunked\r\n\r\n"
    return head.encode() + b"".join(b"%x\r\n%s\r\n" % (len(part), part) for part in BODIES[body])


@pytest.mark.parametrize("batch", [False, True])
@pytest.mark.parametrize("body", BODIES)
@pytest.mark.parametrize(("end", "state"), [(b"0\r\n\r\n", "succeeded"), (b"", "failed")])
@pytest.mark.system
async def test_only_a_response_that_has_ended_is_a_success(http, batch, body, end, state):
    async def respond(writer):
        writer.write(chunked(body) + end)

    sink = ListSink()
    async with target(respond) as url:
        assert (await call(http, HttpAction(url=url, batch=batch), sink)).state == state
    assert 1000 < len(sink.text()) < 66_000


@pytest.mark.parametrize("body", BODIES)
async def test_a_declared_stream_need_not_end(http, body):
    async def result(kind, timeout_s):
        async def respond(writer):
            writer.write(chunked(body, kind))
            return True

        async with target(respond) as url:
            return (await call(http, HttpAction(url=url), timeout_s=timeout_s)).state

    assert await result("audio/mpeg", 600) == "succeeded"
    assert await result("text/html", 0.3) == "timed_out"
    for timeout_s in (0.3, 3, 30):  # a busy machine needs longer for the beginning
        if (state := await result("text/event-stream", timeout_s)) == "succeeded":
            break
    assert state == "succeeded"


@pytest.mark.parametrize("method", get_args(Method))
@pytest.mark.parametrize("runs_once", [False, True])
@pytest.mark.parametrize("earlier", [0, 1])
async def test_a_request_is_repeated_only_if_its_idle_connection_may_have_been_closed(
    http, method, runs_once, earlier, monkeypatch
):
    monkeypatch.setattr("everbell.executors.http.exchange.KEEP_ALIVE_S", 600)
    received = []

    async def respond(writer):
        received.append(method)
        writer.write(OK * (len(received) != earlier + 1))
        return len(received) <= earlier

    async with target(respond) as url:
        for _ in range(earlier + 1):
            outcome = await call(http, HttpAction(url=url, method=method), runs_once=runs_once)
    repeats = bool(earlier) and not runs_once
    assert len(received) == earlier + 1 + repeats
    assert outcome.state == ("succeeded" if repeats else "failed")


@pytest.mark.parametrize(
    ("header", "is_reset", "error"),
    [
        (b"", False, "^$"),
        (b"", True, "reset the connection after status 200"),
        (b"content-length: 99\r\n", True, "before the end of its response"),
    ],
)
async def test_a_response_without_a_length_must_not_end_in_a_reset(http, header, is_reset, error):
    has_begun = asyncio.Event()

    class Sink:
        def write(self, stream, data):
            has_begun.set()

    async def respond(writer):
        writer.write(b"HTTP/1.0 200 OK\r\n%s\r\none line\n" % header)
        await has_begun.wait()
        linger = struct.pack("ii", is_reset, 0)  # lingering for 0 s closes with a reset
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)

    async with target(respond) as url:
        outcome = await call(http, HttpAction(url=url), Sink())
    assert outcome.state == ("failed" if is_reset else "succeeded")
    assert re.search(error, outcome.error)


@pytest.mark.parametrize("method", ["GET", "HEAD", "DELETE"])
@pytest.mark.parametrize("headers", [{}, {"Content-Type": "text/csv"}])
async def test_without_a_body_only_the_job_sets_a_content_type(http, server, method, headers):
    await call(http, HttpAction(url=server.url, method=method, headers=headers))
    assert server.seen[0].headers.get("content-type") == headers.get("Content-Type")


async def test_the_status_of_a_failure_counts_even_if_its_body_hangs(http):
    async def respond(writer):
        writer.write(b"HTTP/1.1 400 X\r\nretry-after: 00000000000060\r\ncontent-length: 9\r\n\r\n")
        return True

    sink = ListSink()
    async with target(respond) as url:
        for timeout_s in (0.1, 3, 30):  # a busy machine needs longer for the status
            outcome = await call(http, HttpAction(url=url), sink, timeout_s=timeout_s)
            if sink.text():
                break
    assert outcome.state == "failed"
    assert outcome.code == 400
    assert outcome.retryable is False
    assert outcome.retry_after_s == 60


@pytest.mark.parametrize("turns", [1, 2])
async def test_a_run_does_not_join_a_batch_that_is_being_cancelled(http, turns):
    async def respond(writer):
        writer.write(OK)

    async with target(respond) as url:
        action = HttpAction(url=url, batch=True)
        first = asyncio.create_task(call(http, action))
        for _ in range(turns):
            await asyncio.sleep(0)
        first.cancel()
        second = asyncio.create_task(call(http, action))
        await asyncio.wait([first, second])
    assert second.result().state == "succeeded"
