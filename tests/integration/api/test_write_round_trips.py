"""Changes take few round trips to PostgreSQL, and new jobs take none for each job."""

import pytest

from everbell.domain.jobs.actions import PythonAction
from everbell.domain.jobs.definition import Definition
from everbell.integrations.sync import StoredJobs
from everbell.shapes.job_draft import Draft
from support.costs.round_trips import counted_store

FEW = 2
MANY = 12
CALLBACK = {"kind": "http", "url": "http://example.com/hook"}


@pytest.fixture
async def counted(postgres_server):
    async with counted_store(postgres_server) as counted:
        yield counted


@pytest.fixture
def world(memory_world, counted):
    return type(memory_world)(counted.store)


@pytest.fixture
async def post(world, counted):
    """A function that sends a request with an API key, and returns its round trips."""
    client = await world.client(name="shop", scopes=["read", "write", "run"])

    async def send(path, body, **options):
        response = await client.post(path, body, **options)
        assert response.status < 300, response.text

    return lambda path, body, **options: counted.round_trips(send(path, body, **options))


def job(name, **fields):
    return {"name": name, "schedule": "0 3 * * *", "action": CALLBACK, **fields}


def job_file(owner, count, **fields):
    return {"owner": owner, "jobs": [job(f"{owner}-{number}", **fields) for number in range(count)]}


async def for_each_job(measure):
    """Return the round trips that one more job adds to ``measure(owner, count)``."""
    # Statements are prepared on first use, and some are only used once there are other jobs.
    await measure("first", FEW)
    await measure("second", FEW)
    with_few = await measure("few", FEW)
    with_many = await measure("many", MANY)
    return (with_many - with_few) / (MANY - FEW)


async def test_a_new_job(post):
    await post("/jobs", job("first"))
    await post("/jobs", job("second"))

    assert await post("/jobs", job("third")) <= 10


async def test_a_reminder_with_a_key(post):
    await post("/jobs", job("remind"))
    reminder = {"at": "2h"}
    await post("/jobs/remind/runs", reminder, headers={"idempotency-key": "1"})

    assert await post("/jobs/remind/runs", reminder, headers={"idempotency-key": "2"}) <= 9


@pytest.mark.parametrize("fields", [{}, {"limits": ["database"]}])
async def test_apply_adds_jobs_together(post, fields):
    async def add(owner, count):
        return await post("/apply", job_file(owner, count, **fields))

    assert await for_each_job(add) == 0


@pytest.mark.parametrize(
    ("fields", "allowed"),
    [
        ({}, 0),
        ({"timeout": 7}, 7),
        ({"action": {**CALLBACK, "url": "http://example.com/other"}}, 10),
        ({"schedule": "0 4 * * *"}, 13),  # with the check for a doubled or dropped run
    ],
    ids=["nothing", "timeout", "url", "schedule"],
)
async def test_apply_changes_jobs(post, fields, allowed):
    async def change(owner, count):
        await post("/apply", job_file(owner, count))
        return await post("/apply", job_file(owner, count, **fields))

    assert await for_each_job(change) <= allowed


async def test_apply_removes_jobs(post):
    async def remove(owner, count):
        await post("/apply", job_file(owner, count))
        return await post("/apply", job_file(owner, 0))

    # Eight of them keep the definition and its mark, in a transaction that may fail alone.
    # Four delete the history, in a transaction that waits until all removed jobs have stopped.
    assert await for_each_job(remove) <= 27


@pytest.fixture
def deploy(world, counted):
    """A function that stores jobs as an app's start and Django's `migrate` do."""
    world.services.checks["python"] = lambda _: None

    async def store(app, count, **fields):
        action = PythonAction(function="shop:work", app=app)
        names = [f"{app}-{number}" for number in range(count)]
        drafts = {
            name: Draft(definition=Definition(name=name, action=action, **fields)) for name in names
        }
        return await counted.round_trips(StoredJobs(world.services, app, "default").store(drafts))

    return store


async def test_an_app_adds_jobs_together(deploy):
    assert await for_each_job(deploy) == 0


async def test_an_app_changes_jobs(deploy):
    async def change(app, count):
        await deploy(app, count)
        return await deploy(app, count, timeout_s=7)

    assert await for_each_job(change) <= 8
