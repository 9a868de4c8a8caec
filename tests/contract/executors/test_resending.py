"""When a request is sent again after its reused connection has ended."""

import asyncio
import contextlib
import re

import pytest

from everbell.config.schema import Callbacks
from everbell.domain.jobs.actions import HttpAction
from everbell.domain.times import US
from everbell.executors.http.executor import HttpExecutor
from everbell.ports.executor import LeaseInDoubt
from support.contracts.executor_contract import ListSink, assignment


class Receiver:
    """Answers the first request of each connection, and hangs up on the second."""

    def __init__(self, clock):
        self.clock = clock
        self.url = ""
        self.ids = []
        self.is_broken = False
        self.hangs_up_after_s = 0
        self.reads_body_first = True
        self.last_bytes = b""

    async def serve(self, reader, writer):
        with contextlib.suppress(OSError, EOFError), contextlib.closing(writer):
            await self.read(reader, is_reused=False)
            if self.is_broken:
                return
            writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
            await self.read(reader, is_reused=True)
            self.clock.now += int(self.hangs_up_after_s * US)
            writer.write(self.last_bytes)

    async def read(self, reader, *, is_reused):
        head = await reader.readuntil(b"\r\n\r\n")
        self.ids.append(re.search(rb"webhook-id: (\S+)", head)[1])
        if self.reads_body_first or not is_reused:
            length = re.search(rb"Content-Length: (\d+)", head)
            await reader.readexactly(int(length[1]) if length else 0)


@pytest.fixture
async def http(clock):
    executor = HttpExecutor(Callbacks(payload_max_mb=64), clock, "test")
    yield executor
    await executor.close()


@pytest.fixture
async def receiver(http, clock, monkeypatch):
    """A receiver with two idle connections, of which a resend must not take the second."""
    monkeypatch.setattr("everbell.executors.http.exchange.KEEP_ALIVE_S", 600)
    receiver = Receiver(clock)
    server = await asyncio.start_server(receiver.serve, "127.0.0.1", 0)
    with contextlib.closing(server):
        receiver.url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
        await asyncio.gather(post(http, receiver), post(http, receiver))
        receiver.ids.clear()
        yield receiver


async def post(http, receiver, *, batch=False, method="POST", **fields):
    work = assignment(HttpAction(url=receiver.url, batch=batch, method=method), **fields)
    return await http.run(work, asyncio.Event(), ListSink())


@pytest.mark.parametrize("batch", [False, True])
async def test_a_resend_has_the_same_id_and_a_new_connection(http, receiver, batch):
    receiver.hangs_up_after_s = 0.24
    outcome = await post(http, receiver, batch=batch)
    assert outcome.state == "succeeded"
    first, second = receiver.ids
    assert first == second


@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE"])
async def test_any_method_is_resent_after_an_idle_close(http, receiver, method):
    receiver.hangs_up_after_s = 0.24
    await post(http, receiver, method=method)
    assert len(receiver.ids) >= 2


@pytest.mark.parametrize("method", ["POST", "GET", "PUT", "DELETE"])
async def test_a_receiver_that_had_time_to_work_gets_one_call(http, receiver, method):
    receiver.hangs_up_after_s = 0.26
    outcome = await post(http, receiver, method=method)
    assert outcome.state == "failed"
    assert len(receiver.ids) == 1


async def test_a_receiver_that_began_to_respond_gets_one_call(http, receiver):
    receiver.last_bytes = b"HTTP/1.1 2"
    outcome = await post(http, receiver)
    assert outcome.state == "failed"
    assert len(receiver.ids) == 1


@pytest.mark.filterwarnings("ignore:Sending a large body:ResourceWarning")
async def test_a_request_that_was_not_written_whole_is_resent_however_late(http, receiver):
    receiver.hangs_up_after_s = 10
    receiver.reads_body_first = False
    outcome = await post(http, receiver, data="x" * 30_000_000)  # more than sockets buffer
    assert outcome.state == "succeeded"


async def test_a_request_is_resent_only_once(http, receiver):
    receiver.is_broken = True
    outcome = await post(http, receiver)
    assert outcome.state == "failed"
    assert len(receiver.ids) == 2


async def test_a_resend_needs_the_lease(http, receiver):
    with pytest.raises(LeaseInDoubt):
        await post(http, receiver, owns_run=lambda: not receiver.ids)
    assert len(receiver.ids) == 1
