"""Nodes' own rqlite processes: they form a cluster together, and come back after faults.

Each Everbell node runs one real rqlite process, a *member* of the cluster, through a ``Server``.
The members elect a leader, for which more than half of them must be running.
"""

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
from everbell.system import SystemClock, SystemEntropy
from support.contracts import making
from support.contracts.making import NOW
from support.processes.free_ports import free_port
from support.processes.nodes import until
from support.servers.certificates import make_certificates
from support.servers.rqlite_cluster import PROGRAM

pytestmark = [pytest.mark.requires("rqlite"), pytest.mark.slow, pytest.mark.timeout(240)]
# A statement is sent again if the leader changes, so all of them can be repeated.
CREATE_TABLE = "CREATE TABLE IF NOT EXISTS t (i INTEGER PRIMARY KEY)"
PASSWORD = "a shared password"
AUTHORITY = b"a shared secret" * 3


class Machine:
    """A machine of a cluster: its directory, its ports and its server, which isn't started yet."""

    def __init__(
        self, directory: Path, members: tuple[str, ...], address: str, authority: bytes = AUTHORITY
    ) -> None:
        self.directory = directory
        self.port = free_port()
        self.settings = Cluster(members=members, address=address, program=str(PROGRAM))
        self.new_server: Callable[[], Server] = lambda: Server(
            self.settings, directory, SystemClock(),
            name=address, port=self.port, password=PASSWORD, authority=authority,
        )  # fmt: skip
        self.server = self.new_server()

    async def start_new_server(self, **changed_settings: Any) -> None:
        self.settings = replace(self.settings, **changed_settings)
        self.server = self.new_server()
        await self.server.start()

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
        """Wait until there is a leader, and this member has all data."""
        async with self.client() as client:
            await self.server.wait_for_leader(client)

    async def sql(self, text: str) -> list[tuple[Any, ...]]:
        """Wait until this member is ready, run a statement through it, and return the rows."""
        await self.ready()
        async with self.client() as client:
            if text.startswith("SELECT"):
                [found] = await client.query([[text]], level="strong")
            else:
                [found] = await client.execute([[text]])
        assert not found.error, found.error
        return found.rows()


@pytest.fixture
async def machines(tmp_path: Path) -> AsyncIterator[list[Machine]]:
    """The three machines of a cluster."""
    members = tuple(f"127.0.0.1:{free_port()}" for _ in range(3))
    made = [Machine(tmp_path / str(n), members, address) for n, address in enumerate(members)]
    yield made
    for machine in made:
        await machine.server.stop()


@pytest.fixture
async def alone(tmp_path: Path) -> AsyncIterator[Machine]:
    """The only machine of a cluster."""
    address = f"127.0.0.1:{free_port()}"
    machine = Machine(tmp_path, (address,), address)
    yield machine
    await machine.server.stop()


async def wait_for_log(caplog: pytest.LogCaptureFixture, text: str) -> None:
    await asyncio.to_thread(until, lambda: text in caplog.text, 20, f"the log says {text!r}")


# --- members ---------------------------------------------------------------------------------


async def test_nodes_form_a_cluster_together_and_one_that_lost_its_disk_rejoins(
    machines: list[Machine],
) -> None:
    first, second, third = machines

    # One member alone doesn't answer.
    await first.server.start()
    async with first.client(patience_s=0.3) as client:
        with pytest.raises(StoreUnavailable):
            await client.query([["SELECT 1"]])

    # With the other two, the cluster stores a row.
    await asyncio.gather(second.server.start(), third.server.start())
    await second.sql(CREATE_TABLE)
    await third.sql("REPLACE INTO t VALUES (7)")

    # The first loses its disk. It gets the row back, instead of forming a second, empty cluster.
    await first.server.stop()
    shutil.rmtree(first.directory)
    await first.start_new_server()
    assert await first.sql("SELECT i FROM t") == [(7,)]

    # Its process is killed: it is started again, and the others continue.
    assert first.server._process is not None
    first.server._process.send_signal(signal.SIGKILL)
    await second.sql("REPLACE INTO t VALUES (8)")
    assert await first.sql("SELECT count(*) FROM t") == [(2,)]


async def test_a_cluster_without_a_majority_reports_that_it_has_no_leader(
    machines: list[Machine],
) -> None:
    first, *others = machines
    await asyncio.gather(*(machine.server.start() for machine in machines))
    await first.ready()

    await asyncio.gather(*(machine.server.stop() for machine in others))
    async with first.client() as client:
        while (replication := await client.replication()).leader:
            await asyncio.sleep(0.05)

    assert replication.may_fail == 0
    assert len(replication.members) == 3
    assert len(replication.unreachable) == 2


