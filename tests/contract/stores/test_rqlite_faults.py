"""Leaders that are silent or have old data, full disks, and upgrades."""

from __future__ import annotations

import asyncio
import contextlib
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
from everbell.telemetry.clock import SystemClock, SystemEntropy
from support.contracts.making import NOW, add_job, claimed, end, node
from support.processes.free_ports import free_port
from support.processes.nodes import until
from support.proof.disk import Disk
from support.servers.rqlite_cluster import PROGRAM, RqliteCluster

pytestmark = pytest.mark.requires("rqlite")


@contextlib.asynccontextmanager
async def client_of(answer: Callable[..., Any], patience_s: float) -> AsyncIterator[Client]:
    """Connect to an imitation of a node."""
    async with RawTestServer(answer) as server:
        address = rqlite_address(f"rqlite://127.0.0.1:{server.port}")
        opened = Client(address, SystemClock(), SystemEntropy(), patience_s=patience_s)
        try:
            yield opened
        finally:
            await opened.close()


@pytest.fixture
async def store(rqlite_cluster: RqliteCluster) -> AsyncIterator[RqliteStore]:
    rqlite_cluster.empty()
    opened = await rqlite_cluster.open_store()
    yield opened
    await opened.close()


async def test_a_request_to_a_silent_leader_is_sent_again_when_there_is_a_new_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(client, "ANSWER_S", None)
    monkeypatch.setattr(client, "_SHORT", None)
    monkeypatch.setattr(client, "SLOW_S", 0.01)
    leaders, sent = ["old", "old", "", "old", "new"], []

    async def answer(request: web.Request) -> web.Response:
        if request.path == "/status":
            leader = leaders.pop(0) if sent and len(leaders) > 1 else leaders[0]
            return web.json_response({"addr": leader})
        sent.append(leaders[0])
        if leaders != ["new"]:
            await asyncio.Event().wait()
        return web.json_response({"results": [{"rows_affected": 1}]})

    async with client_of(answer, patience_s=600) as opened:
        assert await opened.execute([["DELETE FROM t"]]) == [Result(rows_affected=1)]
    assert sent == ["old", "new"]


@pytest.mark.parametrize("error", ["database or disk is full", "disk I/O error: no space left"])
async def test_what_the_leader_cannot_write_may_be_stored_by_the_others(error: str) -> None:
    async def answer(_: web.Request) -> web.Response:
        return web.json_response({"results": [{"error": error}]})

    async with client_of(answer, patience_s=0) as opened:
        with pytest.raises(StoreUnknownOutcome, match=error):
            await opened.execute([["DELETE FROM t"]])


async def test_polling_an_empty_queue_writes_nothing(store: RqliteStore) -> None:
    assert await store.take_queued("n1", NOW, 10) == []
    [batches] = await store._client.query([["SELECT id FROM batches"]])
    assert batches.rows() == []


