"""Nodes' own rqlite processes: they found a cluster together, and come back after faults."""

from __future__ import annotations

import asyncio
import shutil
import signal
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from everbell.config.addresses import CLUSTER_USER, RqliteAddress
from everbell.config.schema import Cluster, ClusterTls
from everbell.domain.errors import ConfigError, ConflictError, StoreCorrupt, StoreUnavailable
from everbell.stores.rqlite import Client, RqliteStore, server
from everbell.stores.rqlite.disk import CHECK_S
from everbell.stores.rqlite.replay import Replay
from everbell.stores.rqlite.server import Server
from everbell.telemetry.clock import SystemClock, SystemEntropy
from support.contracts import making
from support.contracts.making import NOW
from support.processes.free_ports import free_port
from support.processes.nodes import until
from support.servers.certificates import make_certificates
from support.servers.rqlite_cluster import PROGRAM

pytestmark = [pytest.mark.requires("rqlite"), pytest.mark.slow, pytest.mark.timeout(240)]
# A statement is sent again if the leader changes, so all of them can be repeated.
TABLE = "CREATE TABLE IF NOT EXISTS t (i INTEGER PRIMARY KEY)"
PASSWORD = "a shared password"
AUTHORITY = b"a shared secret" * 3


class Place:
    """A machine of a cluster: its directory and ports."""

    def __init__(
        self, directory: Path, members: tuple[str, ...], address: str, **more: Any
    ) -> None:
        self.directory = directory
        self.port = free_port()
        given = {"authority": AUTHORITY, **more}
        self.settings = Cluster(members=members, address=address, program=str(PROGRAM))
        self.new_server: Callable[[], Server] = lambda: Server(
            self.settings, directory, SystemClock(),
            name=address, port=self.port, password=PASSWORD, **given,
        )  # fmt: skip
        self.server = self.new_server()

    @asynccontextmanager
    async def client(self, patience_s: float = 60) -> AsyncIterator[Client]:
        address = RqliteAddress(
            nodes=(f"http://127.0.0.1:{self.port}",), username=CLUSTER_USER, password=PASSWORD
        )
        client = Client(address, SystemClock(), SystemEntropy(), patience_s=patience_s)
        try:
            yield client
        finally:
            await client.close()

    async def ready(self) -> None:
        async with self.client() as client:
            await self.server.wait_for_leader(client)

    async def sql(self, text: str) -> list[tuple[Any, ...]]:
        await self.ready()
        async with self.client() as client:
            if text.startswith("SELECT"):
                [found] = await client.query([[text]], level="strong")
            else:
                [found] = await client.execute([[text]])
        assert not found.error, found.error
        return found.rows()


@pytest.fixture
async def places(tmp_path: Path) -> AsyncIterator[list[Place]]:
    members = tuple(f"127.0.0.1:{free_port()}" for _ in range(3))
    made = [Place(tmp_path / str(n), members, address) for n, address in enumerate(members)]
    yield made
    for place in made:
        await place.server.stop()


@pytest.fixture
async def alone(tmp_path: Path) -> AsyncIterator[Place]:
    address = f"127.0.0.1:{free_port()}"
    place = Place(tmp_path, (address,), address)
    yield place
    await place.server.stop()


async def test_nodes_found_a_cluster_together_and_one_that_lost_its_disk_rejoins(
    places: list[Place],
) -> None:
    first, second, third = places
    await first.server.start()
    async with first.client(0.3) as client:
        with pytest.raises(StoreUnavailable):
            await client.query([["SELECT 1"]])
    await asyncio.gather(second.server.start(), third.server.start())
    await second.sql(TABLE)
    await third.sql("REPLACE INTO t VALUES (7)")
    # As if it had `Bootstrap: true`: it must not found a second, empty cluster.
    await first.server.stop()
    shutil.rmtree(first.directory)
    first.server = first.new_server()
    await first.server.start()
    assert await first.sql("SELECT i FROM t") == [(7,)]
    # Its process is killed: it is started again, and the others continue.
    assert first.server._process is not None
    first.server._process.send_signal(signal.SIGKILL)
    await second.sql("REPLACE INTO t VALUES (8)")
    assert await first.sql("SELECT count(*) FROM t") == [(2,)]