async def test_only_a_node_with_the_same_secret_can_join_later(
    machines: list[Machine], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    await asyncio.gather(*(machine.server.start() for machine in machines))
    await machines[0].sql(CREATE_TABLE)
    address = f"127.0.0.1:{free_port()}"
    members = (*machines[0].settings.members, address)

    # A fourth machine with another secret keeps waiting, and logs the advice to copy the secret.
    stranger = Machine(tmp_path / "stranger", members, address, authority=b"another secret")
    await stranger.server.start()
    try:
        async with stranger.client(patience_s=0.1) as client:
            waiting = asyncio.create_task(stranger.server.wait_for_leader(client))
            await wait_for_log(caplog, "copy theirs here")
            was_still_waiting = waiting.cancel()
            assert was_still_waiting
    finally:
        await stranger.server.stop()
    shutil.rmtree(stranger.directory)

    # With the same secret, a machine at that address joins and finds the table.
    friend = Machine(tmp_path / "friend", members, address)
    await friend.server.start()
    try:
        assert await friend.sql("SELECT count(*) FROM t") == [(0,)]
    finally:
        await friend.server.stop()


async def test_a_replaced_member_is_ready_only_with_the_data(machines: list[Machine]) -> None:
    first, second, _ = machines
    await asyncio.gather(*(machine.server.start() for machine in machines))
    await second.sql(CREATE_TABLE)
    await first.server.stop()
    shutil.rmtree(first.directory)
    # These eight changes arrive at once, but take a while to apply.
    numbers = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 300000)"
    for number in range(8):
        await second.sql(f"REPLACE INTO t {numbers} SELECT max(i) + {number} FROM n")

    await first.start_new_server()
    await first.ready()

    async with first.client() as client:
        count = [["SELECT count(*) FROM t"]]
        # At the level `none`, a member reads its own copy instead of asking the leader.
        [own_copy] = await client._send("/db/query?level=none", count, stores=False)
    assert own_copy.rows() == [(8,)]


async def test_a_node_that_has_learned_of_its_removal_says_so(
    alone: Machine, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "WAIT_LOG_S", 0.1)
    (alone.directory / "cluster").mkdir()
    # This is what rqlite logs after its removal.
    (alone.directory / "cluster/rqlited.log").write_text(
        "[WARN]  not part of stable configuration, aborting election\nLeader is now unknown\n"
    )

    waiting = asyncio.create_task(alone.ready())

    await wait_for_log(caplog, "restart it to join")
    waiting.cancel()
    await asyncio.wait([waiting])


