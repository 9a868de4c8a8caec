"""The store on rqlite with leaders that are silent or have old data, full disks, and upgrades.

Many tests imitate a node of rqlite with an HTTP handler. While a reply is missing, the client asks
``/status`` every ``SLOW_S`` who leads. It waits ``ANSWER_S`` for the reply to a statement, and
``_SHORT`` for a status. It retries for ``patience_s``; with 0, it tries each node once.
"""

import asyncio
import contextlib
import signal
import socket
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from everbell.config.addresses import rqlite_address
from everbell.config.schema import Cluster
from everbell.domain.errors import NoQuorum, StoreError, StoreUnknownOutcome
from everbell.stores.rqlite import Client, RqliteStore, client, disk, schema
from everbell.stores.rqlite.server import Server
from everbell.stores.rqlite.statements import Result
from everbell.stores.sqlite.connection import migrations
from everbell.system import SystemClock, SystemEntropy
from support.contracts.making import NOW, add_job, claimed, end, node
from support.processes.free_ports import free_port
from support.processes.nodes import until
from support.proof.disk import Disk
from support.servers.rqlite_cluster import PROGRAM, RqliteCluster

pytestmark = pytest.mark.requires("rqlite")

ONE_ROW_CHANGED = {"results": [{"rows_affected": 1}]}


@contextlib.asynccontextmanager
async def client_at(*addresses: str, **options: Any) -> AsyncIterator[Client]:
    """Connect to nodes, each given as ``host:port``."""
    address = rqlite_address("rqlite://" + ",".join(addresses))
    opened = Client(address, SystemClock(), SystemEntropy(), **options)
    try:
        yield opened
    finally:
        await opened.close()


@contextlib.asynccontextmanager
async def client_of(answer: Callable[..., Any], patience_s: float) -> AsyncIterator[Client]:
    """Connect to an imitation of a node."""
    async with (
        RawTestServer(answer) as server,
        client_at(f"127.0.0.1:{server.port}", patience_s=patience_s) as opened,
    ):
        yield opened


async def never_answer() -> None:
    await asyncio.Event().wait()


@pytest.fixture
async def store(rqlite_cluster: RqliteCluster) -> AsyncIterator[RqliteStore]:
    rqlite_cluster.empty()
    opened = await rqlite_cluster.open_store()
    yield opened
    await opened.close()


# --- silent and slow nodes -------------------------------------------------------------------


class NodeWithSilentLeader:
    """Its leader "old" answers no statement. After some status checks, "new" leads and answers."""

    def __init__(self, statuses_until_election: list[str]) -> None:
        self._statuses = statuses_until_election
        self.statements_sent_to: list[str] = []

    async def answer(self, request: web.Request) -> web.Response:
        if request.path == "/status":
            return web.json_response({"addr": self._next_status()})
        if self._statuses:
            self.statements_sent_to.append("old")
            await never_answer()
        self.statements_sent_to.append("new")
        return web.json_response(ONE_ROW_CHANGED)

    def _next_status(self) -> str:
        if not self.statements_sent_to:  # only checks after the first statement count
            return "old"
        return self._statuses.pop(0) if self._statuses else "new"


async def test_a_request_to_a_silent_leader_is_sent_again_when_there_is_a_new_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # Without time limits, only a change of the leader can end the wait.
    monkeypatch.setattr(client, "ANSWER_S", None)
    monkeypatch.setattr(client, "_SHORT", None)
    monkeypatch.setattr(client, "SLOW_S", 0.01)
    # A moment without a known leader ("") is not a change.
    imitation = NodeWithSilentLeader(statuses_until_election=["old", "old", "", "old"])

    async with client_of(imitation.answer, patience_s=600) as opened:
        results = await opened.execute([["DELETE FROM t"]])

    assert results == [Result(rows_affected=1)]
    assert imitation.statements_sent_to == ["old", "new"]


@pytest.mark.parametrize("method", ["query", "execute"])
async def test_the_client_moves_on_from_silent_addresses_without_waiting_for_their_replies(
    method: str, rqlite_cluster: RqliteCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "ANSWER_S", None)  # waiting for a reply would take forever
    with (
        socket.create_server(("127.0.0.1", 0)) as first,
        socket.create_server(("127.0.0.1", 0)) as second,
    ):
        silent = [f"127.0.0.1:{listener.getsockname()[1]}" for listener in (first, second)]
        working = rqlite_cluster.nodes[0].http

        async with client_at(*silent, working) as opened, asyncio.timeout(15):
            [result] = await getattr(opened, method)([["SELECT 1"]])

    assert not result.error


