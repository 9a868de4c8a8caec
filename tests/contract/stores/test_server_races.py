"""Several nodes change the same things at the same moment, on each kind of server."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest
from msgspec.structs import replace

from everbell.domain.records import Limit
from everbell.ports.store import RunFilter, Store
from support.contracts.making import (
    NOW,
    SEC,
    add_job,
    add_jobs,
    claim,
    decision,
    end,
    hold,
    new_job,
    new_run,
)
from support.contracts.processes import open_store
from support.effort import EFFORT
from support.servers.postgres_server import PostgresServer

pytestmark = [pytest.mark.timeout(300)]


@pytest.fixture(params=["postgres_server", "rqlite_cluster", "rqlite_three"])
async def url(request: pytest.FixtureRequest) -> AsyncIterator[str]:
    server = request.getfixturevalue(request.param)
    if isinstance(server, PostgresServer):
        async with server.empty_store() as address:
            yield address
    else:
        server.empty()
        yield server.url


def turns(url: str, usual: int) -> int:
    """Return how many times to repeat a race. On rqlite, each turn is several times slower."""
    return usual // 3 if url.startswith("rqlite") and EFFORT == 1 else usual


async def test_of_several_nodes_one_wins_each_slot(url: str) -> None:
    stores = [await open_store(url) for _ in range(4)]
    jobs = await add_jobs(stores[0], *(new_job(f"j{number}") for number in range(50)))
    given = [decision(job) for job in jobs]
    answers = await asyncio.gather(*(one.decide("n", given, NOW) for one in stores))
    won = [run.id for each in answers for answer in each for run in answer.runs]
    runs = await stores[0].list_runs(RunFilter(), 100)
    assert sorted(won) == sorted(run.id for run in runs)
    assert len({run.token for run in runs}) == 50
    for one in stores:
        await one.close()


async def test_limits_of_a_job_hold_while_nodes_decide_and_take(url: str) -> None:
    first, second = await open_store(url), await open_store(url)
    for turn in range(turns(url, 15)):
        job = await add_job(first, f"j{turn}", overlap="queue")
        for number in range(4):
            await first.enqueue(new_run(job, f"m{number}"), NOW)
        claims = (claim(NOW, 1),)
        await asyncio.gather(
            first.decide("n1", [decision(job, claims=claims)], NOW),
            *(one.take_queued("n", NOW, 10) for one in (first, second, first, second)),
            second.decide("n2", [decision(job, claims=claims)], NOW),
        )
        runs = await first.list_runs(RunFilter(job_id=job.id, states=("claimed",)), 10)
        assert len(runs) == 1
    await first.close()
    await second.close()


async def test_shared_limits_hold_while_nodes_take(url: str) -> None:
    stores = [await open_store(url) for _ in range(3)]
    jobs = [await add_job(stores[0], f"j{n}", limits=("db",), overlap="allow") for n in range(6)]
    await stores[0].set_limit(Limit(project_id=1, name="db", most=2))
    for turn in range(turns(url, 10)):
        for job in jobs:
            await stores[0].enqueue(new_run(job, f"m{turn}"), NOW)
        taken = await asyncio.gather(*(one.take_queued("n", NOW, 10) for one in stores * 2))
        runs = [run for some in taken for run in some]
        assert len(runs) == 2
        await stores[0].finish([end(run) for run in runs], NOW)
    for one in stores:
        await one.close()


async def test_a_change_and_a_decision_do_not_overwrite_each_other(url: str) -> None:
    first, second = await open_store(url), await open_store(url)
    for turn in range(turns(url, 20)):
        ahead = NOW + 5 * SEC
        job = await add_job(first, f"j{turn}", cursor=ahead)
        [answer], changed = await asyncio.gather(
            first.decide("n1", [decision(job, claims=(claim(ahead),))], NOW),
            second.change_job(replace(job, enabled=False), 1, NOW),
        )
        assert await first.list_runs(RunFilter(job_id=job.id), 10) == list(answer.runs)
        assert await first.get_job(job.id) == changed
    await first.close()
    await second.close()


async def test_everything_at_once_ends_without_a_deadlock(url: str) -> None:
    stores = [await open_store(url) for _ in range(2)]
    jobs = await add_jobs(
        stores[0], *(new_job(f"j{n}", cursor=NOW + 9 * SEC, overlap="allow") for n in range(30))
    )

    async def work(store: Store, reverse: bool) -> None:
        for turn in range(turns(url, 6)):
            known = await store.get_jobs([job.id for job in jobs])
            given = [decision(job) for job in (reversed(known) if reverse else known)]
            answers = await store.decide("n", given, NOW)
            ends = [end(run, state="failed", failures="count") for it in answers for run in it.runs]
            await store.finish(ends[::2], NOW)
            await store.finish(
                [replace(it, next_due_us=NOW, then=(new_run(jobs[turn], f"t{turn}"),))
                 for it in ends[1::2]], NOW,
            )  # fmt: skip
            await store.take_queued("n", NOW, 20)

    async def people(store: Store) -> None:
        for _ in range(turns(url, 6)):
            held = await store.add_hold(hold())
            await store.release(held.id, "each", NOW)

    await asyncio.gather(
        work(stores[0], False), work(stores[1], True), work(stores[0], True), people(stores[1])
    )
    for one in stores:
        await one.close()
