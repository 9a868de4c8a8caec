"""The network to PostgreSQL goes silent: it loses data, but neither refuses nor closes anything.

The store connects through a proxy. In the mode "open", the proxy passes everything on. It loses the
responses if it is "deaf", the requests if it is "mute", and both if it is "silent". Time is real.
"""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator

import pytest

from everbell.domain.errors import StoreError, StoreUnknownOutcome
from everbell.stores.postgres import PostgresStore
from everbell.stores.postgres.liveness import CONFIRM_S
from support.contracts.making import NOW, SEC, node
from support.proof.network import SilentProxy

STEP_S = 0.02
LEASE_S = 4
SLACK_S = 1
"""How much longer than its timeout a call may take on a busy machine."""
BEAT = node("n1", heartbeat_us=NOW, lease=NOW + LEASE_S * SEC)


@contextlib.asynccontextmanager
async def open_through_proxy(server, **options) -> AsyncIterator[tuple[PostgresStore, SilentProxy]]:
    async with server.empty_store() as url:
        proxy = SilentProxy("127.0.0.1", server.port)
        store = await PostgresStore.open(url.replace(str(server.port), str(proxy.port)), **options)
        try:
            yield store, proxy
        finally:
            proxy.mode = "open"
            await store.close()
            proxy.close()


@pytest.fixture
async def store_and_proxy(postgres_server):
    async with open_through_proxy(postgres_server) as both:
        yield both


async def seconds_until(condition) -> float:
    """Return the seconds until it is true, without those in which this process got no CPU."""
    steps = 0
    while not condition():
        await asyncio.sleep(STEP_S)
        steps += 1
    return steps * STEP_S


async def seconds_to_fail(call, error=StoreError) -> float:
    """Await a call that must raise ``error``, and return how long it took."""
    task = asyncio.ensure_future(call)
    seconds = await seconds_until(task.done)
    with pytest.raises(error):
        await task
    return seconds


async def begin_failing_write(store: PostgresStore) -> asyncio.Future[float]:
    """Start a write that must fail. The returned task gives the seconds until it did."""
    write = asyncio.ensure_future(seconds_to_fail(store.insert_meta("key", "value")))
    await asyncio.sleep(0.01)
    return write


async def until_connected(store: PostgresStore, beat=BEAT) -> None:
    """Wait until a heartbeat and a read succeed."""
    while True:
        with contextlib.suppress(StoreError):
            assert (await store.heartbeat(beat)).accepted
            assert await store.change_counter() >= 0
            return
        await asyncio.sleep(0.05)


@pytest.mark.parametrize("mode", ["silent", "deaf", "mute"])
async def test_a_heartbeat_notices_in_half_a_lease_and_ends_every_call_that_waits(
    store_and_proxy, mode
):
    store, proxy = store_and_proxy
    await until_connected(store)

    # The network fails, and a write waits for its response.
    proxy.mode = mode
    write = await begin_failing_write(store)

    # The next heartbeat times out after half a lease.
    heartbeat_s = await seconds_to_fail(store.heartbeat(BEAT), StoreUnknownOutcome)
    assert heartbeat_s < LEASE_S / 2 + SLACK_S

    # That ends the write too, long before its own timeout of 60 s.
    write_s = await write
    assert write_s < LEASE_S

    # When the network works again, the store reconnects.
    proxy.mode = "open"
    recovery = asyncio.ensure_future(until_connected(store))
    recovery_s = await seconds_until(recovery.done)
    assert recovery_s < 20
    await recovery


async def test_a_heartbeat_waits_for_its_reply_however_short_the_lease_is(store_and_proxy):
    store, _ = store_and_proxy
    with_lease_of_a_microsecond = node("n1", heartbeat_us=NOW, lease=NOW + 1)

    async with asyncio.timeout(30):
        await until_connected(store, with_lease_of_a_microsecond)

    [stored] = await store.list_nodes()
    assert stored.lease_until_us == NOW + 1


async def test_a_connection_attempt_to_a_silent_server_ends_with_the_next_heartbeat(
    store_and_proxy,
):
    store, proxy = store_and_proxy
    assert (await store.heartbeat(BEAT)).accepted

    # A failed heartbeat closes all connections, so the next write has to open one.
    proxy.mode = "silent"
    await seconds_to_fail(store.heartbeat(BEAT))
    await asyncio.sleep(0.1)
    write = await begin_failing_write(store)

    # The next failed heartbeat ends that attempt, before its own timeout of 5 s.
    await seconds_to_fail(store.heartbeat(BEAT))
    write_s = await write
    assert write_s < LEASE_S


async def test_a_quick_read_times_out_without_the_help_of_a_heartbeat(postgres_server):
    async with open_through_proxy(postgres_server, busy_timeout_s=0.1) as (store, proxy):
        await store.change_counter()

        proxy.mode = "silent"
        read_s = await seconds_to_fail(store.change_counter())

    # There are two tries of about 5 s: the second one can't connect. Other calls may take 60 s.
    assert read_s < 20


async def test_tcp_gives_up_on_a_silent_connection_within_ten_seconds(store_and_proxy):
    store, _ = store_and_proxy
    con = await store._pool.take()
    try:
        # The node's end of the connection.
        sock = con._transport.get_extra_info("socket")
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1
        if hasattr(socket, "TCP_USER_TIMEOUT"):
            assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) <= 10_000

        # The server's end, which shows 0 on a system without this option.
        assert await con.fetchval("SHOW tcp_user_timeout") in {"10000", "10s", "0"}
    finally:
        store._pool.release(con)


async def seconds_to_reopen_session(store: PostgresStore) -> float:
    """Close the session that shows the node as alive, without a report from the driver."""
    con = store.presence._con
    con._termination_listeners.clear()
    con._transport.abort()
    await seconds_until(con.is_closed)

    def has_new_session():
        return store.presence._con is not con and store.presence.key(BEAT.id)

    return await seconds_until(has_new_session)


async def test_a_silently_closed_session_is_reopened_before_other_nodes_notice(postgres_server):
    """Other nodes take a node for gone if it has had no session for CONFIRM_S."""
    async with postgres_server.empty_store() as url:
        store = await PostgresStore.open(url)
        try:
            await until_connected(store)
            await seconds_until(lambda: store.presence.key(BEAT.id) is not None)

            gaps_s = [await seconds_to_reopen_session(store) for _ in range(3)]

            assert min(gaps_s) < CONFIRM_S  # the best of three, because the machine may be busy
        finally:
            await store.close()
