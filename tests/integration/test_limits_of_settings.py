"""No value that the settings accept stops a node. The cases come from their schema."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from everbell.bootstrap.assembly import Program
from everbell.bootstrap.embedded import embedded
from everbell.config.fields import Field, all_fields, read_value
from everbell.config.loader import load_settings
from everbell.config.secrets import Secrets
from everbell.domain.errors import ConfigError, StoreUnavailable
from everbell.domain.job import CommandAction, HttpAction, Job
from everbell.domain.run import FINAL
from everbell.ports.store import RunFilter
from everbell.stores.postgres.queries import cluster
from everbell.usecases.context import Services
from everbell.usecases.runs import runs
from support.callers.asgi import AsgiClient
from support.contracts.making import new_job, project

NUMERIC = {name: field for name, field in all_fields().items() if field.base in {int, float}}
HUGE = 10**30
SMALLEST = math.ulp(0.0)


def limit(field: Field, bound: str) -> Any:
    values = (getattr(meta, bound) for meta in field.metas)
    return next((value for value in values if value is not None), None)


def lowest(field: Field) -> float:
    if limit(field, "gt") is not None:
        return math.nextafter(limit(field, "gt"), math.inf)
    return -HUGE if limit(field, "ge") is None else limit(field, "ge")


def highest(field: Field) -> float:
    return HUGE if limit(field, "le") is None else limit(field, "le")


LIMITS = {
    "lowest": {name: lowest(field) for name, field in NUMERIC.items()},
    "highest": {name: highest(field) for name, field in NUMERIC.items()},
}
MAY_START_NOTHING = {
    "lowest": {"node.lease", "node.max_clock_offset", "engine.look_ahead"},
    "highest": set(),
}
"""With these values, a node rightly starts no run. It must still stay up."""


def case(
    place: str, side: str, values: dict[str, float], name: str, *, is_deep: bool = False
) -> Any:
    starts_runs = MAY_START_NOTHING[side].isdisjoint(values)
    marks = [pytest.mark.requires("postgres", "redis-server")] if place == "servers" else []
    if is_deep:
        marks.append(pytest.mark.deep)
    return pytest.param(place, values, starts_runs, id=f"{place}-{side}-{name}", marks=marks)


def cases() -> Iterator[Any]:
    """Yield all settings at once for each limit, and each one alone as a deep case."""
    for side, values in LIMITS.items():
        idle = MAY_START_NOTHING[side]
        working = {name: value for name, value in values.items() if name not in idle}
        for place in ("file", "servers"):
            yield case(place, side, working, "working")
            if idle:
                yield case(place, side, values, "all")
        for name, value in values.items():
            yield case("file", side, {name: value}, name, is_deep=True)
            if name.startswith(("database.", "redis.", "node.")):
                yield case("servers", side, {name: value}, name, is_deep=True)


def with_valid_lease(values: dict[str, float]) -> dict[str, float]:
    """Return the nearest values in which the lease is longer than a heartbeat, as it must be."""
    heartbeat_s = values.get("node.heartbeat", NUMERIC["node.heartbeat"].default)
    lease_s = values.get("node.lease", NUMERIC["node.lease"].default)
    if lease_s > heartbeat_s:
        return values
    lease_s = max(lease_s, 2 * SMALLEST, values.get("node.heartbeat", 0))
    return values | {"node.lease": lease_s, "node.heartbeat": math.nextafter(lease_s, 0)}


async def has_result(services: Services, job: Job) -> bool:
    stored = await until_available(services.store.list_runs, RunFilter(job_id=job.id), 10)
    return any(run.state in FINAL or run.attempt > 1 for run in stored)


async def until_available(call, *arguments):
    """Repeat a call that is refused: the lowest ``database.busy_timeout`` waits for no lock."""
    async with asyncio.timeout(60):
        while True:
            try:
                return await call(*arguments)
            except StoreUnavailable:
                await asyncio.sleep(0.01)


async def get(client: AsgiClient, path: str):
    answer = await client.request("GET", f"/api/v1{path}")
    if answer.status == 503:
        raise StoreUnavailable(answer.text)
    return answer


async def refuse(_: web.BaseRequest) -> web.Response:
    return web.Response(status=500, text="not now")


async def prepare_nothing(_: Services) -> None:
    pass


@pytest.fixture
def addresses(request: pytest.FixtureRequest) -> dict[str, str]:
    """The settings that name an empty database, and the other servers of a node."""
    if request.param == "file":
        return {"database.url": f"sqlite:///{request.getfixturevalue('sqlite_file')}"}
    postgres = request.getfixturevalue("postgres_server")
    redis = request.getfixturevalue("redis_server")
    redis.flush()
    return {"database.url": postgres.url(postgres.migrated_database()), "redis.addr": redis.addr}


@pytest.mark.parametrize(
    ("addresses", "values", "starts_runs"), list(cases()), indirect=["addresses"]
)
async def test_a_node_works_at_the_limits_of_its_settings(
    values: dict[str, float], starts_runs: bool, addresses: dict[str, str], tmp_path: Path
) -> None:
    overrides = with_valid_lease(values) | addresses
    loaded = load_settings(None, {}, overrides, cwd=tmp_path)
    program = Program(functions=None, prepare=prepare_nothing)
    async with (
        RawTestServer(refuse) as receiver,
        embedded(loaded, Secrets(secret_key="ab" * 32), program) as node,
    ):
        services = node.services
        actions = (
            CommandAction(argv=("echo", "hello")),
            HttpAction(url=str(receiver.make_url(""))),
        )
        started = []
        for number, action in enumerate(actions):
            owner = await until_available(services.store.add_project, project(f"project{number}"))
            new = new_job("job", owner.id, cursor=None, action=action)
            [job] = await until_available(services.store.add_jobs, [new], services.clock.now_us())
            await until_available(runs.trigger, services, job)
            started.append(job)
        async with asyncio.timeout(60):
            for job in started if starts_runs else ():
                while not (node.engine.failed.is_set() or await has_result(services, job)):
                    await asyncio.sleep(0.01)
        await until_available(node.engine.retention.delete_batch)
        client = AsgiClient(node.api, local=True)
        for path in ("/verify", "/runs", "/failed-work", f"/jobs/{job.id}/why"):
            answer = await until_available(get, client, path)
            assert answer.status in {200, 429, 431}, answer.text  # the API's limits may apply
        assert not node.engine.failed.is_set(), node.engine.failure
    assert not node.engine.failed.is_set(), node.engine.failure


@pytest.mark.requires("postgres")
async def test_a_node_with_the_shortest_heartbeat_starts_although_its_first_one_times_out(
    postgres_server, monkeypatch, tmp_path
):
    send_heartbeat = cluster.heartbeat

    async def time_out_once(session, node, presence):
        monkeypatch.setattr(cluster, "heartbeat", send_heartbeat)
        await session.execute_with_deadline(0.1, "SELECT pg_sleep(5)")

    monkeypatch.setattr(cluster, "heartbeat", time_out_once)
    url = postgres_server.url(postgres_server.migrated_database())
    overrides = {"database.url": url, "node.heartbeat": LIMITS["lowest"]["node.heartbeat"]}
    loaded = load_settings(None, {}, overrides, cwd=tmp_path)
    program = Program(functions=None, prepare=prepare_nothing)

    async with embedded(loaded, Secrets(secret_key="ab" * 32), program) as node:
        assert cluster.heartbeat is send_heartbeat
        assert len(await until_available(node.services.store.list_nodes)) == 1


@pytest.mark.parametrize("text", ["inf", "-inf", "nan"])
def test_no_setting_accepts_a_number_that_is_not_finite(text: str) -> None:
    for field in NUMERIC.values():
        for value, is_text in ((text, True), (float(text), False)):
            with pytest.raises(ConfigError):
                read_value(field, value, text=is_text)