async def test_a_missing_member_stays_listed_until_its_removal_has_worked(
    alone: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cluster misses a member until it is removed, so an operator must still see its name."""

    async def refuse_removal(_name: str) -> None:
        raise StoreUnavailable("no leader", hint="try again")

    await alone.server.start()
    await alone.ready()
    async with alone.client() as client:
        # The machine "gone" has run twice, as the nodes n1 and n2.
        store = await RqliteStore.open(client, has_members=True)
        for node_id, at_us in (("n1", NOW + 1), ("n2", NOW + 2)):
            await store.heartbeat(replace(making.node(node_id), name="gone", heartbeat_us=at_us))
            await store.leave(node_id, at_us)

        # Much later, pruning deletes only one of them, so that the name stays.
        pruned_nodes = await store.prune_nodes(before_us=2 * NOW)
        assert pruned_nodes == 1

        # Removing the last one fails in rqlite, so it stays listed for another try.
        monkeypatch.setattr(client, "remove_member", refuse_removal)
        with pytest.raises(StoreUnavailable):
            await store.remove_node("n2", NOW)
        listed = [node.id for node in await store.list_nodes()]
        assert listed == ["n2"]


@pytest.mark.parametrize(("nodes_up", "may_fail"), [(["a", "b"], 0), (["a", "b", "c"], 1)])
async def test_a_member_is_a_reserve_only_when_its_node_is_up(
    alone: Machine, monkeypatch: pytest.MonkeyPatch, nodes_up: list[str], may_fail: int
) -> None:
    await alone.server.start()
    await alone.ready()
    async with alone.client() as client:
        # rqlite seems to have three reachable members, of which a majority needs two.
        three = replace(await client.replication(), members=("a", "b", "c"), unreachable=())
        monkeypatch.setattr(client, "replication", lambda: asyncio.sleep(0, result=three))
        store = await RqliteStore.open(client, has_members=True)
        for name in nodes_up:
            await store.heartbeat(making.node(name, lease=2 * client.clock.now_us()))

        replication = await store.replication()

    assert replication.may_fail == may_fail


# --- starting rqlite -------------------------------------------------------------------------


async def test_a_second_node_in_the_same_directory_is_refused(
    alone: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "LOCK_S", 0.2)
    await alone.server.start()
    await alone.sql(CREATE_TABLE)

    second = alone.new_server()
    with pytest.raises(ConflictError, match="another node uses"):
        await second.start()
    await second.stop()

    assert await alone.sql("SELECT count(*) FROM t") == [(0,)], "the first one continues"


async def test_a_missing_program_is_reported_with_the_way_to_install_it(alone: Machine) -> None:
    with pytest.raises(ConfigError, match="not installed") as caught:
        await alone.start_new_server(program="no-such-program")

    assert "rqlite 10 from https://github.com/rqlite/rqlite/releases" in caught.value.hint


async def test_a_port_in_use_ends_the_start_with_the_reason(
    alone: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "RESTART_MIN_S", 0.01)
    host, port = alone.settings.address.split(":")

    with socket.create_server((host, int(port))):
        await alone.server.start()

        with pytest.raises(ConfigError, match="address already in use"):
            await alone.ready()


async def start_fake_rqlite(machine: Machine, script: str) -> None:
    """Start the server with a shell script in place of ``rqlited``."""
    program = machine.directory / "rqlited"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o700)
    await machine.start_new_server(program="./rqlited")


def logged_warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]


def heartbeat_flags(machine: Machine) -> set[str]:
    """Return which names of one flag the server passes. rqlite 10 has renamed it."""
    return {"-raft-timeout", "-raft-heartbeat-timeout"}.intersection(machine.server.options())


@pytest.mark.parametrize(
    ("version", "flag"), [("9.4.5", "-raft-timeout"), ("10.2.7", "-raft-heartbeat-timeout")]
)
async def test_a_safe_version_gets_its_flag_and_no_warning(
    alone: Machine, caplog: pytest.LogCaptureFixture, version: str, flag: str
) -> None:
    await start_fake_rqlite(alone, f"echo rqlited v{version} linux amd64")

    assert logged_warnings(caplog) == []
    assert heartbeat_flags(alone) == {flag}


@pytest.mark.parametrize(
    ("version", "flag", "risk"),
    [
        ("8.26.8", "-raft-timeout", "needs a slow workaround"),
        ("8.43.4", "-raft-timeout", "power loss"),
        ("9.3.19", "-raft-timeout", "power loss"),
        ("11.0.0", "-raft-heartbeat-timeout", "is rqlite 11, but Everbell supports 8 to 10"),
    ],
)
async def test_a_risky_version_gets_its_flag_and_one_warning(
    alone: Machine, caplog: pytest.LogCaptureFixture, version: str, flag: str, risk: str
) -> None:
    await start_fake_rqlite(alone, f"echo rqlited v{version} linux amd64")

    [warning] = logged_warnings(caplog)
    assert risk in warning
    assert heartbeat_flags(alone) == {flag}


@pytest.mark.parametrize(
    ("version", "has_flag"), [("8.29.5", False), ("8.30.0", True), ("10.0.0", True)]
)
async def test_statistics_are_switched_off_in_versions_that_collect_them(
    alone: Machine, version: str, *, has_flag: bool
) -> None:
    await start_fake_rqlite(alone, f"echo rqlited v{version} linux amd64")

    is_switched_off = "-auto-optimize-int 0h" in " ".join(alone.server.options())
    assert is_switched_off == has_flag


async def test_a_refused_flag_is_named(alone: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "RESTART_MIN_S", 0.01)
    # The real rqlite reports its version, but is started with the unknown flag `-renamed`.
    await start_fake_rqlite(alone, f'[ "$1" = -version ] || set -- -renamed; exec {PROGRAM} "$@"')

    with pytest.raises(ConfigError, match="not defined: -renamed") as caught:
        await alone.ready()

    assert "rqlite 10" in caught.value.hint


@pytest.mark.parametrize(
    ("settings", "shown"),
    [({}, "250ms"), ({"election_timeout": 0.1}, "100ms"), ({"election_timeout": 5.0}, "5s")],
)
async def test_rqlite_runs_with_the_chosen_election_time(
    alone: Machine, settings: dict[str, float], shown: str
) -> None:
    await alone.start_new_server(**settings)
    await alone.sql(CREATE_TABLE)

    async with alone.client() as client, client._call("GET", "/status?key=store") as reply:
        status = await reply.json()

    assert status["heartbeat_timeout"] == shown
    assert status["election_timeout"] == shown


@pytest.mark.parametrize("seconds", [1e-9, 1e9])
async def test_rqlite_starts_with_tiny_and_huge_durations(alone: Machine, seconds: float) -> None:
    await alone.start_new_server(
        apply_timeout=seconds, connect_timeout=seconds, snapshot_interval=seconds
    )

    await alone.ready()  # raises ConfigError if rqlite refuses a flag


# --- certificates and the login --------------------------------------------------------------


async def test_each_start_makes_a_new_certificate_and_requests_need_the_login(
    alone: Machine,
) -> None:
    # Two starts write two different certificates.
    certificates = set()
    for _ in range(2):
        await alone.server.stop()
        await alone.server.start()
        await alone.sql(CREATE_TABLE)
        certificates.add((alone.directory / "cluster/node.pem").read_text())
    assert len(certificates) == 2

    # A client without the password is refused.
    without_login = RqliteAddress(nodes=(f"http://127.0.0.1:{alone.port}",))
    stranger = Client(without_login, SystemClock(), SystemEntropy())
    with pytest.raises(ConfigError, match="refused the login"):
        await RqliteStore.open(stranger)


async def test_nodes_can_use_their_own_certificates(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("LD_PRELOAD", raising=False)  # `make test-dates` can't shift rqlite's clock
    make_certificates(tmp_path)
    tls = ClusterTls(ca="ca.pem", cert="server.pem", key="server.key")
    members = tuple(f"localhost:{free_port()}" for _ in range(2))
    # Their secrets differ, so only these certificates let them trust each other.
    first, second = (Machine(tmp_path, members, one, authority=one.encode()) for one in members)
    try:
        for machine in (first, second):
            await machine.start_new_server(tls=tls, directory=str(machine.port))
        await first.sql(CREATE_TABLE)

        assert await second.sql("SELECT count(*) FROM t") == [(0,)]
    finally:
        await first.server.stop()
        await second.server.stop()


# --- data ------------------------------------------------------------------------------------


@pytest.mark.parametrize("text", ["x'41'", " X'' \n"])
async def test_a_string_that_looks_like_a_blob_stays_a_string(alone: Machine, text: str) -> None:
    """rqlite turns a parameter that looks like SQL's literal for a blob into that blob."""
    await alone.server.start()
    await alone.ready()
    async with alone.client() as client:
        store = await RqliteStore.open(client)

        # The string is a node's name, and the reason for draining that node.
        await store.heartbeat(replace(making.node("n1"), name=text))
        assert await store.drain(text, text, NOW)

        [node] = await store.list_nodes()
        assert node.name == text
        assert node.drained == text


async def test_an_operation_can_read_a_blob_and_store_a_copy(alone: Machine) -> None:
    """Its commit checks the read against the string X'41', which must not turn into a blob."""

    def copy_blob(sql: Any) -> None:
        [(blob,)] = sql.execute("SELECT b FROM blobs").fetchall()
        sql.execute("INSERT INTO blobs VALUES (?)", (blob,))

    await alone.server.start()
    await alone.ready()
    async with alone.client() as client:
        await RqliteStore.open(client)  # creates the tables that a commit needs
        await client.execute([["CREATE TABLE blobs (b BLOB); INSERT INTO blobs VALUES (x'41')"]])

        await Replay(client).call(copy_blob)

    assert await alone.sql("SELECT b FROM blobs") == [(b"A",), (b"A",)]


async def test_a_file_that_is_not_a_database_is_not_executed(alone: Machine) -> None:
    await alone.server.start()
    await alone.sql(CREATE_TABLE)

    async with alone.client() as client:
        with pytest.raises(StoreCorrupt, match="not an SQLite database"):
            await client.upload(b"DROP TABLE t;")

    assert await alone.sql("SELECT count(*) FROM t") == [(0,)], "the table still exists"


async def attempt_snapshot(machine: Machine) -> None:
    """Download a backup, which rqlite begins with a snapshot."""
    await asyncio.sleep(5 * CHECK_S)  # time for the server to request a full snapshot
    async with machine.client() as client:
        with suppress(StoreUnavailable):
            await client.download(machine.directory / "copy")
    (machine.directory / "copy").unlink(missing_ok=True)


async def test_a_failed_snapshot_loses_no_change(alone: Machine) -> None:
    """rqlite restarts from snapshots, each with the changes since the one before.

    Before 8.30.5, it forgets the changes of a failed snapshot, so the server requests full ones.
    """
    # The first snapshot has the empty table.
    await alone.server.start()
    await alone.sql(CREATE_TABLE)
    await attempt_snapshot(alone)

    # The snapshot with the row fails, because rqlite refuses one right after removing a member.
    await alone.sql("REPLACE INTO t VALUES (7)")
    async with alone.client() as client:
        await client.remove_member("gone")
    await attempt_snapshot(alone)
    assert "cannot take snapshot now" in (alone.directory / "cluster/rqlited.log").read_text()

    # After an unrelated change, a snapshot is possible again.
    await alone.sql("CREATE TABLE IF NOT EXISTS later (i)")
    await attempt_snapshot(alone)

    # A restart still finds the row.
    await alone.server.stop()
    await alone.server.start()
    assert await alone.sql("SELECT i FROM t") == [(7,)]
