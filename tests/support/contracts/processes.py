"""What other processes do to a database while the contract's tests watch.

The functions are in an importable module, so that new interpreters can run them.
"""

import asyncio
import contextlib
import multiprocessing
import os
import signal
from collections.abc import Callable
from multiprocessing.connection import Connection
from multiprocessing.synchronize import Barrier
from typing import Any

import apsw

from everbell.domain.errors import StoreError
from everbell.domain.ledger.decision import Decision
from everbell.ports.store import ShardAssignment, Store
from everbell.stores.postgres import PostgresStore
from everbell.stores.sqlite import SqliteStore
from support.contracts.making import NOW, SEC, claimed, decision, end, node
from support.servers import rqlite_cluster

SPAWN = multiprocessing.get_context("forkserver")
"""Starts processes that share nothing with the test, and have imported the stores already."""
SPAWN.set_forkserver_preload([__name__])


async def open_store(where: str) -> Store:
    """Open a file or a database URL."""
    if where.startswith("postgresql://"):
        return await PostgresStore.open(where)
    if where.startswith("rqlite://"):
        return await rqlite_cluster.open_store(where)
    return await SqliteStore.open(where)


def decide_together(path: str, name: str, start: Barrier, answers: Connection) -> None:
    """Open the file at the same moment as others, and decide everything that is due."""

    async def body() -> list[str]:
        start.wait()
        store = await open_store(path)
        won: list[str] = []
        for _ in range(5):
            due = await store.due(NOW, 100)
            jobs = await store.get_jobs([job.id for job in due])
            given: list[Decision] = [decision(job) for job in jobs if job.next_slot_us == NOW]
            for answer in await store.decide(name, given, NOW):
                won.extend(run.id for run in answer.runs)
        await store.close()
        return won

    answers.send(asyncio.run(body()))


def assign_together(where: str, name: str, start: Barrier, answers: Connection) -> None:
    """Try to store ten assignments at the same moments as others; return which were stored."""

    async def body() -> list[int]:
        store = await open_store(where)
        start.wait()
        won: list[int] = []
        while (epoch := (await store.get_assignment()).epoch + 1) <= 10:
            if await store.set_assignment(ShardAssignment(epoch=epoch, owners=(name,) * 1024)):
                won.append(epoch)
        await store.close()
        return won

    answers.send(asyncio.run(body()))


async def race(where: str, what: Callable[..., None], processes: int = 3) -> list[int]:
    """Let several processes do the same thing at once; return all of their answers."""
    start = SPAWN.Barrier(processes)
    pipes = [SPAWN.Pipe() for _ in range(processes)]
    children = [
        SPAWN.Process(target=what, args=(where, f"n{number}", start, there))
        for number, (_, there) in enumerate(pipes)
    ]
    for child in children:
        child.start()
    answers = [await asyncio.to_thread(here.recv) for here, _ in pipes]
    for child in children:
        child.join(30)
    return [one for each in answers for one in each]


def work_until_killed(path: str, job_id: int, acknowledged: Connection) -> None:
    """Claim and finish runs endlessly; report the id of each run once it is acknowledged."""

    async def body() -> None:
        store = await open_store(path)
        job = await store.get_job(job_id)
        while True:
            run = await claimed(store, job)
            acknowledged.send(("claimed", run.id, run.token))
            await store.finish([end(run)], NOW)
            acknowledged.send(("finished", run.id, run.token))

    asyncio.run(body())


def hold_lock(path: str, orders: Connection) -> None:
    """Keep the write lock of the file until a message says to release it."""
    db = apsw.Connection(path)
    db.execute("BEGIN IMMEDIATE")
    orders.send("locked")
    orders.recv()
    db.execute("ROLLBACK")
    db.close()
    orders.send("free")


def beat_until_killed(where: str, name: str, said: Connection) -> None:
    """Be a node with a long lease until killed or stopped; report when other nodes can see it."""

    async def body() -> None:
        store: Any = await open_store(where)
        reported = False
        while not await asyncio.to_thread(said.poll, 0.02):
            # Visible at once on SQLite, and on PostgreSQL as soon as the session exists.
            seen = isinstance(store, SqliteStore) or store.presence.key(name) is not None
            with contextlib.suppress(StoreError):
                await store.heartbeat(node(name, lease=NOW + 3600 * SEC))
                if seen and not reported:
                    said.send(name)
                    reported = True
        await store.close()

    asyncio.run(body())


def fork_and_beat_until_killed(where: str, name: str, said: Connection) -> None:
    """Be a node with a forked process that survives it; report the id of that process first."""
    ready, go = os.pipe()

    async def body() -> None:
        store = await open_store(where)
        await store.heartbeat(node(name, lease=NOW + 3600 * SEC))
        if child := os.fork():
            os.read(ready, 1)
            said.send(child)
            await asyncio.Event().wait()
        os.write(go, b".")
        while True:
            signal.pause()

    asyncio.run(body())
