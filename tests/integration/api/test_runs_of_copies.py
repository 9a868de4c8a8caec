"""``GET /runs`` and the bus include the runs of a job's copies only on request."""

import asyncio
import json
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from everbell.bus.commands import Commands
from everbell.ports.store import NewJob
from everbell.usecases.context import LOCAL
from everbell.usecases.runs.events import RunEvents, Subscriber


async def add_copy_with_run(world):
    """Give the first job the copy `sweep@a`, and request a run of that."""
    original = await world.store.get_job(1)
    definition = replace(original.definition, name="sweep@a", run_on="host=a")
    new = NewJob(uuid="copy", project_id=1, definition=definition, next_slot_us=None, copy_of=1)
    [copy] = await world.store.add_jobs([new], world.clock.us)
    await world.local.post(f"/jobs/{copy.id}/runs")


async def add_jobs_with_runs(world):
    """Let `sweep` and `other` each have a run, and then change `sweep` to run on each machine."""
    for name in ("sweep", "other"):
        await world.job(name=name)
        await world.local.post(f"/jobs/{name}/runs")
    await world.local.patch("/jobs/sweep", {"run_on": "each"})


@pytest.mark.parametrize(
    ("query", "names"),
    [
        ("job=1", ["sweep"]),
        ("job=1&copies=false", ["sweep"]),
        ("job=1&copies=true", ["sweep", "sweep@a"]),
        ("job=2&copies=true", ["other"]),
        ("copies=true", ["other", "sweep", "sweep@a"]),
    ],
)
async def test_a_list_of_runs(world, query, names):
    await add_jobs_with_runs(world)
    await add_copy_with_run(world)

    listed = await world.local.get(f"/runs?{query}")

    assert sorted(run["job"] for run in listed.data) == names


@pytest.mark.parametrize(("copies", "names"), [(False, ["sweep"]), (True, ["sweep", "sweep@a"])])
async def test_a_subscriber_and_a_copy_that_is_added_later(memory_world, copies, names):
    world = memory_world
    await add_jobs_with_runs(world)
    events = RunEvents(world.services)
    received = []
    subscriber = Subscriber(LOCAL, 1, received.append, copies=copies)

    async def leave():
        events.remove(subscriber)

    world.clock.on_sleep = [lambda: add_copy_with_run(world), leave]
    events.add(subscriber)
    await events._polling

    assert [run.job for run in received] == names


async def send(world, message):
    """Send a command to the bus and leave at once; return the reply and the subscribers."""
    made = await world.local.post("/credentials", {"name": "bus", "scopes": ["read"]})
    login = {field: made.data[field] for field in ("api_key", "api_secret")}
    lines = []
    subscribers = []
    ended = asyncio.Event()
    ended.set()
    client = SimpleNamespace(
        errors=0, login={}, address="127.0.0.1", ended=ended, write=lines.append
    )
    commands = Commands(world.app, world.services, is_local=True)
    commands._events = SimpleNamespace(add=subscribers.append, remove=lambda _: None)
    await commands.answer(json.dumps(message | login).encode(), client)
    return SimpleNamespace(reply=json.loads(lines[-1]), subscribers=subscribers)


@pytest.mark.parametrize(
    ("fields", "copies"), [({}, False), ({"copies": None}, False), ({"copies": True}, True)]
)
async def test_subscribe_takes_the_field_copies(memory_world, fields, copies):
    await memory_world.job(name="sweep")

    sent = await send(memory_world, {"cmd": "subscribe", "job": "sweep", **fields})

    [subscriber] = sent.subscribers
    assert subscriber.copies is copies


@pytest.mark.parametrize(
    ("command", "copies", "detail"),
    [
        ("subscribe", "yes", "`copies` must be true or false"),
        ("status", True, "`status` has no field 'copies'"),
    ],
)
async def test_a_wrong_use_of_copies_is_refused(memory_world, command, copies, detail):
    sent = await send(memory_world, {"cmd": command, "job": "sweep", "copies": copies})

    assert detail in sent.reply["detail"]