async def test_the_end_of_a_cancelled_run_is_stored_while_other_nodes_keep_claiming(
    store: RqliteStore, rqlite_cluster: RqliteCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = await claimed(store, await add_job(store))
    await store.request_cancel(run.key, NOW)
    post, claims = store._client._post, list(range(30))

    async def after_another_claim(url: str, body: bytes) -> list[Result]:
        assert claims.pop(), "each claim makes the operation start again"
        rqlite_cluster.nodes[0].ask("/db/execute", ["UPDATE fence SET token = token + 1"])
        return await post(url, body)

    monkeypatch.setattr(store._client, "_post", after_another_claim)
    [answer] = await store.finish([end(run, state="cancelled")], NOW)
    assert answer.outcome == "stored"


def answer_weak_reads(store: RqliteStore, monkeypatch: pytest.MonkeyPatch, result: Result) -> None:
    """Imitate a node that was elected right after its start: it still rebuilds its database."""
    post = store._client._post

    async def outdated(url: str, body: bytes) -> list[Result]:
        return [Result(values=[[0]]), result] if url.endswith("weak") else await post(url, body)

    monkeypatch.setattr(store._client, "_post", outdated)


async def test_a_job_does_not_seem_deleted_while_a_leader_replays_its_log(
    store: RqliteStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    job = await add_job(store)
    assert await store.get_jobs([job.id]) == [job]
    answer_weak_reads(store, monkeypatch, Result())
    assert await store.get_jobs([job.id]) == [job]


async def test_a_leader_that_has_no_tables_yet_is_not_a_damaged_database(
    store: RqliteStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    job = await add_job(store)
    counter = await store.change_counter()
    answer_weak_reads(store, monkeypatch, Result(error="no such table: jobs"))
    assert await store.get_jobs([job.id]) == [job]
    assert await store.change_counter() == counter


async def test_a_change_is_not_dropped_because_the_leader_has_old_data(
    store: RqliteStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    await store.heartbeat(node())
    answer_weak_reads(store, monkeypatch, Result(columns=["reason"], values=[["repair"]]))
    assert await store.drain(node().name, "repair", NOW)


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
        with monkeypatch.context() as patch:
            patch.setattr(disk, "FREE_MIB", 1 << 40)
            assert await first.wait() == -9
            await asyncio.sleep(0.7)
            assert server._process is first
        await asyncio.to_thread(until, lambda: server._process is not first, 20, "it runs again")
        assert "is full" in caplog.text
    finally:
        await server.stop()


def test_changes_can_be_written_until_a_full_disk_is_noticed(tmp_path: Path) -> None:
    with contextlib.closing(Disk(tmp_path, megabytes=100)) as small:
        changes = tmp_path / "data/db.sqlite-wal"
        changes.parent.mkdir()
        changes.write_bytes(b"old")
        assert disk.reserve_space(tmp_path)
        assert changes.read_bytes() == b"old"
        if small.is_mounted:
            small.fill()
            assert not disk.reserve_space(tmp_path)
        with changes.open("ab") as file:
            file.write(bytes(1 << 20))


async def test_old_nodes_continue_while_new_ones_update_the_tables(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with contextlib.closing(await asyncio.to_thread(RqliteCluster)) as cluster:
        old = await cluster.open_store()
        job = await add_job(old)
        run = await claimed(old, job)
        newer = (migrations()[-1][0] + 1, "ALTER TABLE runs ADD COLUMN added INTEGER")
        monkeypatch.setattr(schema, "migrations", lambda: [*migrations(), newer])
        for new in await asyncio.gather(*(cluster.open_store() for _ in range(3))):
            await new.close()
        assert (await old.heartbeat(node())).schema == newer[0]
        assert [it.outcome for it in await old.finish([end(run)], NOW)] == ["stored"]
        assert (await claimed(old, job)).token > run.token
        await old.close()


async def test_a_missing_leader_is_recognized_as_rqlite_8_43_reports_it() -> None:
    async def answer(_: web.Request) -> web.Response:
        return web.Response(status=500, text="leader address: leader not found\n")

    async with client_of(answer, 0) as opened:
        with pytest.raises(NoQuorum):
            await opened.transact([["DELETE FROM batches"]])


@pytest.mark.parametrize("call", ["query", "execute"])
async def test_silent_addresses_are_left_without_waiting_for_their_replies(
    call: str, rqlite_cluster: RqliteCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "ANSWER_S", None)
    with (
        socket.create_server(("127.0.0.1", 0)) as first,
        socket.create_server(("127.0.0.1", 0)) as second,
    ):
        silent = [f"127.0.0.1:{listener.getsockname()[1]}" for listener in (first, second)]
        address = rqlite_address("rqlite://" + ",".join([*silent, rqlite_cluster.nodes[0].http]))
        opened = Client(address, SystemClock(), SystemEntropy())
        try:
            async with asyncio.timeout(15):
                [result] = await getattr(opened, call)([["SELECT 1"]])
        finally:
            await opened.close()
    assert not result.error


async def test_a_slow_node_is_waited_for_if_no_other_one_answers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(client, "_SHORT", aiohttp.ClientTimeout(total=0.02))
    monkeypatch.setattr(client, "SLOW_S", 0.01)
    checks, sent = [], []
    enough_checks = asyncio.Event()

    async def answer(request: web.Request) -> web.Response:
        if request.path == "/status":
            checks.append(request.host)
            if len(checks) > 3:
                enough_checks.set()
            await asyncio.Event().wait()
        sent.append(request.host)
        await enough_checks.wait()
        return web.json_response({"results": [{"rows_affected": 1}]})

    async with RawTestServer(answer) as first, RawTestServer(answer) as second:
        address = rqlite_address(f"rqlite://127.0.0.1:{first.port},127.0.0.1:{second.port}")
        opened = Client(address, SystemClock(), SystemEntropy(), patience_s=0)
        try:
            assert await opened.execute([["DELETE FROM t"]]) == [Result(rows_affected=1)]
        finally:
            await opened.close()
    assert len(sent) == 1


@pytest.mark.parametrize("body", ["<html>", '{"results": [{"error": "no such table: changes"}]}'])
async def test_an_unexpected_reply_is_an_error_of_the_store(body: str) -> None:
    async def answer(_request: web.BaseRequest) -> web.Response:
        return web.Response(text=body)

    async with RawTestServer(answer) as other:
        address = rqlite_address(f"rqlite://127.0.0.1:{other.port}")
        connections = Client(address, SystemClock(), SystemEntropy(), patience_s=0)
        try:
            with pytest.raises(StoreError):
                await RqliteStore(connections, has_members=False).change_counter()
        finally:
            await connections.close()


@pytest.mark.parametrize("kept_bytes", [0, 50, 8192, -1])
async def test_a_cut_backup_is_called_incomplete(sqlite_file, tmp_path, kept_bytes):
    content = await asyncio.to_thread(Path(sqlite_file).read_bytes)

    async def answer(_request):
        return web.Response(body=content[:kept_bytes])

    async with client_of(answer, 0) as opened:
        with pytest.raises(StoreError, match="incomplete"):
            await opened.download(tmp_path / "cut.db")