async def test_a_cluster_without_a_majority_reports_that_it_has_no_leader(
    places: list[Place],
) -> None:
    first, *others = places
    await asyncio.gather(*(place.server.start() for place in places))
    await first.ready()
    await asyncio.gather(*(place.server.stop() for place in others))
    async with first.client() as client:
        while (found := await client.replication()).leader:
            await asyncio.sleep(0.05)
    assert found.may_fail == 0
    assert len(found.members) == 3
    assert len(found.unreachable) == 2


async def test_only_a_node_with_the_same_secret_can_join_later(
    places: list[Place], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    await asyncio.gather(*(place.server.start() for place in places))
    await places[0].sql(TABLE)
    address = f"127.0.0.1:{free_port()}"
    members = (*places[0].settings.members, address)
    stranger = Place(tmp_path / "stranger", members, address, authority=b"another secret")
    await stranger.server.start()
    try:
        async with stranger.client(0.1) as client:
            waiting = asyncio.create_task(stranger.server.wait_for_leader(client))
            await asyncio.to_thread(until, lambda: "copy theirs here" in caplog.text, 20, "a hint")
            assert waiting.cancel()
    finally:
        await stranger.server.stop()
    shutil.rmtree(stranger.directory)
    friend = Place(tmp_path / "friend", members, address)
    await friend.server.start()
    try:
        assert await friend.sql("SELECT count(*) FROM t") == [(0,)]
    finally:
        await friend.server.stop()


async def test_a_second_node_in_the_same_directory_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "LOCK_S", 0.2)
    address = f"127.0.0.1:{free_port()}"
    place = Place(tmp_path, (address,), address)
    await place.server.start()
    try:
        await place.sql(TABLE)
        second = place.new_server()
        with pytest.raises(ConflictError, match="another node uses"):
            await second.start()
        await second.stop()
        assert await place.sql("SELECT count(*) FROM t") == [(0,)]
    finally:
        await place.server.stop()


async def test_a_missing_program_is_reported_with_the_way_to_install_it(tmp_path: Path) -> None:
    address = "127.0.0.1:7071"
    place = Place(tmp_path, (address,), address)
    place.settings = Cluster(members=(address,), address=address, program="no-such-program")
    with pytest.raises(ConfigError, match="not installed") as caught:
        await place.new_server().start()
    assert "rqlite 10 from https://github.com/rqlite/rqlite/releases" in caught.value.hint


async def test_a_port_in_use_ends_the_start_with_the_reason(
    alone: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "RESTART_MIN_S", 0.01)
    with socket.create_server(("127.0.0.1", int(alone.settings.address.rpartition(":")[2]))):
        await alone.server.start()
        with pytest.raises(ConfigError, match="address already in use"):
            await alone.ready()


async def start_script(place: Place, line: str) -> None:
    program = place.directory / "rqlited"
    program.write_text(f"#!/bin/sh\n{line}\n")
    program.chmod(0o700)
    place.settings = replace(place.settings, program="./rqlited")
    place.server = place.new_server()
    await place.server.start()


@pytest.mark.parametrize(
    ("version", "flag", "warning"),
    [
        ("8.26.8", "-raft-timeout", "needs a slow workaround"),
        ("8.43.4", "-raft-timeout", "power loss"),
        ("9.3.19", "-raft-timeout", "power loss"),
        ("9.4.5", "-raft-timeout", ""),
        ("10.2.7", "-raft-heartbeat-timeout", ""),
        ("11.0.0", "-raft-heartbeat-timeout", "is rqlite 11, but Everbell supports 8 to 10"),
    ],
)
async def test_flags_and_warnings_depend_on_the_version(
    alone: Place, caplog: pytest.LogCaptureFixture, version: str, flag: str, warning: str
) -> None:
    await start_script(alone, f"echo rqlited v{version} linux amd64")
    said = [one.getMessage() for one in caplog.records if one.levelname == "WARNING"]
    assert [warning in one for one in said] == [True] * bool(warning)
    assert {"-raft-timeout", "-raft-heartbeat-timeout"} & {*alone.server.options()} == {flag}


