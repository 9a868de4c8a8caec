"""An attempt is one whole exchange, judged by what the target got and could finish.

The fixture `http` is the executor. Most tests answer it with raw bytes, from a `target`.
"""

import asyncio
import contextlib
import re
import socket
import struct
from typing import get_args

import pytest
from msgspec.structs import replace

from everbell.domain.jobs.actions import HttpAction, Method
from support.contracts.executor_contract import ListSink, assignment

BODIES = {"large chunks": [b"row " * 25_000] * 30, "tiny chunks": [b"."] * 30_000}
LAST_CHUNK = b"0\r\n\r\n"
OK = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"
KEEP_OPEN, CLOSE = True, False


@contextlib.asynccontextmanager
async def target(respond):
    """Yield a server's URL. ``respond`` answers each request, and returns KEEP_OPEN or CLOSE."""

    async def serve(reader, writer):
        with contextlib.suppress(OSError, EOFError), contextlib.closing(writer):
            while head := (await reader.readuntil(b"\r\n\r\n")).lower():
                after_length = head.partition(b"length:")[2] or b"0"
                await reader.readexactly(int(after_length.split()[0]))
                if await respond(writer) == CLOSE:
                    break

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    with contextlib.closing(server):
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"


def always(response, *, then):
    """Return a ``respond`` function that sends the same bytes for each request."""

    async def respond(writer):
        writer.write(response)
        return then

    return respond


async def call(http, action, sink=None, **fields):
    work = replace(assignment(action, timeout_s=600), **fields)
    return await http.run(work, asyncio.Event(), sink or ListSink())


def unfinished(body, content_type):
    """Return a chunked response with status 200 that lacks its LAST_CHUNK."""
    head = f"HTTP/1.1 200 OK\r\ncontent-type: {content_type}\r\ntransfer-encoding: chunked\r\n\r\n"
    return head.encode() + b"".join(b"%x\r\n%s\r\n" % (len(part), part) for part in BODIES[body])


# --- the end of a response ------------------------------------------------------------------------


@pytest.mark.parametrize("batch", [False, True], ids=["single", "batch"])
@pytest.mark.parametrize("body", BODIES)
@pytest.mark.parametrize(
    ("end", "state"),
    [pytest.param(LAST_CHUNK, "succeeded", id="ended"), pytest.param(b"", "failed", id="cut off")],
)
@pytest.mark.system
async def test_only_a_response_that_has_ended_is_a_success(http, batch, body, end, state):
    response = unfinished(body, "text/plain") + end
    sink = ListSink()

    async with target(always(response, then=CLOSE)) as url:
        outcome = await call(http, HttpAction(url=url, batch=batch), sink)

    assert outcome.state == state
    # Either way, the output has the status and up to 64 KiB of the body, or 4 KiB in a batch.
    assert len(sink.text()) > 1000, "the beginning of the body is missing"
    assert len(sink.text()) < 66_000, "too much of the body is stored"


@pytest.mark.parametrize("body", BODIES)
async def test_an_audio_stream_need_not_end(http, body):
    async with target(always(unfinished(body, "audio/mpeg"), then=KEEP_OPEN)) as url:
        outcome = await call(http, HttpAction(url=url))

    assert outcome.state == "succeeded"


@pytest.mark.parametrize("body", BODIES)
async def test_a_page_that_does_not_end_times_out(http, body):
    async with target(always(unfinished(body, "text/html"), then=KEEP_OPEN)) as url:
        outcome = await call(http, HttpAction(url=url), timeout_s=0.3)

    assert outcome.state == "timed_out"


@pytest.mark.parametrize("body", BODIES)
async def test_an_event_stream_that_is_still_open_at_the_timeout_is_a_success(http, body):
    for timeout_s in (0.3, 3, 30):  # a busy machine needs longer for the beginning
        async with target(always(unfinished(body, "text/event-stream"), then=KEEP_OPEN)) as url:
            outcome = await call(http, HttpAction(url=url), timeout_s=timeout_s)
        if outcome.state == "succeeded":
            break

    assert outcome.state == "succeeded"


