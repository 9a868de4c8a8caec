"""Several nodes change the same things at the same moment, on each kind of server.

Each store stands for a node. `decide` claims the slots (planned times) of jobs, and `take_queued`
claims queued runs. A race can end in several ways, so most tests repeat it for some turns.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from everbell.domain.job import Job
from everbell.domain.projects.project import Limit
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


@asynccontextmanager
async def open_stores(url: str, count: int) -> AsyncIterator[list[Store]]:
    stores = [await open_store(url) for _ in range(count)]
    try:
        yield stores
    finally:
        for store in stores:
            await store.close()


def turns(url: str, usual: int) -> int:
    """Return how many times to repeat a race. On rqlite, each turn is several times slower."""
    return usual // 3 if url.startswith("rqlite") and EFFORT == 1 else usual


async def test_of_several_nodes_one_wins_each_slot(url: str) -> None:
    async with open_stores(url, 4) as stores:
        jobs = await add_jobs(stores[0], *(new_job(f"j{number}") for number in range(50)))
        decisions = [decision(job) for job in jobs]

        by_node = await asyncio.gather(*(store.decide("n", decisions, NOW) for store in stores))

        won_ids = [run.id for answers in by_node for answer in answers for run in answer.runs]
        stored = await stores[0].list_runs(RunFilter(), 100)
        stored_ids = [run.id for run in stored]
        distinct_tokens = {run.token for run in stored}
        assert sorted(won_ids) == sorted(stored_ids)
        assert len(distinct_tokens) == 50


async def test_a_job_without_overlap_gets_one_claim_while_nodes_decide_and_take(url: str) -> None:
    async with open_stores(url, 2) as (first, second):
        for turn in range(turns(url, 15)):
            # The job may have one active run. Four manual runs and a slot compete for that.
            job = await add_job(first, f"j{turn}", overlap="queue")
            for number in range(4):
                await first.enqueue(new_run(job, f"m{number}"), NOW)
            claim_of_slot = decision(job, claims=(claim(slot_us=NOW, max_active=1),))

            await asyncio.gather(
                first.decide("n1", [claim_of_slot], NOW),
                *(store.take_queued("n", NOW, 10) for store in (first, second, first, second)),
                second.decide("n2", [claim_of_slot], NOW),
            )

            claimed = await first.list_runs(RunFilter(job_id=job.id, states=("claimed",)), 10)
            assert len(claimed) == 1


async def test_a_shared_limit_of_two_holds_while_nodes_take(url: str) -> None:
    async with open_stores(url, 3) as stores:
        first = stores[0]
        jobs = [await add_job(first, f"j{n}", limits=("db",), overlap="allow") for n in range(6)]
        await first.set_limit(Limit(project_id=1, name="db", most=2))
        for turn in range(turns(url, 10)):
            for job in jobs:
                await first.enqueue(new_run(job, f"m{turn}"), NOW)

            # Each node asks twice.
            takes = [store.take_queued("n", NOW, 10) for store in stores * 2]
            taken = [run for runs in await asyncio.gather(*takes) for run in runs]

            assert len(taken) == 2
            await first.finish([end(run) for run in taken], NOW)  # makes room for the next turn


async def test_a_change_and_a_decision_do_not_overwrite_each_other(url: str) -> None:
    slot_us = NOW + 5 * SEC
    async with open_stores(url, 2) as (first, second):
        for turn in range(turns(url, 20)):
            job = await add_job(first, f"j{turn}", cursor=slot_us)

            # One node claims the slot while the other disables the job.
            [decided], disabled_job = await asyncio.gather(
                first.decide("n1", [decision(job, claims=(claim(slot_us),))], NOW),
                second.change_job(replace(job, enabled=False), expected_version=1, now_us=NOW),
            )

            # Either can be first, so the claim has one run or none. Both answers must be stored.
            stored_runs = await first.list_runs(RunFilter(job_id=job.id), 10)
            assert stored_runs == list(decided.runs)
            assert await first.get_job(job.id) == disabled_job


async def claim_and_fail(store: Store, jobs: list[Job], turn_count: int, *, reverse: bool) -> None:
    """In each turn, claim a slot of every job, store failures, and take queued runs."""
    for turn in range(turn_count):
        current = await store.get_jobs([job.id for job in jobs])
        decisions = [decision(job) for job in (reversed(current) if reverse else current)]
        answers = await store.decide("n", decisions, NOW)
        runs = [run for answer in answers for run in answer.runs]

        # Half of the runs end. The others get a retry, and name a chained run of one job.
        failures = [end(run, state="failed", failures="count") for run in runs]
        chained = (new_run(jobs[turn], f"t{turn}"),)
        retries = [replace(failure, next_due_us=NOW, then=chained) for failure in failures[1::2]]
        await store.finish(failures[::2], NOW)
        await store.finish(retries, NOW)

        await store.take_queued("n", NOW, 20)


async def hold_and_release_all_jobs(store: Store, turn_count: int) -> None:
    for _ in range(turn_count):
        held = await store.add_hold(hold())
        await store.release(held.id, "each", NOW)


async def test_work_on_the_same_jobs_in_opposite_orders_does_not_deadlock(url: str) -> None:
    """The check is that every call returns: a deadlock raises an error or times the test out."""
    turn_count = turns(url, 6)
    new_jobs = [new_job(f"j{n}", cursor=NOW + 9 * SEC, overlap="allow") for n in range(30)]
    async with open_stores(url, 2) as (first, second):
        jobs = await add_jobs(first, *new_jobs)

        await asyncio.gather(
            claim_and_fail(first, jobs, turn_count, reverse=False),
            claim_and_fail(second, jobs, turn_count, reverse=True),
            claim_and_fail(first, jobs, turn_count, reverse=True),
            hold_and_release_all_jobs(second, turn_count),
        )