@pytest.mark.parametrize(
    ("version", "has_flag"), [("8.29.5", False), ("8.30.0", True), ("10.0.0", True)]
)
async def test_statistics_are_switched_off_in_versions_that_collect_them(
    alone: Place, version: str, *, has_flag: bool
) -> None:
    await start_script(alone, f"echo rqlited v{version} linux amd64")
    assert ("-auto-optimize-int 0h" in " ".join(alone.server.options())) == has_flag


async def test_a_refused_flag_is_named(alone: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "RESTART_MIN_S", 0.01)
    await start_script(alone, f'[ "$1" = -version ] || set -- -renamed; exec {PROGRAM} "$@"')
    with pytest.raises(ConfigError, match="not defined: -renamed") as caught:
        await alone.ready()
    assert "rqlite 10" in caught.value.hint


@pytest.mark.parametrize("text", ["x'41'", " X'' \n"])
async def test_a_text_that_looks_like_a_blob_stays_text(alone: Place, text: str) -> None:
    await alone.server.start()
    await alone.ready()
    async with alone.client() as client:
        store = await RqliteStore.open(client)
        await store.heartbeat(replace(making.node("n1"), name=text))
        assert await store.drain(text, text, NOW)
        assert [(one.name, one.drained) for one in await store.list_nodes()] == [(text, text)]

        def copy_blob(sql: Any) -> None:  # its guard compares with the text X'41'
            [(blob,)] = sql.execute("SELECT b FROM blobs").fetchall()
            sql.execute("INSERT INTO blobs VALUES (?)", (blob,))

        await client.execute([["CREATE TABLE blobs (b BLOB); INSERT INTO blobs VALUES (x'41')"]])
        await Replay(client).call(copy_blob)
    assert await alone.sql("SELECT b FROM blobs") == [(b"A",), (b"A",)]


async def test_a_node_that_has_learned_of_its_removal_says_so(
    alone: Place, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "WAIT_LOG_S", 0.1)
    (alone.directory / "cluster").mkdir()
    (alone.directory / "cluster/rqlited.log").write_text(
        "[WARN]  not part of stable configuration, aborting election\nLeader is now unknown\n"
    )
    waiting = asyncio.create_task(alone.ready())
    await asyncio.to_thread(until, lambda: "restart it to join" in caplog.text, 20, "a hint")
    waiting.cancel()
    await asyncio.wait([waiting])


async def test_each_start_makes_a_new_certificate_and_requests_need_the_login(alone: Place) -> None:
    seen = set()
    for _ in range(2):
        await alone.server.stop()
        await alone.server.start()
        await alone.sql(TABLE)
        seen.add((alone.directory / "cluster/node.pem").read_text())
    assert len(seen) == 2
    address = RqliteAddress(nodes=(f"http://127.0.0.1:{alone.port}",))
    stranger = Client(address, SystemClock(), SystemEntropy())
    with pytest.raises(ConfigError, match="refused the login"):
        await RqliteStore.open(stranger)


