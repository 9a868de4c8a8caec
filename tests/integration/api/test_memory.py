"""What requests hold in memory: short pages of large jobs, few large requests at once."""

import asyncio
import dataclasses

from everbell.api.app import create_app
from everbell.config.schema import Server, Settings
from everbell.serving.limits import AT_ONCE, LARGE_AT_ONCE
from support.callers.asgi import AsgiClient


async def test_a_page_of_large_jobs_is_short_and_the_next_one_follows(world, monkeypatch):
    monkeypatch.setattr("everbell.usecases.jobs.job_pages.PAGE_BYTES", 20_000)
    for number in range(7):
        await world.job(name=f"j{number}", data="x" * 8_000)
    found, offset, pages = [], 0, 0
    while True:
        answer = (await world.local.get(f"/jobs?limit=50&offset={offset}")).json()
        found += [one["name"] for one in answer["data"]]
        pages += 1
        assert answer["page"]["total"] == 7
        # Either way of going on leaves out nothing.
        offset += len(answer["data"])
        if offset >= 7:
            break
        assert answer["page"]["limit"] == 2
        assert len(answer["data"]) == 2
    assert found == [f"j{number}" for number in range(7)]
    assert pages == 4


class Sender:
    """Requests whose bodies do not come until ``go`` is set; counts those that are waited for."""

    def __init__(self, app):
        self.app = app
        self.go = asyncio.Event()
        self.awaited = 0

    async def post(self, client, length, body=b'{"name": "p"}'):
        """Return the status of the answer."""
        sent = []

        async def receive():
            if not sent and not self.go.is_set():
                self.awaited += 1
                await self.go.wait()
            return {"type": "http.request", "body": body, "more_body": False}

        async def send(message):
            sent.append(message)

        headers = {"content-type": "application/json", "content-length": str(length)}
        scope = client._scope("POST", "/projects", {**client.headers, **headers})
        await self.app(scope, receive, send)
        return sent[0]["status"]

    async def start(self, client, count, length=13):
        """Send requests, and return their tasks once nothing more happens."""
        tasks = [asyncio.create_task(self.post(client, length)) for _ in range(count)]
        before = -1
        while before != self.awaited or self.awaited == 0:
            before = self.awaited
            for _ in range(200):
                await asyncio.sleep(0)
        return tasks


async def test_one_key_never_takes_all_connections(memory_world):
    settings = Settings(server=Server(max_connections=8))
    app = create_app(dataclasses.replace(memory_world.services, settings=settings))
    keys = [await memory_world.client() for _ in range(2)]
    greedy, other = (AsgiClient(app, headers=key.headers) for key in keys)
    sender = Sender(app)
    slow = await sender.start(greedy, 20)
    assert sender.awaited == 4
    assert [one.result() for one in slow if one.done()] == [429] * 16
    assert (await other.get("/jobs")).status == 200
    sender.go.set()
    await asyncio.gather(*slow)
    assert (await greedy.get("/jobs")).status == 200


async def test_of_large_bodies_of_one_key_two_are_in_memory_at_once(memory_world):
    key = await memory_world.client()
    sender = Sender(memory_world.app)
    slow = await sender.start(key, 10, length=100_000)
    assert sender.awaited == LARGE_AT_ONCE
    small = await sender.start(key, 5)
    assert sender.awaited == LARGE_AT_ONCE + 5
    sender.go.set()
    assert {await one for one in slow} == {201, 409}
    assert {await one for one in small} == {409}


async def test_a_key_with_many_requests_has_some_of_them_worked_on_at_once(memory_world):
    sender = Sender(memory_world.app)
    slow = await sender.start(await memory_world.client(), 50)
    assert sender.awaited == AT_ONCE
    other = await sender.start(await memory_world.client(), 1)
    assert sender.awaited == AT_ONCE + 1
    sender.go.set()
    assert {await one for one in (*slow, *other)} == {201, 409}