async def test_a_slow_node_is_waited_for_if_no_other_one_answers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(client, "_SHORT", aiohttp.ClientTimeout(total=0.02))
    monkeypatch.setattr(client, "SLOW_S", 0.01)
    status_checks, statements = [], []
    was_checked_four_times = asyncio.Event()

    async def answer_late(request: web.Request) -> web.Response:
        """Ignore all status checks, and answer a statement only after the fourth."""
        if request.path == "/status":
            status_checks.append(request.host)
            if len(status_checks) >= 4:
                was_checked_four_times.set()
            await never_answer()
        statements.append(request.host)
        await was_checked_four_times.wait()
        return web.json_response(ONE_ROW_CHANGED)

    async with (
        RawTestServer(answer_late) as first,
        RawTestServer(answer_late) as second,
        client_at(f"127.0.0.1:{first.port}", f"127.0.0.1:{second.port}", patience_s=0) as opened,
    ):
        results = await opened.execute([["DELETE FROM t"]])

    assert results == [Result(rows_affected=1)]
    assert len(statements) == 1


# --- bad replies -----------------------------------------------------------------------------


@pytest.mark.parametrize("error", ["database or disk is full", "disk I/O error: no space left"])
async def test_a_disk_error_of_the_leader_leaves_the_outcome_unknown(error: str) -> None:
    """The other nodes may have stored the change."""

    async def answer(_: web.Request) -> web.Response:
        return web.json_response({"results": [{"error": error}]})

    async with client_of(answer, patience_s=0) as opened:
        with pytest.raises(StoreUnknownOutcome, match=error):
            await opened.execute([["DELETE FROM t"]])


async def test_a_missing_leader_is_recognized_as_rqlite_8_43_reports_it() -> None:
    async def answer(_: web.Request) -> web.Response:
        return web.Response(status=500, text="leader address: leader not found\n")

    async with client_of(answer, patience_s=0) as opened:
        with pytest.raises(NoQuorum):
            await opened.transact([["DELETE FROM batches"]])


@pytest.mark.parametrize("body", ["<html>", '{"results": [{"error": "no such table: changes"}]}'])
async def test_an_unexpected_reply_is_an_error_of_the_store(body: str) -> None:
    async def answer(_: web.Request) -> web.Response:
        return web.Response(text=body)

    async with client_of(answer, patience_s=0) as opened:
        with pytest.raises(StoreError):
            await RqliteStore(opened, has_members=False).change_counter()


@pytest.mark.parametrize(
    "cut_at", [0, 50, 8192, -1], ids=["empty", "in the header", "after 8 KiB", "one byte short"]
)
async def test_a_cut_backup_is_called_incomplete(sqlite_file, tmp_path, cut_at):
    content = await asyncio.to_thread(Path(sqlite_file).read_bytes)

    async def answer(_request):
        return web.Response(body=content[:cut_at])

    async with client_of(answer, patience_s=0) as opened:
        with pytest.raises(StoreError, match="incomplete"):
            await opened.download(tmp_path / "cut.db")


# --- busy and idle clusters ------------------------------------------------------------------


async def test_polling_an_empty_queue_writes_nothing(store: RqliteStore) -> None:
    taken = await store.take_queued("n1", NOW, 10)

    assert taken == []
    # A write would have left its id in this table.
    [batches] = await store._client.query([["SELECT id FROM batches"]])
    assert batches.rows() == []