async def test_nodes_can_use_their_own_certificates(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("LD_PRELOAD", raising=False)  # `make test-dates` can't shift rqlite's clock
    make_certificates(tmp_path)
    tls = ClusterTls(ca="ca.pem", cert="server.pem", key="server.key")
    members = tuple(f"localhost:{free_port()}" for _ in range(2))
    both = [Place(tmp_path, members, one, authority=one.encode()) for one in members]
    try:
        for place in both:
            place.settings = replace(place.settings, tls=tls, directory=str(place.port))
            place.server = place.new_server()
            await place.server.start()
        await both[0].sql(TABLE)
        assert await both[1].sql("SELECT count(*) FROM t") == [(0,)]
    finally:
        for place in both:
            await place.server.stop()


async def test_a_file_that_is_not_a_database_is_not_executed(alone: Place) -> None:
    await alone.server.start()
    await alone.sql(TABLE)
    async with alone.client() as client:
        with pytest.raises(StoreCorrupt, match="not an SQLite database"):
            await client.upload(b"DROP TABLE t;")
    assert await alone.sql("SELECT count(*) FROM t") == [(0,)]


async def test_a_failed_snapshot_loses_no_change(alone: Place) -> None:
    home = alone.directory / "cluster"

    async def snapshot() -> None:
        await asyncio.sleep(5 * CHECK_S)
        async with alone.client() as client:
            with suppress(StoreUnavailable):
                await client.download(alone.directory / "copy")  # begins with a snapshot
        (alone.directory / "copy").unlink(missing_ok=True)

    await alone.server.start()
    await alone.sql(TABLE)
    await snapshot()
    await alone.sql("REPLACE INTO t VALUES (7)")
    async with alone.client() as client:
        await client.remove_member("gone")  # Raft refuses a snapshot right after this
    await snapshot()
    assert "cannot take snapshot now" in (home / "rqlited.log").read_text()
    await alone.sql("CREATE TABLE IF NOT EXISTS later (i)")
    await snapshot()
    await alone.server.stop()
    await alone.server.start()
    assert await alone.sql("SELECT i FROM t") == [(7,)]


async def test_a_missing_member_stays_listed_until_its_removal_has_worked(
    alone: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(_name: str) -> None:
        raise StoreUnavailable("no leader", hint="try again")

    await alone.server.start()
    await alone.ready()
    async with alone.client() as client:
        store = await RqliteStore.open(client, has_members=True)
        for number in (1, 2):
            node = replace(making.node(f"n{number}"), name="gone", heartbeat_us=NOW + number)
            await store.heartbeat(node)
            await store.leave(node.id, NOW + number)
        assert await store.prune_nodes(2 * NOW) == 1
        monkeypatch.setattr(client, "remove_member", refuse)
        with pytest.raises(StoreUnavailable):
            await store.remove_node("n2", NOW)
        assert [node.id for node in await store.list_nodes()] == ["n2"]


@pytest.mark.parametrize(("seconds", "shown"), [(None, "250ms"), (0.1, "100ms"), (5.0, "5s")])
async def test_rqlite_runs_with_the_chosen_election_time(
    alone: Place, seconds: float | None, shown: str
) -> None:
    if seconds is not None:
        alone.settings = replace(alone.settings, election_timeout=seconds)
    alone.server = alone.new_server()
    await alone.server.start()
    await alone.sql(TABLE)
    async with alone.client() as client, client._call("GET", "/status?key=store") as reply:
        status = await reply.json()
    assert status["heartbeat_timeout"] == shown
    assert status["election_timeout"] == shown


@pytest.mark.parametrize("seconds", [1e-9, 1e9])
async def test_rqlite_accepts_the_limits_of_its_settings(tmp_path: Path, seconds: float) -> None:
    address = f"127.0.0.1:{free_port()}"
    place = Place(tmp_path, (address,), address)
    place.settings = replace(
        place.settings, apply_timeout=seconds, connect_timeout=seconds, snapshot_interval=seconds
    )
    place.server = place.new_server()
    await place.server.start()
    try:
        await place.ready()
    finally:
        await place.server.stop()


async def test_a_replaced_member_is_ready_only_with_the_data(places: list[Place]) -> None:
    first, second, _ = places
    await asyncio.gather(*(place.server.start() for place in places))
    await second.sql(TABLE)
    await first.server.stop()
    shutil.rmtree(first.directory)
    # These changes arrive at once, but take a while to apply.
    numbers = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 300000)"
    for number in range(8):
        await second.sql(f"REPLACE INTO t {numbers} SELECT max(i) + {number} FROM n")

    first.server = first.new_server()
    await first.server.start()
    await first.ready()

    async with first.client() as client:
        count = [["SELECT count(*) FROM t"]]
        [own_copy] = await client._send("/db/query?level=none", count, stores=False)
    assert own_copy.rows() == [(8,)]


@pytest.mark.parametrize(("nodes_up", "may_fail"), [("ab", 0), ("abc", 1)])
async def test_a_member_is_a_reserve_only_when_its_node_is_up(
    alone: Place, monkeypatch: pytest.MonkeyPatch, nodes_up: str, may_fail: int
) -> None:
    await alone.server.start()
    await alone.ready()
    async with alone.client() as client:
        three = replace(await client.replication(), members=tuple("abc"), unreachable=())
        monkeypatch.setattr(client, "replication", lambda: asyncio.sleep(0, three))
        store = await RqliteStore.open(client, has_members=True)
        for name in nodes_up:
            node = making.node(name, lease=2 * client.clock.now_us())
            await store.heartbeat(replace(node, name=name))

        replication = await store.replication()

    assert replication.may_fail == may_fail
