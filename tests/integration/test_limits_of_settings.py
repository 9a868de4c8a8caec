"""No value that the settings accept stops a node.

The lowest and the highest value of each numeric setting come from the schema. A node runs on a
SQLite "file", or on the "servers" PostgreSQL and Redis. The usual cases apply many limits together.
If one fails, `make test-deep` names the setting: it has a case for each setting alone.
"""

import asyncio
import math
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
from everbell.domain.job import Job
from everbell.domain.jobs.actions import CommandAction, HttpAction
from everbell.domain.runs.states import FINAL
from everbell.ports.store import RunFilter
from everbell.stores.postgres.queries import cluster
from everbell.usecases.runs import runs
from support.callers.asgi import AsgiClient
from support.contracts.making import new_job, project

NUMERIC = {name: field for name, field in all_fields().items() if field.base in {int, float}}
HUGE = 10**30
"""Stands in for the limit of a setting that has none."""
SMALLEST = math.ulp(0.0)
NEEDS_SERVERS = pytest.mark.requires("postgres", "redis-server")
ECHO = CommandAction(argv=("echo", "hello"))


def limit(field: Field, bound: str) -> Any:
    """Return the bound "gt", "ge" or "le" of a setting, or None if it has no such bound."""
    values = (getattr(meta, bound) for meta in field.metas)
    return next((value for value in values if value is not None), None)


def lowest(field: Field) -> float:
    if limit(field, "gt") is not None:
        return math.nextafter(limit(field, "gt"), math.inf)
    return -HUGE if limit(field, "ge") is None else limit(field, "ge")


def highest(field: Field) -> float:
    return HUGE if limit(field, "le") is None else limit(field, "le")


HIGHEST = {name: highest(field) for name, field in NUMERIC.items()}
LOWEST = {name: lowest(field) for name, field in NUMERIC.items()}
LOWEST_IDLE = {
    name: LOWEST[name] for name in ("node.lease", "node.max_clock_offset", "engine.look_ahead")
}
"""With these values, a node rightly starts no run. It must still stay up."""
LOWEST_WORKING = {name: value for name, value in LOWEST.items() if name not in LOWEST_IDLE}


def together(title: str, values: dict[str, float]) -> list[Any]:
    """Return a case with all values on a file, and one on servers."""
    return [
        pytest.param("file", values, id=f"file-{title}"),
        pytest.param("servers", values, id=f"servers-{title}", marks=NEEDS_SERVERS),
    ]


def each_alone(title: str, values: dict[str, float]) -> list[Any]:
    """Return a deep case for each value on a file, and on servers if it concerns them."""
    cases = []
    for name, value in values.items():
        marks = [pytest.mark.deep]
        cases.append(pytest.param("file", {name: value}, id=f"file-{title}-{name}", marks=marks))
        if name.startswith(("database.", "redis.", "node.")):
            case_id = f"servers-{title}-{name}"
            marks = [pytest.mark.deep, NEEDS_SERVERS]
            cases.append(pytest.param("servers", {name: value}, id=case_id, marks=marks))
    return cases


def with_valid_lease(values: dict[str, float]) -> dict[str, float]:
    """Return the nearest values in which the lease is longer than a heartbeat, as it must be."""
    heartbeat_s = values.get("node.heartbeat", NUMERIC["node.heartbeat"].default)
    lease_s = values.get("node.lease", NUMERIC["node.lease"].default)
    if lease_s > heartbeat_s:
        return values
    lease_s = max(lease_s, 2 * SMALLEST, values.get("node.heartbeat", 0))
    return values | {"node.lease": lease_s, "node.heartbeat": math.nextafter(lease_s, 0)}


def running_node(settings, directory):
    """Return a context manager that runs a node in this process."""

    async def prepare_nothing(_services):
        pass

    loaded = load_settings(None, {}, settings, cwd=directory)
    program = Program(functions=None, prepare=prepare_nothing)
    return embedded(loaded, Secrets(secret_key="ab" * 32), program)


async def until_available(call, *arguments):
    """Repeat a call that is refused: the lowest ``database.busy_timeout`` waits for no lock."""
    async with asyncio.timeout(60):
        while True:
            try:
                return await call(*arguments)
            except StoreUnavailable:
                await asyncio.sleep(0.01)