def claim_before_each_request(
    store: RqliteStore, cluster: RqliteCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Before each request of the store, use up a fencing token, as another node's claim does."""
    post, requests = store._client._post, 0

    async def claim_then_post(url: str, body: bytes) -> list[Result]:
        nonlocal requests
        requests += 1
        assert requests < 30, "each claim makes the operation start again"
        cluster.nodes[0].ask("/db/execute", ["UPDATE fence SET token = token + 1"])
        return await post(url, body)

    monkeypatch.setattr(store._client, "_post", claim_then_post)


async def test_the_end_of_a_cancelled_run_is_stored_while_other_nodes_keep_claiming(
    store: RqliteStore, rqlite_cluster: RqliteCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Storing it takes several requests, and starts again if anything that it has read changes."""
    run = await claimed(store, await add_job(store))
    await store.request_cancel(run.key, NOW)
    claim_before_each_request(store, rqlite_cluster, monkeypatch)

    [answer] = await store.finish([end(run, state="cancelled")], NOW)

    assert answer.outcome == "stored"


# --- a leader with old data ------------------------------------------------------------------


def outdate_leader(store: RqliteStore, monkeypatch: pytest.MonkeyPatch, *, returns: Result) -> None:
    """Imitate a leader that was elected right after its start, and still rebuilds its database.

    It gives the same outdated result for every ordinary ("weak") read. Strong reads and writes
    still reach the real database.
    """
    post = store._client._post
    change_counter = Result(values=[[0]])  # the client reads it with every weak read

    async def post_to_outdated_leader(url: str, body: bytes) -> list[Result]:
        if url.endswith("weak"):
            return [change_counter, returns]
        return await post(url, body)

    monkeypatch.setattr(store._client, "_post", post_to_outdated_leader)


async def test_a_job_does_not_seem_deleted_while_a_leader_replays_its_log(
    store: RqliteStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    job = await add_job(store)
    assert await store.get_jobs([job.id]) == [job]

    no_rows = Result()
    outdate_leader(store, monkeypatch, returns=no_rows)

    assert await store.get_jobs([job.id]) == [job]


async def test_a_leader_that_has_no_tables_yet_is_not_a_damaged_database(
    store: RqliteStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    job = await add_job(store)
    counter = await store.change_counter()

    outdate_leader(store, monkeypatch, returns=Result(error="no such table: jobs"))

    assert await store.get_jobs([job.id]) == [job]
    assert await store.change_counter() == counter


async def test_a_node_is_drained_although_an_outdated_leader_says_that_it_already_is(
    store: RqliteStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    await store.heartbeat(node("n1"))
    drained_for_repair = Result(columns=["reason"], values=[["repair"]])
    outdate_leader(store, monkeypatch, returns=drained_for_repair)

    has_changed = await store.drain("n1", "repair", NOW)

    assert has_changed


# --- full disks and upgrades -----------------------------------------------------------------


async def test_rqlite_does_not_run_while_its_disk_is_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    address = f"127.0.0.1:{free_port()}"
    settings = Cluster(members=(address,), address=address, program=str(PROGRAM))
    server = Server(
        settings, tmp_path, SystemClock(), name="a", port=free_port(), password="p", authority=b"a"
    )
    await server.start()
    try:
        first = server._process
        assert first is not None

        # With this limit, any disk is full. rqlite is killed, and not restarted after 0.5 s.
        with monkeypatch.context() as patch:
            patch.setattr(disk, "FREE_MIB", 1 << 40)
            assert await first.wait() == -signal.SIGKILL
            await asyncio.sleep(0.7)
            assert server._process is first

        # With the usual limit, the disk has space again.
        await asyncio.to_thread(until, lambda: server._process is not first, 20, "it runs again")
        assert "is full" in caplog.text
    finally:
        await server.stop()


def test_changes_can_be_written_until_a_full_disk_is_noticed(tmp_path: Path) -> None:
    with contextlib.closing(Disk(tmp_path, megabytes=100)) as small_disk:
        changes = tmp_path / "data/db.sqlite-wal"
        changes.parent.mkdir()
        changes.write_bytes(b"old")

        # Reserving space for the file of changes leaves its content as it is.
        assert disk.reserve_space(tmp_path)
        assert changes.read_bytes() == b"old"

        # The disk fills up, and the next check notices that. Only root can mount such a disk.
        if small_disk.is_mounted:
            small_disk.fill()
            assert not disk.reserve_space(tmp_path)

        # Another MiB of changes still fits into the reserved space.
        with changes.open("ab") as file:
            file.write(bytes(1 << 20))


async def test_old_nodes_continue_while_new_ones_update_the_tables(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with contextlib.closing(await asyncio.to_thread(RqliteCluster)) as cluster:
        old = await cluster.open_store()
        job = await add_job(old)
        run = await claimed(old, job)

        # Three nodes with one more migration start at the same time.
        newest_number, _ = migrations()[-1]
        migration = (newest_number + 1, "ALTER TABLE runs ADD COLUMN added INTEGER")
        monkeypatch.setattr(schema, "migrations", lambda: [*migrations(), migration])
        for new in await asyncio.gather(*(cluster.open_store() for _ in range(3))):
            await new.close()

        # The old node learns of the new schema, finishes its run, and claims the next one.
        reply = await old.heartbeat(node())
        assert reply.schema == newest_number + 1
        [answer] = await old.finish([end(run)], NOW)
        assert answer.outcome == "stored"
        next_run = await claimed(old, job)
        assert next_run.token > run.token
        await old.close()
