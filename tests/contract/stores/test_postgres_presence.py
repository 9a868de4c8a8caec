"""How nodes on PostgreSQL notice that another node has died, and how they notify each other.

Each node keeps a *presence* session, which holds a lock and receives notifications. A node whose
lock stays free for ``CONFIRM_S`` is declared dead. For ``GRACE_S`` after its own session has
opened, a node doesn't judge locks, so many tests first wait that long. ``unseen_s`` is for how long
a node has had to fear that it was declared dead.

Waits are in real time. Leases use a made-up time that stays at ``NOW``, so they expire only if a
test passes a later time.
"""

import asyncio
import contextlib
import os
import signal
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from typing import Any

import asyncpg
import pytest

from everbell.domain.cluster.placement import SHARDS
from everbell.domain.errors import StoreError
from everbell.stores.postgres import PostgresStore, presence
from everbell.stores.postgres.liveness import CONFIRM_S, GAP_S
from everbell.stores.postgres.presence import GRACE_S, key_of
from support.contracts.making import NOW, SEC, add_job, claimed, node
from support.contracts.processes import SPAWN, assign_together, beat_until_killed, race
from support.eventually import eventually
from support.servers.postgres_server import PostgresServer

pytestmark = pytest.mark.requires("postgres")

POLL_S = 0.05
PAST_GRACE_S = GRACE_S + 0.1
LEASE_END = NOW + 3600 * SEC
PRESENCES = "FROM pg_stat_activity WHERE application_name LIKE 'everbell%(presence)'"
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
async def open_store(url: str) -> AsyncIterator[Opener]:
    """Opens a store. With a node id, the store also joins as that node."""
    async with contextlib.AsyncExitStack() as stack:

        async def open_(node_id: str = "", address: str = url) -> PostgresStore:
            store = await PostgresStore.open(address, connections=2)
            stack.push_async_callback(store.close)
            if node_id:
                await join_as(store, node_id)
            return store

        yield open_


def holds_lock(store: PostgresStore, node_id: str) -> bool:
    return store.presence.key(node_id) is not None


async def is_heartbeat_accepted(store: PostgresStore, node_id: str, lease: int = LEASE_END) -> bool:
    reply = await store.heartbeat(node(node_id, lease=lease))
    return reply.accepted


async def join_as(store: PostgresStore, node_id: str) -> None:
    """Become a node. The second heartbeat surely stores the key of its lock for other nodes."""
    assert await is_heartbeat_accepted(store, node_id)
    await eventually(lambda: holds_lock(store, node_id), within_s=10)
    assert await is_heartbeat_accepted(store, node_id)


async def deaths_during(store: PostgresStore, seconds: float) -> list[str]:
    """Poll for so long, and return the ids of the nodes that this store has declared dead."""
    until_s, dead = time.monotonic() + seconds, list[str]()
    while time.monotonic() < until_s:
        with contextlib.suppress(StoreError):
            dead += await store.declare_dead(NOW)
        await asyncio.sleep(POLL_S)
    return dead


async def next_deaths(store: PostgresStore, now_us: int = NOW) -> list[str]:
    """Poll until this store declares nodes dead, and return their ids."""
    return await eventually(lambda: store.declare_dead(now_us), within_s=20, poll_s=POLL_S)


@contextlib.contextmanager
def node_process(url: str, node_id: str) -> Iterator[Any]:
    """Run a node in a separate process, with a lease until ``LEASE_END``. Kill it at the end."""
    here, there = SPAWN.Pipe()
    child = SPAWN.Process(target=beat_until_killed, args=(url, node_id, there))
    child.start()
    try:
        assert here.poll(120)
        assert here.recv() == node_id
        yield child
    finally:
        if child.is_alive():
            child.kill()
        child.join(10)


async def fetch_as_admin(url: str, query: str) -> list[Any]:
    admin = await asyncpg.connect(url)
    try:
        return await admin.fetch(query)
    finally:
        await admin.close()