async def request_run(node, action, project_name: str) -> Job:
    """Create a job in a new project, request a manual run, and return the job."""
    services = node.services
    owner = await until_available(services.store.add_project, project(project_name))
    new = new_job("job", owner.id, cursor=None, action=action)
    [job] = await until_available(services.store.add_jobs, [new], services.clock.now_us())
    await until_available(runs.trigger, services, job)
    return job


async def wait_for_first_result(node, job: Job) -> None:
    """Wait until an attempt of the job has ended, with any result. Fail if the engine fails."""
    only_job = RunFilter(job_id=job.id)
    while True:
        assert not node.engine.failed.is_set(), node.engine.failure
        stored = await until_available(node.services.store.list_runs, only_job, 10)
        if any(run.state in FINAL or run.attempt > 1 for run in stored):
            return
        await asyncio.sleep(0.01)


async def get(client: AsgiClient, path: str):
    answer = await client.request("GET", f"/api/v1{path}")
    if answer.status == 503:
        raise StoreUnavailable(answer.text)
    return answer


async def assert_api_responds(node, job: Job) -> None:
    client = AsgiClient(node.api, local=True)
    for path in ("/verify", "/runs", "/failed-work", f"/jobs/{job.id}/why"):
        answer = await until_available(get, client, path)
        # The API's own limits may apply: 429 = too many requests, 431 = headers too large.
        assert answer.status in {200, 429, 431}, f"{path}: {answer.text}"


@pytest.fixture
async def failing_callback():
    """An HTTP action whose receiver responds with status 500."""

    async def refuse(_request):
        return web.Response(status=500, text="not now")

    async with RawTestServer(refuse) as receiver:
        yield HttpAction(url=str(receiver.make_url("")))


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
    ("addresses", "values"),
    [
        *together("lowest-working", LOWEST_WORKING),
        *together("highest-working", HIGHEST),
        *each_alone("lowest", LOWEST_WORKING),
        *each_alone("highest", HIGHEST),
    ],
    indirect=["addresses"],
)
async def test_a_node_works_at_the_limits_of_its_settings(
    values, addresses, failing_callback, tmp_path
):
    async with running_node(with_valid_lease(values) | addresses, tmp_path) as node:
        # The node runs a command and a callback.
        command_job = await request_run(node, ECHO, "project0")
        callback_job = await request_run(node, failing_callback, "project1")
        async with asyncio.timeout(60):
            await wait_for_first_result(node, command_job)
            await wait_for_first_result(node, callback_job)

        # It also deletes old history, and serves the API.
        await until_available(node.engine.retention.delete_batch)
        await assert_api_responds(node, callback_job)
        assert not node.engine.failed.is_set(), node.engine.failure

    # It shuts down without a failure.
    assert not node.engine.failed.is_set(), node.engine.failure


@pytest.mark.parametrize(
    ("addresses", "values"),
    [*together("lowest-all", LOWEST), *each_alone("lowest", LOWEST_IDLE)],
    indirect=["addresses"],
)
async def test_a_node_stays_up_with_limits_that_let_no_run_start(
    values, addresses, failing_callback, tmp_path
):
    async with running_node(with_valid_lease(values) | addresses, tmp_path) as node:
        # The node accepts requests for runs, deletes old history, and serves the API.
        await request_run(node, ECHO, "project0")
        callback_job = await request_run(node, failing_callback, "project1")
        await until_available(node.engine.retention.delete_batch)
        await assert_api_responds(node, callback_job)
        assert not node.engine.failed.is_set(), node.engine.failure

    # It shuts down without a failure.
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
    settings = {"database.url": url, "node.heartbeat": LOWEST["node.heartbeat"]}

    async with running_node(settings, tmp_path) as node:
        assert cluster.heartbeat is send_heartbeat, "no heartbeat has timed out"
        registered_nodes = await until_available(node.services.store.list_nodes)
        assert len(registered_nodes) == 1


@pytest.mark.parametrize("text", ["inf", "-inf", "nan"])
def test_no_setting_accepts_a_number_that_is_not_finite(text: str) -> None:
    for field in NUMERIC.values():
        with pytest.raises(ConfigError):
            read_value(field, text, text=True)
        with pytest.raises(ConfigError):
            read_value(field, float(text), text=False)
