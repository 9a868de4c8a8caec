"""Who is seen to live, and what must never pass for a death; rings between nodes."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from multiprocessing.connection import Connection
from typing import Any

import asyncpg
import pytest

from everbell.domain.errors import StoreError
from everbell.stores.postgres import PostgresStore, presence
from everbell.stores.postgres.liveness import CONFIRM_S
from everbell.stores.postgres.presence import GRACE_S, key_of
from support.contracts.making import NOW, SEC, add_job, claimed, node
from support.contracts.processes import SPAWN, assign_together, beat_until_killed, race
from support.eventually import eventually
from support.servers.postgres_server import PostgresServer

pytestmark = pytest.mark.requires("postgres")

LOOK_S = 0.05
PRESENCES = "SELECT pid FROM pg_stat_activity WHERE application_name LIKE 'everbell%(presence)'"
Opener = Callable[..., Awaitable[PostgresStore]]


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    """A server that may be stopped, and whose sessions are only ours."""
    made = PostgresServer()
    yield made
    made.close()


@pytest.fixture
async def url(server: PostgresServer) -> AsyncIterator[str]:
    async with server.empty_store() as address:
        yield address


@pytest.fixture
async def opened(url: str) -> AsyncIterator[Opener]:
    """Opens stores that are nodes already, if they are given a name."""
    async with contextlib.AsyncExitStack() as stack:

        async def open_(name: str = "", address: str = url) -> PostgresStore:
            store = await PostgresStore.open(address, connections=2)
            stack.push_async_callback(store.close)
            if name:
                await be(store, name)
            return store

        yield open_


async def be(store: PostgresStore, name: str, lease: int = NOW + 3600 * SEC) -> None:
    """Be a node that is watched."""
    assert (await store.heartbeat(node(name, lease=lease))).accepted
    await eventually(lambda: store.presence.key(name) is not None, within_s=10)
    assert (await store.heartbeat(node(name, lease=lease))).accepted


async def deaths(store: PostgresStore, for_s: float) -> list[str]:
    """Look for deaths as often as an eager node; return who was declared dead."""
    now = asyncio.get_running_loop().time
    begun, found = now(), list[str]()
    while now() - begun < for_s:
        with contextlib.suppress(StoreError):
            found += await store.declare_dead(NOW)
        await asyncio.sleep(LOOK_S)
    return found


async def first_death(store: PostgresStore, for_s: float = 20.0, now_us: int = NOW) -> float:
    """Return after how many seconds a death was seen; the leases are of an hour."""
    now = asyncio.get_running_loop().time
    begun = now()
    while now() - begun < for_s:
        if await store.declare_dead(now_us):
            return now() - begun
        await asyncio.sleep(LOOK_S)
    raise AssertionError("nobody died")


@contextlib.contextmanager
def process(url: str, name: str) -> Iterator[tuple[Any, Connection]]:
    """A node in a separate process that other nodes see as alive."""
    here, there = SPAWN.Pipe()
    child = SPAWN.Process(target=beat_until_killed, args=(url, name, there))
    child.start()
    try:
        assert here.poll(120)
        assert here.recv() == name
        yield child, here
    finally:
        if child.is_alive():
            child.kill()
        child.join(10)


async def sessions(url: str, also: str = "") -> list[int]:
    """Return the server's processes of presences; ``also`` is a clause of the query."""
    admin = await asyncpg.connect(url)
    try:
        return [row[0] for row in await admin.fetch(PRESENCES + also)]
    finally:
        await admin.close()


# --- the first heartbeat ---------------------------------------------------------------------


