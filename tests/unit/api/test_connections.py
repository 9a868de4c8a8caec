"""The limits on what a connection may send outside of a body, and on what it may leave unread.

There are no sockets: tests pass bytes to the HTTP protocol, and a ``Wire`` records what it does.
The *head* of a request is its first line and its headers.
"""

import asyncio
from contextlib import closing

import pytest
import uvicorn
from uvicorn.server import ServerState

from everbell.config.schema import Api, Server, Settings
from everbell.serving.connections import MAX_PIPELINED, MAX_UNREAD, bounded_protocol

WHOLE_REQUEST = b"GET / HTTP/1.1\r\nhost: h\r\n\r\n"
UNFINISHED_HEAD = b"POST /jobs HTTP/1.1\r\nhost: h\r\n"
CHUNKED_HEAD = UNFINISHED_HEAD + b"transfer-encoding: chunked\r\n\r\n"
FILLER = b"y" * 4096
MAX_HEADERS = 65_536
MAX_ACCEPTED = MAX_HEADERS + 16_384
"""The server allows 8 KiB above its limit. Another 8 KiB cover the piece that exceeds that."""


class Wire(asyncio.Transport):
    """Keeps what the server writes. ``unread`` is how many bytes wait for the client."""

    def __init__(self):
        super().__init__({"peername": ("127.0.0.1", 5000), "sockname": ("127.0.0.1", 9091)})
        self.written = b""
        self.unread = 0
        self.closed = False

    def write(self, data):
        self.written += data

    def close(self):
        self.closed = True

    def abort(self):
        self.closed = True

    def get_write_buffer_size(self):
        return self.unread

    def is_closing(self):
        return self.closed

    def pause_reading(self):
        pass

    def resume_reading(self):
        pass


class Site:
    """One connection to an application that reads each body, then waits for ``may_respond``."""

    def __init__(self, max_connections=100):
        self.may_respond = asyncio.Event()
        self.bodies = []
        self.config = uvicorn.Config(self.app, interface="asgi3", lifespan="off", log_config=None)
        self.state = ServerState()
        server = Server(max_connections=max_connections)
        settings = Settings(api=Api(max_headers=MAX_HEADERS), server=server)
        self.protocol_class = bounded_protocol(settings)
        self.connections = []
        self.protocol = self.connect()
        self.wire = self.protocol.transport

    def connect(self):
        connection = self.protocol_class(config=self.config, server_state=self.state, app_state={})
        connection.connection_made(Wire())
        self.connections.append(connection)
        return connection

    async def app(self, scope, receive, send):
        whole, more = b"", True
        while more:
            part = await receive()
            if part["type"] == "http.disconnect":
                return
            whole += part["body"]
            more = part["more_body"]
        self.bodies.append(whole)
        await self.may_respond.wait()
        await send({"type": "http.response.start", "status": 204, "headers": []})
        await send({"type": "http.response.body", "body": b""})

    async def repeat(self, piece, up_to_bytes=10 * MAX_HEADERS):
        """Send a piece until the server closes the connection; return how many bytes it took."""
        sent = 0
        while sent < up_to_bytes and not self.wire.closed:
            self.protocol.data_received(piece)
            sent += len(piece)
            await asyncio.sleep(0)
        return sent

    async def settle(self):
        """Let the application do what it can do now."""
        for _ in range(20):
            await asyncio.sleep(0)

    def close(self):
        for connection in self.connections:
            connection.connection_lost(None)


@pytest.fixture
async def site():
    with closing(Site()) as site:
        yield site


@pytest.mark.parametrize(
    ("start", "piece"),
    [
        pytest.param(b"x: ", FILLER, id="one long header"),
        pytest.param(b"", b"a:\r\n" * 1024, id="empty headers"),
        pytest.param(b"", b"a: b\r\n" * 700, id="short headers"),
    ],
)
async def test_endless_headers_end_the_connection_with_431(site, start, piece):
    site.protocol.data_received(UNFINISHED_HEAD + start)

    accepted = await site.repeat(piece)

    assert accepted <= MAX_ACCEPTED
    assert site.wire.written.startswith(b"HTTP/1.1 431 ")


async def test_many_tiny_headers_end_the_connection_sooner(site):
    """Each header counts as 32 bytes more than its length."""
    site.protocol.data_received(UNFINISHED_HEAD)

    accepted = await site.repeat(b"a:\r\n" * 64)

    assert accepted <= MAX_HEADERS / 4


async def test_an_endless_url_ends_the_connection(site):
    site.protocol.data_received(b"GET /")

    accepted = await site.repeat(FILLER)

    assert accepted <= MAX_ACCEPTED


async def test_an_endless_head_gets_no_431_while_an_earlier_request_awaits_its_response(site):
    site.protocol.data_received(WHOLE_REQUEST + UNFINISHED_HEAD + b"x: ")

    accepted = await site.repeat(FILLER)

    assert accepted <= MAX_ACCEPTED
    assert site.wire.written == b""


@pytest.mark.parametrize(
    ("start", "piece"),
    [
        pytest.param(b"0\r\n", b"trailer: " + FILLER + b"\r\n", id="trailers"),
        pytest.param(b"0\r\n", b"a:\r\n" * 1024, id="tiny trailers"),
        pytest.param(b"1;", FILLER, id="one extension"),
        pytest.param(b"", b"1;" + FILLER + b"\r\nx\r\n", id="extensions"),
    ],
)
async def test_endless_trailers_or_chunk_extensions_end_the_connection(site, start, piece):
    site.protocol.data_received(CHUNKED_HEAD + start)

    accepted = await site.repeat(piece)

    assert accepted <= MAX_ACCEPTED