async def presence_pids(url: str) -> list[int]:
    return [row["pid"] for row in await fetch_as_admin(url, f"SELECT pid {PRESENCES}")]


async def terminate_presences(url: str, where: str) -> None:
    await fetch_as_admin(url, f"SELECT pg_terminate_backend(pid) {PRESENCES} AND {where}")


# --- the first heartbeat ---------------------------------------------------------------------


async def test_the_first_heartbeat_under_an_id_stores_the_key_of_its_lock(
    open_store: Opener, con: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(presence, "HOLD_WAIT_S", 60.0)  # enough time to connect on a busy machine
    store = await open_store()

    for node_id in ("n1", "rejoined"):
        await store.heartbeat(node(node_id))

        assert store.presence.key(node_id) == key_of(node_id)
        stored_key = await con.fetchval("SELECT presence FROM nodes WHERE id = $1", node_id)
        assert stored_key == key_of(node_id)


async def test_a_session_that_opens_late_leaves_storing_its_key_to_the_next_heartbeat(
    open_store: Opener, con: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its write would lock the node's row, which a heartbeat or ``declare_dead`` would skip."""
    store, may_connect = await open_store(), asyncio.Event()
    connect = store.presence._connect

    async def connect_late() -> Any:
        await may_connect.wait()
        return await connect()

    monkeypatch.setattr(store.presence, "_connect", connect_late)
    assert (await store.heartbeat(node("n1"))).accepted

    # The session opens after the first heartbeat. Listening is the last step of opening it.
    store.wakeups().listen(lambda: None)
    may_connect.set()
    await eventually(lambda: store.presence._listening, within_s=10)
    assert await con.fetchval("SELECT presence FROM nodes") is None

    await store.heartbeat(node("n1"))
    assert await con.fetchval("SELECT presence FROM nodes") == key_of("n1")


# --- deaths ----------------------------------------------------------------------------------


@pytest.mark.parametrize("now_us", [NOW, 0], ids=["old node", "new node that lets no lease expire"])
async def test_a_killed_process_is_noticed_long_before_its_lease_is_over(
    url: str, open_store: Opener, now_us: int
) -> None:
    watcher = await open_store("n1")
    job = await add_job(watcher)
    with node_process(url, "n2") as child:
        # While n2 lives, it keeps its run.
        run = await claimed(watcher, job, "n2")
        assert await deaths_during(watcher, PAST_GRACE_S) == []
        assert await watcher.orphans(NOW, 9) == []

        # After a kill, it is declared dead, but not before its free lock is confirmed.
        os.kill(child.pid, signal.SIGKILL)
        killed_at_s = time.monotonic()
        assert await next_deaths(watcher, now_us) == ["n2"]
        assert time.monotonic() - killed_at_s >= CONFIRM_S

        # Its lease has ended, its run can be taken over, and its death is reported only once.
        assert await watcher.orphans(NOW, 9) == [run]
        nodes = {listed.id: listed for listed in await watcher.list_nodes()}
        assert nodes["n2"].state == "dead"
        assert nodes["n2"].lease_until_us == NOW
        assert nodes["n1"].state == "up"
        assert await watcher.declare_dead(NOW) == []


async def test_a_paused_process_is_alive_until_its_lease_is_over(
    url: str, open_store: Opener
) -> None:
    watcher = await open_store("n1")
    with node_process(url, "n2") as child:
        os.kill(child.pid, signal.SIGSTOP)

        assert await deaths_during(watcher, GRACE_S + 1.0) == []
        os.kill(child.pid, signal.SIGCONT)


async def test_a_node_that_never_had_a_session_lives_by_its_lease(open_store: Opener) -> None:
    watcher, other = await open_store("n1"), await open_store()
    await other.presence.close()

    await other.heartbeat(node("n2", lease=NOW + 5))

    assert not holds_lock(other, "n2")
    assert await deaths_during(watcher, GRACE_S + 1.0) == []
    assert await watcher.declare_dead(NOW + 6) == ["n2"]


async def test_an_expired_lease_is_noticed_even_during_the_grace_period(open_store: Opener) -> None:
    store = await open_store()
    await store.heartbeat(node("n2", lease=NOW + 5))

    assert await store.declare_dead(NOW + 5) == []
    assert await store.declare_dead(NOW + 6) == ["n2"]


async def test_a_node_that_leaves_releases_its_lock_and_is_not_declared_dead(
    open_store: Opener, url: str
) -> None:
    watcher, leaving = await open_store("n1"), await open_store("n2")

    await leaving.leave("n2", NOW)

    await eventually(lambda: not holds_lock(leaving, "n2"), within_s=10)
    assert leaving.unseen_s == 0.0
    assert await deaths_during(watcher, GRACE_S + 0.6) == []

    # Closing its store, even twice, leaves only the watcher's session.
    await leaving.close()
    await leaving.close()
    assert len(await presence_pids(url)) == 1


async def test_a_node_that_rejoins_is_watched_under_its_new_id(open_store: Opener) -> None:
    # The leases of both nodes expire, so n2 is dead and its heartbeat is refused.
    first_watcher, rejoining = await open_store("n1"), await open_store("n2")
    await asyncio.sleep(GRACE_S)
    await first_watcher.declare_dead(LEASE_END + SEC)
    assert not await is_heartbeat_accepted(rejoining, "n2", lease=NOW + 10 * SEC)

    # The first watcher is dead too, so another one replaces it.
    await first_watcher.presence.close()
    watcher = await open_store("n1b")

    # The process of n2 rejoins as n3. It releases the old lock, and counts as alive.
    await join_as(rejoining, "n3")
    assert not holds_lock(rejoining, "n2")
    assert await deaths_during(watcher, PAST_GRACE_S) == []

    # The end of its session is noticed under the new id.
    await rejoining.presence.close()
    assert await next_deaths(watcher) == ["n3"]


# --- nodes that are alive ------------------------------------------------------------------------


async def test_no_node_is_declared_dead_when_the_server_restarts(
    server: PostgresServer, url: str, open_store: Opener
) -> None:
    nodes = {node_id: await open_store(node_id) for node_id in ("n0", "n1", "n2")}

    def lock_holders() -> list[str]:
        return [node_id for node_id, store in nodes.items() if holds_lock(store, node_id)]

    async def stop_server(mode: str, *, down_s: float) -> None:
        await asyncio.to_thread(server.stop, mode)
        await asyncio.sleep(down_s)
        await eventually(lambda: lock_holders() == [], within_s=10)

    async def start_server_and_expect_all_nodes_back() -> None:
        await asyncio.to_thread(server.start)
        polls = [deaths_during(store, GRACE_S + 1.2) for store in nodes.values()]
        assert await asyncio.gather(*polls) == [[], [], []]
        assert lock_holders() == ["n0", "n1", "n2"]
        assert {store.unseen_s for store in nodes.values()} == {0.0}

    with node_process(url, "p1"):
        assert await deaths_during(nodes["n0"], PAST_GRACE_S) == []

        # The server crashes. While it is down, each node knows that it may seem dead.
        await stop_server("immediate", down_s=1.5)
        assert min(store.unseen_s for store in nodes.values()) > 0.1
        await start_server_and_expect_all_nodes_back()

        # The server shuts down cleanly, and starts again at once.
        await stop_server("fast", down_s=0.0)
        await start_server_and_expect_all_nodes_back()
        assert {listed.state for listed in await nodes["n0"].list_nodes()} == {"up"}

    # A real death is still noticed: the end of the block has killed p1.
    assert await next_deaths(nodes["n0"]) == ["p1"]


async def test_no_node_is_declared_dead_when_its_session_is_terminated(
    url: str, open_store: Opener
) -> None:
    watcher = await open_store("n1")
    [watcher_pid] = await presence_pids(url)
    other = await open_store("n2")
    assert await deaths_during(watcher, PAST_GRACE_S) == []

    # n2 loses its session four times. Each pause is long enough to confirm a free lock.
    for _ in range(4):
        await terminate_presences(url, where=f"pid <> {watcher_pid}")
        assert await deaths_during(watcher, CONFIRM_S + 0.1) == []

    # It gets its lock back, and continues.
    await eventually(lambda: holds_lock(other, "n2") and other.unseen_s == 0.0, within_s=10)
    assert await is_heartbeat_accepted(other, "n2")


async def test_no_node_is_declared_dead_when_it_cannot_reconnect(
    server: PostgresServer, open_store: Opener
) -> None:
    # n2 uses its own role, `few`.
    database = server.new_database()
    server.sql(f"CREATE ROLE few LOGIN; ALTER DATABASE {database} OWNER TO few")
    url = server.url(database)
    watcher = await open_store("n1", url)
    server.sql("GRANT ALL ON SCHEMA everbell TO few", database)
    for kind in ("TABLES", "SEQUENCES", "FUNCTIONS"):
        server.sql(f"GRANT ALL ON ALL {kind} IN SCHEMA everbell TO few", database)
    other = await open_store("n2", server.url(database, "few"))
    assert await deaths_during(watcher, PAST_GRACE_S) == []

    # It loses its presence session, and can't open a new one.
    server.sql("ALTER ROLE few NOLOGIN")
    await terminate_presences(url, where="usename = 'few'")
    assert await deaths_during(watcher, 1.5) == []

    # It has cleared its key over another connection, so only its lease counts. Without that, it
    # would have been unseen for all of the 1.5 s.
    assert other.unseen_s < 0.25
    assert await is_heartbeat_accepted(other, "n2")
    assert await deaths_during(watcher, CONFIRM_S + 0.2) == []

    # It takes its lock again once it may log in.
    server.sql("ALTER ROLE few LOGIN")
    await eventually(lambda: holds_lock(other, "n2"), within_s=10)


async def test_a_new_node_waits_before_it_declares_other_nodes_dead(
    url: str, open_store: Opener
) -> None:
    with node_process(url, "n2") as child:
        os.kill(child.pid, signal.SIGKILL)
        child.join()

        watcher = await open_store("n1")

        assert await deaths_during(watcher, GRACE_S / 2) == []
        assert await next_deaths(watcher) == ["n2"]


async def test_a_node_that_lost_its_session_waits_before_it_declares_other_nodes_dead(
    url: str, open_store: Opener
) -> None:
    watcher = await open_store("n1")
    [watcher_pid] = await presence_pids(url)
    with node_process(url, "n2") as child:
        await asyncio.sleep(GRACE_S)

        await terminate_presences(url, where=f"pid = {watcher_pid}")
        os.kill(child.pid, signal.SIGKILL)

        assert await deaths_during(watcher, GRACE_S / 2) == []
        assert await next_deaths(watcher) == ["n2"]


async def test_the_confirmation_of_a_death_starts_again_after_a_gap_between_checks(
    url: str, open_store: Opener
) -> None:
    watcher = await open_store("n1")
    with node_process(url, "n2") as child:
        await deaths_during(watcher, PAST_GRACE_S)
        os.kill(child.pid, signal.SIGKILL)
        child.join()

        # One check finds the lock free, and then the watcher pauses for too long.
        assert await watcher.declare_dead(NOW) == []
        await asyncio.sleep(GAP_S + 0.2)

        # The next check counts as the first one again.
        resumed_at_s = time.monotonic()
        assert await watcher.declare_dead(NOW) == []
        assert await next_deaths(watcher) == ["n2"]
        assert time.monotonic() - resumed_at_s >= CONFIRM_S


async def test_only_one_of_two_watchers_declares_a_death(url: str, open_store: Opener) -> None:
    first, second = await open_store("n1"), await open_store("n2")
    with node_process(url, "n3") as child:
        await asyncio.sleep(GRACE_S)

        os.kill(child.pid, signal.SIGKILL)
        by_first, by_second = await asyncio.gather(
            deaths_during(first, 3.0), deaths_during(second, 3.0)
        )

        assert by_first + by_second == ["n3"]


# --- notifications ---------------------------------------------------------------------------


async def test_other_nodes_receive_a_notification_but_its_sender_does_not(
    open_store: Opener,
) -> None:
    received = {"n0": 0, "n1": 0, "n2": 0}

    def count(node_id: str) -> None:
        received[node_id] += 1

    stores = {node_id: await open_store(node_id) for node_id in received}
    wakeups = {node_id: store.wakeups() for node_id, store in stores.items()}
    for node_id in received:
        wakeups[node_id].listen(partial(count, node_id))
    await eventually(lambda: all(it.presence._listening for it in stores.values()), within_s=10)

    # n0 notifies, and then n1. Each session receives separately, in any order.
    await wakeups["n0"].notify()
    await eventually(lambda: received["n1"] == 1 and received["n2"] == 1, within_s=10)
    await wakeups["n1"].notify()
    await eventually(lambda: sum(received.values()) == 4, within_s=10)
    assert received == {"n0": 1, "n1": 1, "n2": 2}

    # n2 stops listening, so only n1 receives the next notification.
    await wakeups["n2"].close()
    await wakeups["n0"].notify()
    await eventually(lambda: received["n1"] == 2, within_s=10)
    assert received == {"n0": 1, "n1": 2, "n2": 2}


async def test_nodes_receive_notifications_from_clients_that_are_not_nodes(
    open_store: Opener,
) -> None:
    listener, tool = await open_store(), await open_store()
    received: list[str] = []
    listener.wakeups().listen(lambda: received.append("wake up"))
    await eventually(lambda: listener.presence._listening, within_s=10)

    await tool.wakeups().notify()

    await eventually(lambda: received == ["wake up"], within_s=10)


async def test_notifications_work_again_after_a_restart_and_never_raise(
    server: PostgresServer, open_store: Opener
) -> None:
    sender, listener = await open_store("n1"), await open_store("n2")
    received: list[str] = []
    wakeups = listener.wakeups()
    wakeups.listen(lambda: received.append("wake up"))
    await eventually(lambda: listener.presence._listening, within_s=10)

    # While the server is down, a notification is lost without an error.
    await asyncio.to_thread(server.stop)
    await sender.wakeups().notify()
    assert received == []

    # After the restart, the listener is woken once, in place of any that were lost.
    await asyncio.to_thread(server.start)
    await eventually(lambda: received == ["wake up"], within_s=10)

    # New notifications arrive. The first ones may still be lost on a broken connection.
    await eventually(lambda: holds_lock(sender, "n1"), within_s=10)
    for _ in range(50):
        await sender.wakeups().notify()
        await asyncio.sleep(0.02)
        if len(received) > 1:
            break
    assert len(received) > 1

    # Notifying after the close raises no error either.
    await wakeups.close()
    await wakeups.notify()


# --- races -----------------------------------------------------------------------------------


async def test_each_epoch_of_the_shard_assignment_is_won_by_one_process(
    url: str, open_store: Opener
) -> None:
    """Three processes race to store the epochs 1 to 10. Each gives all shards to itself."""
    store = await open_store()

    won_epochs = await race(url, assign_together)

    assert sorted(won_epochs) == [1, 2, 3, 4, 5, 6, 7, 8, 9, 10]
    stored = await store.get_assignment()
    assert stored.epoch == 10
    assert len(set(stored.owners)) == 1, "the assignments of several processes were mixed"
    assert len(stored.owners) == SHARDS
