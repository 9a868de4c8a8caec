"""The pool takes only the connections that it needs, and works with those that it gets.

A pool may open SIZE connections, but the server gives a `LimitedRole` only `limit`. After a refused
login, the pool asks again in `ASK_AGAIN_S`. Two more connections of a node are outside the pool:
`pool.single()` is the pool of its heartbeat, and `pool.extra()` opens the connection for its
presence, a lock that shows that the node is alive. These tests run in real time.
"""

import asyncio
import random
from contextlib import asynccontextmanager

import pytest

from everbell.domain.errors import StoreUnavailable
from everbell.stores.postgres import pool as pool_module
from everbell.stores.postgres import pool_size
from everbell.stores.postgres.connection import Target
from everbell.stores.postgres.pool import Pool
from everbell.stores.postgres.session import Session
from support.servers.limited_role import LimitedRole

SIZE = 8
IDLE_SIZE = 2
AMPLE = 20
"""A limit that the pool never reaches."""


@asynccontextmanager
async def pool_of(role):
    """Open a pool, and fail if the block takes more than 40 seconds."""
    pool = Pool(Target(role.url), SIZE)
    try:
        async with asyncio.timeout(40):
            yield pool
    finally:
        await pool.close()


async def open_one_connection(pool):
    pool.release(await pool.take())


async def take_at_once(pool, count):
    return await asyncio.gather(*(pool.take() for _ in range(count)))


def release_all(pool, connections):
    for con in connections:
        pool.release(con)


async def keep_busy(pool, calls=20):
    """Make simultaneous calls of 0.1 s each. Raises an error if one of them fails."""
    session = Session(pool)
    await asyncio.gather(*(session.fetch_one("SELECT pg_sleep(0.1)") for _ in range(calls)))


async def test_it_grows_under_load_and_shrinks_afterwards(postgres_server, monkeypatch):
    monkeypatch.setattr(pool_size, "KEEP_S", 0.5)  # how long it stays large after the load
    role = LimitedRole(postgres_server, limit=AMPLE)
    async with pool_of(role) as pool:
        taken = await take_at_once(pool, SIZE)
        assert len(await role.backends()) == SIZE

        # `pool_of` times out if the pool doesn't shrink.
        release_all(pool, taken)
        while len(await role.backends()) != IDLE_SIZE:
            await asyncio.sleep(0.1)


@pytest.mark.parametrize("limit", [1, 3])
async def test_calls_share_the_connections_that_a_full_server_gives(
    postgres_server, caplog, monkeypatch, limit
):
    monkeypatch.setattr(pool_size, "ASK_AGAIN_S", 100.0)
    async with pool_of(LimitedRole(postgres_server, limit)) as pool:
        await open_one_connection(pool)

        await keep_busy(pool)

        # API requests may use half of `limit` (rounded down, at least 1), not half of SIZE.
        assert pool.request_share() == 1
    assert caplog.text.count("no connections left") == 1


async def test_a_call_that_waits_too_long_on_a_full_server_fails(postgres_server, monkeypatch):
    monkeypatch.setattr(pool_module, "FULL_WAIT_S", 0.2)
    async with pool_of(LimitedRole(postgres_server, limit=1)) as pool:
        only_connection = await pool.take()

        with pytest.raises(StoreUnavailable, match="no connections left"):
            await pool.take()

        pool.release(only_connection)


async def test_a_busy_pool_gives_up_connections_for_heartbeat_and_presence(postgres_server):
    async with pool_of(LimitedRole(postgres_server, limit=4)) as pool:
        # The pool has all four connections, and short calls keep them busy.
        release_all(pool, [await pool.take() for _ in range(4)])
        work = asyncio.create_task(keep_busy(pool))

        heartbeat, presence = await asyncio.gather(pool.single().take(), pool.extra())

        assert await heartbeat.fetchval("SELECT 1") == 1
        await heartbeat.close()
        assert await presence.fetchval("SELECT 1") == 1
        await presence.close()
        await work


async def test_it_grows_again_when_the_server_has_room(postgres_server):
    role = LimitedRole(postgres_server, limit=1)
    async with pool_of(role) as pool:
        await open_one_connection(pool)
        await keep_busy(pool, calls=3)  # the server refuses a second connection
        postgres_server.sql(f"ALTER ROLE {role.name} CONNECTION LIMIT {AMPLE}")

        taken = await take_at_once(pool, 3)

        assert len(await role.backends()) == 3
        release_all(pool, taken)


async def test_a_refused_heartbeat_ends_no_long_call(postgres_server):
    async with pool_of(LimitedRole(postgres_server, limit=2)) as pool:
        held_by_long_calls = [await pool.take(), await pool.take()]
        heartbeat_session = Session(pool.single())
        deadline_s = 10

        with pytest.raises(StoreUnavailable, match="no connections left"):
            await heartbeat_session.execute_with_deadline(deadline_s, "SELECT")

        for con in held_by_long_calls:
            assert not con.is_closed()
            pool.release(con)


async def test_cancelled_calls_lose_no_connection(postgres_server):
    async with pool_of(LimitedRole(postgres_server, limit=AMPLE)) as pool:

        async def use():
            con = await pool.take()
            try:
                await asyncio.sleep(0)
            finally:
                pool.release(con)

        # Open connections. Then cancel 200 of 300 calls, one in each turn of the event loop.
        await asyncio.gather(use(), use())
        tasks = [asyncio.create_task(use()) for _ in range(300)]
        for task in random.Random(1).sample(tasks, 200):
            await asyncio.sleep(0)
            task.cancel()
        await asyncio.wait(tasks)

        taken = await take_at_once(pool, SIZE)
        assert len(set(taken)) == SIZE
        release_all(pool, taken)


async def test_a_lasting_refusal_is_logged_once_and_tried_less_and_less(
    postgres_server, monkeypatch, caplog
):
    monkeypatch.setattr(pool_size, "ASK_AGAIN_S", 0.05)
    role = LimitedRole(postgres_server, limit=AMPLE)
    connect = pool_module.connect
    login_times = []

    async def timed_connect(*args, **named):
        login_times.append(asyncio.get_running_loop().time())
        return await connect(*args, **named)

    # The pool has one of its two connections when the server begins to refuse logins.
    pool = Pool(Target(role.url), size=2)
    await open_one_connection(pool)
    postgres_server.sql(f"ALTER ROLE {role.name} NOLOGIN")
    monkeypatch.setattr(pool_module, "connect", timed_connect)

    while len(login_times) < 6:
        await keep_busy(pool, calls=3)
    await pool.close()

    # The pauses between the six logins double: 0.05, 0.1, 0.2, 0.4 and 0.8 s.
    fifth_pause_s = login_times[5] - login_times[4]
    assert fifth_pause_s > 0.7
    assert caplog.text.count("refuses the login") == 1


async def test_slow_logins_run_together_and_delay_no_call(postgres_server, monkeypatch):
    logins = []

    async def never_connect(*_, **__):
        logins.append(asyncio.current_task())
        await asyncio.Event().wait()

    async with pool_of(LimitedRole(postgres_server, limit=AMPLE)) as pool:
        await open_one_connection(pool)
        monkeypatch.setattr(pool_module, "connect", never_connect)

        await keep_busy(pool)

        assert len(logins) == SIZE - 1

    # Closing the pool cancels the logins.
    assert all(login.cancelled() for login in logins)