@pytest.mark.parametrize(
    ("header", "is_reset", "state", "error_pattern"),
    [
        pytest.param(b"", False, "succeeded", "^$", id="no length, closed normally"),
        pytest.param(
            b"", True, "failed", "reset the connection after status 200", id="no length, reset"
        ),
        pytest.param(
            b"content-length: 99\r\n",
            True,
            "failed",
            "before the end of its response",
            id="reset before the length is reached",
        ),
    ],
)
async def test_a_response_must_not_end_in_a_reset(http, header, is_reset, state, error_pattern):
    has_begun = asyncio.Event()

    class Sink:
        def write(self, stream, data):
            has_begun.set()

    async def respond(writer):
        writer.write(b"HTTP/1.0 200 OK\r\n%s\r\none line\n" % header)
        await has_begun.wait()
        linger = struct.pack("ii", is_reset, 0)  # lingering for 0 s closes with a reset
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
        return CLOSE

    async with target(respond) as url:
        outcome = await call(http, HttpAction(url=url), Sink())

    assert outcome.state == state
    assert re.search(error_pattern, outcome.error)


async def test_the_status_of_a_failure_counts_even_if_its_body_hangs(http):
    head = b"HTTP/1.1 400 X\r\nretry-after: 00000000000060\r\ncontent-length: 9\r\n\r\n"
    sink = ListSink()

    async with target(always(head, then=KEEP_OPEN)) as url:
        for timeout_s in (0.1, 3, 30):  # a busy machine needs longer for the status
            outcome = await call(http, HttpAction(url=url), sink, timeout_s=timeout_s)
            if sink.text():
                break

    assert outcome.state == "failed"
    assert outcome.code == 400
    assert outcome.retryable is False
    assert outcome.retry_after_s == 60


# --- connections that are closed without a response -----------------------------------------------


class DroppingServer:
    """Answers with 200, except for one request, at which it only closes the connection."""

    def __init__(self, *, drops_request):
        self._dropped = drops_request
        self.request_count = 0

    async def respond(self, writer):
        self.request_count += 1
        if self.request_count != self._dropped:
            writer.write(OK)
        return KEEP_OPEN if self.request_count < self._dropped else CLOSE


@pytest.fixture
def long_keep_alive(monkeypatch):
    """Let the executor reuse its idle connection, however slow this machine is."""
    monkeypatch.setattr("everbell.executors.http.exchange.KEEP_ALIVE_S", 600)


@pytest.mark.usefixtures("long_keep_alive")
@pytest.mark.parametrize("method", get_args(Method))
@pytest.mark.parametrize("runs_once", [False, True])
async def test_a_request_that_is_dropped_on_a_new_connection_fails(http, method, runs_once):
    server = DroppingServer(drops_request=1)

    async with target(server.respond) as url:
        outcome = await call(http, HttpAction(url=url, method=method), runs_once=runs_once)

    assert server.request_count == 1
    assert outcome.state == "failed"


@pytest.mark.usefixtures("long_keep_alive")
@pytest.mark.parametrize("method", get_args(Method))
async def test_a_request_that_is_dropped_on_a_reused_connection_is_repeated(http, method):
    """The server may have closed the connection as idle, without having read the request."""
    server = DroppingServer(drops_request=2)

    async with target(server.respond) as url:
        action = HttpAction(url=url, method=method)
        await call(http, action, runs_once=False)
        second = await call(http, action, runs_once=False)

    assert server.request_count == 3
    assert second.state == "succeeded"


@pytest.mark.usefixtures("long_keep_alive")
@pytest.mark.parametrize("method", get_args(Method))
async def test_a_request_that_must_run_at_most_once_is_not_repeated(http, method):
    server = DroppingServer(drops_request=2)

    async with target(server.respond) as url:
        action = HttpAction(url=url, method=method)
        await call(http, action, runs_once=True)
        second = await call(http, action, runs_once=True)

    assert server.request_count == 2
    assert second.state == "failed"


# --- requests -------------------------------------------------------------------------------------


@pytest.mark.parametrize("method", ["GET", "HEAD", "DELETE"])
@pytest.mark.parametrize(
    ("headers", "content_type"), [({}, None), ({"Content-Type": "text/csv"}, "text/csv")]
)
async def test_without_a_body_only_the_job_sets_a_content_type(
    http, server, method, headers, content_type
):
    await call(http, HttpAction(url=server.url, method=method, headers=headers))

    assert server.seen[0].headers.get("content-type") == content_type


@pytest.mark.parametrize("loop_turns_before_cancel", [1, 2])
async def test_a_run_does_not_join_a_batch_that_is_being_cancelled(http, loop_turns_before_cancel):
    async with target(always(OK, then=CLOSE)) as url:
        action = HttpAction(url=url, batch=True)
        first = asyncio.create_task(call(http, action))
        for _ in range(loop_turns_before_cancel):
            await asyncio.sleep(0)

        first.cancel()
        second = asyncio.create_task(call(http, action))
        await asyncio.wait([first, second])

    assert second.result().state == "succeeded"
