"""The pool takes only the connections that it needs, and works with those that it gets."""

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


@asynccontextmanager
async def pool_of(role):
    pool = Pool(Target(role.url), SIZE)
    try:
        async with asyncio.timeout(40):
            yield pool
    finally:
        await pool.close()


async def keep_busy(pool, calls=20):
    session = Session(pool)
    await asyncio.gather(*(session.fetch_one("SELECT pg_sleep(0.1)") for _ in range(calls)))


async def test_it_grows_under_load_and_shrinks_afterwards(postgres_server, monkeypatch):
    monkeypatch.setattr(pool_size, "KEEP_S", 0.5)
    role = LimitedRole(postgres_server, 20)
    async with pool_of(role) as pool:
        taken = await asyncio.gather(*(pool.take() for _ in range(SIZE)))
        assert len(await role.backends()) == SIZE
        for con in taken:
            pool.release(con)

        while len(await role.backends()) != 2:
            await asyncio.sleep(0.1)


@pytest.mark.parametrize("limit", [1, 3])
async def test_calls_wait_for_an_open_connection(postgres_server, caplog, monkeypatch, limit):
    monkeypatch.setattr(pool_size, "ASK_AGAIN_S", 100.0)
    async with pool_of(LimitedRole(postgres_server, limit)) as pool:
        pool.release(await pool.take())

        await keep_busy(pool)

        assert pool.request_share() == 1
    assert caplog.text.count("no connections left") == 1


async def test_the_wait_is_bounded(postgres_server, monkeypatch):
    monkeypatch.setattr(pool_module, "FULL_WAIT_S", 0.2)
    async with pool_of(LimitedRole(postgres_server, 1)) as pool:
        con = await pool.take()
        with pytest.raises(StoreUnavailable, match="no connections left"):
            await pool.take()
        pool.release(con)


async def test_heartbeat_and_presence_get_connections_of_a_busy_pool(postgres_server):
    async with pool_of(LimitedRole(postgres_server, 4)) as pool:
        for con in [await pool.take() for _ in range(4)]:
            pool.release(con)
        work = asyncio.create_task(keep_busy(pool))

        for con in await asyncio.gather(pool.single().take(), pool.extra()):
            assert await con.fetchval("SELECT 1") == 1
            await con.close()
        await work


async def test_it_grows_again_when_the_server_has_room(postgres_server):
    role = LimitedRole(postgres_server, 1)
    async with pool_of(role) as pool:
        pool.release(await pool.take())
        await keep_busy(pool, 3)
        postgres_server.sql(f"ALTER ROLE {role.name} CONNECTION LIMIT 20")

        taken = await asyncio.gather(*(pool.take() for _ in range(3)))

        assert len(await role.backends()) == 3
        for con in taken:
            pool.release(con)


async def test_a_refused_heartbeat_ends_no_long_call(postgres_server):
    async with pool_of(LimitedRole(postgres_server, 2)) as pool:
        taken = [await pool.take(), await pool.take()]

        with pytest.raises(StoreUnavailable, match="no connections left"):
            await Session(pool.single()).execute_with_deadline(10, "SELECT")

        for con in taken:
            assert not con.is_closed()
            pool.release(con)


async def test_cancelled_calls_lose_no_connection(postgres_server):
    async with pool_of(LimitedRole(postgres_server, 20)) as pool:

        async def use():
            con = await pool.take()
            try:
                await asyncio.sleep(0)
            finally:
                pool.release(con)

        await asyncio.gather(use(), use())
        tasks = [asyncio.create_task(use()) for _ in range(300)]
        for task in random.Random(1).sample(tasks, 200):
            await asyncio.sleep(0)
            task.cancel()
        await asyncio.wait(tasks)

        taken = await asyncio.gather(*(pool.take() for _ in range(SIZE)))
        assert len(set(taken)) == SIZE
        for con in taken:
            pool.release(con)


async def test_a_lasting_refusal_is_logged_once_and_tried_less_and_less(
    postgres_server, monkeypatch, caplog
):
    monkeypatch.setattr(pool_size, "ASK_AGAIN_S", 0.05)
    role = LimitedRole(postgres_server, 20)
    connect = pool_module.connect
    login_times = []

    async def timed_connect(*args, **named):
        login_times.append(asyncio.get_running_loop().time())
        return await connect(*args, **named)

    pool = Pool(Target(role.url), 2)
    pool.release(await pool.take())
    postgres_server.sql(f"ALTER ROLE {role.name} NOLOGIN")
    monkeypatch.setattr(pool_module, "connect", timed_connect)

    while len(login_times) < 6:
        await keep_busy(pool, 3)
    await pool.close()

    assert login_times[5] - login_times[4] > 0.7
    assert caplog.text.count("refuses the login") == 1


async def test_slow_logins_run_together_and_delay_no_call(postgres_server, monkeypatch):
    logins = []

    async def never_connect(*_, **__):
        logins.append(asyncio.current_task())
        await asyncio.Event().wait()

    async with pool_of(LimitedRole(postgres_server, 20)) as pool:
        pool.release(await pool.take())
        monkeypatch.setattr(pool_module, "connect", never_connect)

        await keep_busy(pool)

        assert len(logins) == SIZE - 1
    assert all(login.cancelled() for login in logins)