async def test_a_node_is_watched_from_its_first_heartbeat(
    opened: Opener, con: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(presence, "HOLD_WAIT_S", 60.0)
    store = await opened()
    for name in ("n1", "rejoined"):
        await store.heartbeat(node(name))
        assert store.presence.key(name) == key_of(name)
        assert await con.fetchval("SELECT presence FROM nodes WHERE id = $1", name) == key_of(name)


async def test_a_session_that_opens_late_does_not_lock_the_row_of_its_node(
    opened: Opener, con: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A heartbeat or ``declare_dead`` at that moment would skip the row."""
    store, may_connect = await opened(), asyncio.Event()
    connect = store.presence._connect

    async def connect_late() -> Any:
        await may_connect.wait()
        return await connect()

    monkeypatch.setattr(store.presence, "_connect", connect_late)
    assert (await store.heartbeat(node("n1"))).accepted
    store.wakeups().listen(lambda: None)
    may_connect.set()
    await eventually(
        lambda: store.presence._listening, within_s=10
    )  # the last step of opening the session
    assert await con.fetchval("SELECT presence FROM nodes") is None
    await store.heartbeat(node("n1"))
    assert await con.fetchval("SELECT presence FROM nodes") == key_of("n1")


# --- deaths ----------------------------------------------------------------------------------


@pytest.mark.parametrize("now_us", [NOW, 0], ids=["old node", "new node that lets no lease expire"])
async def test_a_killed_process_is_noticed_long_before_its_lease_is_over(
    url: str, opened: Opener, now_us: int
) -> None:
    watching = await opened("n1")
    job = await add_job(watching)
    with process(url, "n2") as (child, _):
        run = await claimed(watching, job, "n2")
        assert await deaths(watching, GRACE_S + 0.1) == []
        assert await watching.orphans(NOW, 9) == []
        os.kill(child.pid, signal.SIGKILL)
        assert await first_death(watching, now_us=now_us) >= CONFIRM_S
        assert await watching.orphans(NOW, 9) == [run]
        found = {it.id: (it.state, it.lease_until_us) for it in await watching.list_nodes()}
        assert found["n2"] == ("dead", NOW)
        assert found["n1"][0] == "up"
        assert await watching.declare_dead(NOW) == []


async def test_a_paused_process_is_alive_until_its_lease_is_over(url: str, opened: Opener) -> None:
    watching = await opened("n1")
    with process(url, "n2") as (child, _):
        os.kill(child.pid, signal.SIGSTOP)
        assert await deaths(watching, GRACE_S + 1.0) == []
        os.kill(child.pid, signal.SIGCONT)


async def test_a_node_that_never_had_a_session_lives_by_its_lease(opened: Opener) -> None:
    watching, other = await opened("n1"), await opened()
    await other.presence.close()
    await other.heartbeat(node("n2", lease=NOW + 5))
    assert other.presence.key("n2") is None
    assert await deaths(watching, GRACE_S + 1.0) == []
    assert await watching.declare_dead(NOW + 6) == ["n2"]


async def test_a_lease_that_is_over_is_seen_without_a_session(opened: Opener) -> None:
    store = await opened()
    await store.heartbeat(node("n2", lease=NOW + 5))
    assert await store.declare_dead(NOW + 5) == []
    assert await store.declare_dead(NOW + 6) == ["n2"]


async def test_a_node_that_leaves_is_let_go_and_not_dead(opened: Opener, url: str) -> None:
    watching, leaving = await opened("n1"), await opened("n2")
    await leaving.leave("n2", NOW)
    await eventually(lambda: leaving.presence.key("n2") is None, within_s=10)
    assert leaving.unseen_s == 0.0
    assert await deaths(watching, GRACE_S + 0.6) == []
    await leaving.close()
    await leaving.close()
    assert len(await sessions(url)) == 1


async def test_a_node_that_rejoins_is_watched_under_its_new_id(opened: Opener) -> None:
    watching, other = await opened("n1"), await opened("n2")
    await asyncio.sleep(GRACE_S)
    await watching.declare_dead(NOW + 3601 * SEC)
    assert not (await other.heartbeat(node("n2"))).accepted
    await watching.presence.close()
    watching = await opened("n1b")
    await be(other, "n3")
    assert other.presence.key("n2") is None
    assert await deaths(watching, GRACE_S + 0.1) == []
    await other.presence.close()
    assert await first_death(watching)


# --- nodes that are alive ------------------------------------------------------------------------


async def test_no_node_is_declared_dead_when_the_server_restarts(
    server: PostgresServer, url: str, opened: Opener
) -> None:
    nodes = {f"n{number}": await opened(f"n{number}") for number in range(3)}
    with process(url, "p1"):
        assert await deaths(nodes["n0"], GRACE_S + 0.1) == []
        for mode, away_s in (("immediate", 1.5), ("fast", 0.0)):
            await asyncio.to_thread(server.stop, mode)
            await asyncio.sleep(away_s)
            await eventually(
                lambda: all(it.presence.key(name) is None for name, it in nodes.items()),
                within_s=10,
            )
            if away_s:
                assert all(it.unseen_s > 0.1 for it in nodes.values())
            await asyncio.to_thread(server.start)
            looks = (deaths(it, GRACE_S + 1.2) for it in nodes.values())
            assert await asyncio.gather(*looks) == [[]] * 3
            assert all(it.presence.key(name) for name, it in nodes.items())
            assert all(it.unseen_s == 0.0 for it in nodes.values())
        assert {it.state for it in await nodes["n0"].list_nodes()} == {"up"}
    assert await first_death(nodes["n0"])


async def test_no_node_is_declared_dead_when_its_session_is_terminated(
    url: str, opened: Opener
) -> None:
    watching = await opened("n1")
    [own] = await sessions(url)
    other = await opened("n2")
    assert await deaths(watching, GRACE_S + 0.1) == []
    admin = await asyncpg.connect(url)
    for _ in range(4):
        await admin.execute(
            f"SELECT pg_terminate_backend(pid) FROM ({PRESENCES}) x WHERE pid <> $1".replace(
                "$1", str(own)
            )
        )
        assert await deaths(watching, 0.5) == []
    await admin.close()
    await eventually(
        lambda: other.presence.key("n2") is not None and other.unseen_s == 0.0, within_s=10
    )
    assert (await other.heartbeat(node("n2", lease=NOW + 3600 * SEC))).accepted


async def test_no_node_is_declared_dead_when_it_cannot_reconnect(
    server: PostgresServer, opened: Opener
) -> None:
    name = server.new_database()
    server.sql(f"CREATE ROLE few LOGIN; ALTER DATABASE {name} OWNER TO few")
    url = server.url(name)
    watching = await opened("n1", url)
    rights = "GRANT ALL ON ALL {} IN SCHEMA everbell TO few"
    server.sql("GRANT ALL ON SCHEMA everbell TO few", name)
    for kind in ("TABLES", "SEQUENCES", "FUNCTIONS"):
        server.sql(rights.format(kind), name)
    other = await opened("n2", server.url(name, "few"))
    assert await deaths(watching, GRACE_S + 0.1) == []
    server.sql("ALTER ROLE few NOLOGIN")
    admin = await asyncpg.connect(url)
    await admin.execute(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'few'"
        " AND application_name LIKE 'everbell%(presence)'"
    )
    await admin.close()
    assert await deaths(watching, 1.5) == []
    # It said so by another connection, and lives by its lease until it can come back.
    assert other.unseen_s < 0.25
    assert (await other.heartbeat(node("n2", lease=NOW + 3600 * SEC))).accepted
    assert await deaths(watching, 0.6) == []
    server.sql("ALTER ROLE few LOGIN")
    await eventually(lambda: other.presence.key("n2") is not None, within_s=10)


async def test_a_new_node_waits_before_it_declares_other_nodes_dead(
    url: str, opened: Opener
) -> None:
    with process(url, "n2") as (child, _):
        os.kill(child.pid, signal.SIGKILL)
        child.join()
        watching = await opened("n1")
        assert await deaths(watching, GRACE_S / 2) == []
        assert await first_death(watching)


async def test_a_node_that_lost_its_session_waits_before_it_declares_other_nodes_dead(
    url: str, opened: Opener
) -> None:
    watching = await opened("n1")
    [own] = await sessions(url)
    with process(url, "n2") as (child, _):
        await asyncio.sleep(GRACE_S)
        admin = await asyncpg.connect(url)
        await admin.execute(f"SELECT pg_terminate_backend({own})")
        await admin.close()
        os.kill(child.pid, signal.SIGKILL)
        assert await deaths(watching, GRACE_S / 2) == []
        assert await first_death(watching)


async def test_looks_with_a_gap_are_not_taken_for_one(url: str, opened: Opener) -> None:
    watching = await opened("n1")
    with process(url, "n2") as (child, _):
        await deaths(watching, GRACE_S + 0.1)
        os.kill(child.pid, signal.SIGKILL)
        child.join()
        assert await watching.declare_dead(NOW) == []
        await asyncio.sleep(2.2)
        begun = time.monotonic()
        assert await watching.declare_dead(NOW) == []
        await first_death(watching)
        assert time.monotonic() - begun >= CONFIRM_S


async def test_two_that_see_a_death_declare_it_once(url: str, opened: Opener) -> None:
    one, two = await opened("n1"), await opened("n2")
    with process(url, "n3") as (child, _):
        await asyncio.sleep(GRACE_S)
        os.kill(child.pid, signal.SIGKILL)
        found = await asyncio.gather(deaths(one, 3.0), deaths(two, 3.0))
        assert found[0] + found[1] == ["n3"]


# --- rings -----------------------------------------------------------------------------------


async def test_other_nodes_receive_a_notification_but_its_sender_does_not(opened: Opener) -> None:
    stores = [await opened(f"n{number}") for number in range(3)]
    heard = [0, 0, 0]

    def count(number: int) -> None:
        heard[number] += 1

    bells = [store.wakeups() for store in stores]
    for number, bell in enumerate(bells):
        bell.listen(partial(count, number))
    await eventually(lambda: all(store.presence._listening for store in stores), within_s=10)
    await bells[0].notify()
    await eventually(lambda: heard[1:] == [1, 1], within_s=10)
    await bells[1].notify()
    # Each session is notified separately, in any order.
    await eventually(lambda: sum(heard) == 4, within_s=10)
    assert heard == [1, 1, 2]
    await bells[2].close()
    await bells[0].notify()
    await eventually(lambda: heard[1] == 2, within_s=10)
    assert heard == [1, 2, 2]


async def test_nodes_receive_notifications_from_clients_that_are_not_nodes(opened: Opener) -> None:
    listening, tool = await opened(), await opened()
    heard: list[int] = []
    listening.wakeups().listen(lambda: heard.append(1))
    await eventually(lambda: listening.presence._listening, within_s=10)
    await tool.wakeups().notify()
    await eventually(lambda: heard == [1], within_s=10)


async def test_bells_outlast_a_restart_and_never_fail(
    server: PostgresServer, opened: Opener
) -> None:
    one, two = await opened("n1"), await opened("n2")
    heard: list[int] = []
    bell = two.wakeups()
    bell.listen(lambda: heard.append(1))
    await eventually(lambda: two.presence._listening, within_s=10)
    await asyncio.to_thread(server.stop)
    await one.wakeups().notify()
    assert heard == []
    await asyncio.to_thread(server.start)
    # Notifications during the restart were lost: one replaces them.
    await eventually(lambda: heard == [1], within_s=10)
    await eventually(lambda: one.presence.key("n1") is not None, within_s=10)
    for _ in range(50):
        await one.wakeups().notify()
        await asyncio.sleep(0.02)
        if len(heard) > 1:
            break
    assert len(heard) > 1
    await bell.close()
    await bell.notify()


# --- races -----------------------------------------------------------------------------------


async def test_of_processes_that_assign_one_is_followed_by_each(url: str, opened: Opener) -> None:
    store = await opened()
    assert sorted(await race(url, assign_together)) == list(range(1, 11))
    found = await store.get_assignment()
    assert found.epoch == 10
    assert len(set(found.owners)) == 1
    assert len(found.owners) == 1024