async def test_long_bodies_and_tiny_chunks_are_read_whole(site):
    site.may_respond.set()

    # The body has chunks of one byte, then one large chunk, and then a trailer.
    site.protocol.data_received(CHUNKED_HEAD)
    await site.repeat(b"1\r\nx\r\n" * 1000, up_to_bytes=40 * MAX_HEADERS)
    site.protocol.data_received(b"%x\r\n" % (5 * MAX_HEADERS))
    await site.repeat(FILLER, up_to_bytes=5 * MAX_HEADERS)
    site.protocol.data_received(b"\r\n0\r\nlast: 1\r\n\r\n")
    await site.settle()
    assert len(site.bodies[0]) > 10 * MAX_HEADERS
    assert site.wire.written.startswith(b"HTTP/1.1 204 ")

    # The connection still serves the next request.
    site.protocol.data_received(WHOLE_REQUEST)
    await site.settle()
    assert site.wire.written.count(b"HTTP/1.1 204 ") == 2


async def test_too_many_pipelined_requests_end_the_connection(site):
    site.protocol.data_received(WHOLE_REQUEST * MAX_PIPELINED)
    assert not site.wire.closed

    site.protocol.data_received(WHOLE_REQUEST * 1000)

    assert site.wire.closed
    assert len(site.protocol.pipeline) <= MAX_PIPELINED


# --- above `MAX_UNREAD` bytes in total, the clients that stopped reading first are dropped --------


def stop_reading(connection, unread_bytes):
    connection.transport.unread = unread_bytes
    connection.pause_writing()


def four_slow_clients(site):
    """Return connections by name, each of which leaves a third of the limit unread."""
    clients = {name: site.connect() for name in ("first", "second", "third", "fourth")}
    for connection in clients.values():
        stop_reading(connection, MAX_UNREAD // 3)
    return clients


def dropped(clients):
    return [name for name, connection in clients.items() if connection.transport.closed]


async def test_too_much_unread_data_drops_the_client_that_stopped_reading_first(site):
    clients = four_slow_clients(site)

    assert dropped(clients) == ["first"]


async def test_one_response_above_the_limit_drops_only_the_other_slow_clients(site):
    clients = four_slow_clients(site)
    clients["second"].resume_writing()  # this client has read its response
    large = site.connect()

    stop_reading(large, MAX_UNREAD * 2)

    assert dropped(clients) == ["first", "third", "fourth"]
    assert not large.transport.closed


async def test_clients_that_do_not_read_make_room_for_others():
    with closing(Site(max_connections=3)) as site:
        second = site.connect()
        site.connect()
        for connection in site.connections:
            connection.data_received(WHOLE_REQUEST)

        # All three connections wait for responses, so a fourth is refused.
        refused = site.connect()
        assert refused.transport.written.startswith(b"HTTP/1.1 503 ")
        refused.connection_lost(None)
        site.connections.remove(refused)

        # Once a client stops reading, a new connection replaces it.
        second.pause_writing()
        served = site.connect()
        assert second.transport.closed
        assert not served.transport.closed


# --- requests that offer another protocol ---------------------------------------------------------

OFFER = b"POST /jobs HTTP/1.1\r\nhost: h\r\nconnection: Upgrade\r\nupgrade: h2c\r\n"
WITH_LENGTH = OFFER + b"content-length: 5\r\n\r\nhello"
CHUNKED = OFFER + b"transfer-encoding: chunked\r\n\r\n2\r\nhe\r\n3\r\nllo\r\n0\r\n\r\n"
CLOSING = WITH_LENGTH.replace(b"Upgrade", b"Upgrade, close")
WEBSOCKET = WITH_LENGTH.replace(b"h2c", b"websocket")

for_each_offer = pytest.mark.parametrize(
    "sent",
    [WITH_LENGTH, CHUNKED, CLOSING, WEBSOCKET],
    ids=["length", "chunked", "closing", "websocket"],
)


async def send(site, *packets):
    site.may_respond.set()
    for packet in packets:
        site.protocol.data_received(packet)
        await site.settle()


@for_each_offer
async def test_after_an_offer_a_body_in_the_packet_of_the_head_arrives(site, sent):
    await send(site, sent)

    assert site.bodies == [b"hello"]


@for_each_offer
async def test_after_an_offer_a_body_in_later_packets_arrives(site, sent):
    await send(site, *(bytes([byte]) for byte in sent))

    assert site.bodies == [b"hello"]


async def test_an_offer_that_expects_100_continue_gets_it_once(site):
    await send(site, OFFER + b"expect: 100-continue\r\ncontent-length: 5\r\n\r\n")
    assert site.wire.written == b"HTTP/1.1 100 Continue\r\n\r\n"

    await send(site, b"hello")

    assert site.bodies == [b"hello"]


async def test_after_an_offer_the_connection_serves_further_requests(site):
    await send(site, WITH_LENGTH, CHUNKED)

    assert site.bodies == [b"hello", b"hello"]
    assert not site.wire.closed


async def test_pipelined_offers_keep_their_bodies(site):
    await send(site, WITH_LENGTH + CHUNKED + WITH_LENGTH.replace(b"hello", b"third"))

    assert site.bodies == [b"hello", b"hello", b"third"]


async def test_after_an_offer_the_next_head_is_still_limited(site):
    await send(site, WITH_LENGTH, OFFER + b"x: ")

    accepted = await site.repeat(FILLER)

    assert accepted <= MAX_ACCEPTED
    assert b"HTTP/1.1 431 " in site.wire.written


async def test_an_offer_logs_no_warning(site, caplog):
    await send(site, WITH_LENGTH)

    assert caplog.messages == []
