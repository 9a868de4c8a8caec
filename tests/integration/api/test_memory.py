"""What requests hold in memory: short pages of large jobs, few large requests at once.

The node reads a request's body only once it works on that request. So a sender that holds back its
bodies can count the requests in progress. Each of its requests creates the same project.
"""

import asyncio
import dataclasses

from everbell.api.app import create_app
from everbell.config.schema import Server, Settings
from everbell.serving.limits import AT_ONCE, LARGE_AT_ONCE
from support.callers.asgi import AsgiClient

CREATED = 201
NAME_TAKEN = 409
TOO_MANY_REQUESTS = 429
BODY = b'{"name": "p"}'


async def test_a_page_of_large_jobs_is_short_and_the_next_one_follows(world, monkeypatch):
    monkeypatch.setattr("everbell.usecases.jobs.job_pages.PAGE_BYTES", 20_000)
    for number in range(7):
        await world.job(name=f"j{number}", data="x" * 8_000)  # two fit on a page

    names, totals, limits = [], [], []
    for offset in (0, 2, 4, 6):
        answer = (await world.local.get(f"/jobs?limit=50&offset={offset}")).json()
        names.append([job["name"] for job in answer["data"]])
        totals.append(answer["page"]["total"])
        limits.append(answer["page"]["limit"])

    assert names == [["j0", "j1"], ["j2", "j3"], ["j4", "j5"], ["j6"]]
    assert totals == [7, 7, 7, 7]
    assert limits[:-1] == [2, 2, 2], "offset + limit is where the next page begins"


class SlowSender:
    """Sends the headers of requests at once, and their bodies only at `send_bodies`."""

    def __init__(self, app):
        self.in_progress = 0  # requests whose body the node is waiting for
        self._app = app
        self._may_send = asyncio.Event()

    async def start(self, client, *, count, content_length=len(BODY)):
        """Start requests. Once the node takes no more, return tasks that give their statuses."""
        tasks = [asyncio.create_task(self._post(client, content_length)) for _ in range(count)]
        before = -1
        while before != self.in_progress or self.in_progress == 0:
            before = self.in_progress
            for _ in range(200):
                await asyncio.sleep(0)
        return tasks

    def send_bodies(self):
        self._may_send.set()

    async def _post(self, client, content_length):
        sent = []

        async def receive():
            if not sent and not self._may_send.is_set():
                self.in_progress += 1
                await self._may_send.wait()
            return {"type": "http.request", "body": BODY.ljust(content_length), "more_body": False}

        async def send(message):
            sent.append(message)

        headers = {"content-type": "application/json", "content-length": str(content_length)}
        scope = client._scope("POST", "/projects", {**client.headers, **headers})
        await self._app(scope, receive, send)
        return sent[0]["status"]


async def statuses_of(requests):
    return {await request for request in requests}


async def test_one_key_gets_only_half_of_the_connections(memory_world):
    settings = Settings(server=Server(max_connections=8))
    app = create_app(dataclasses.replace(memory_world.services, settings=settings))
    greedy = AsgiClient(app, headers=(await memory_world.client()).headers)
    other = AsgiClient(app, headers=(await memory_world.client()).headers)
    sender = SlowSender(app)

    # Of 20 requests, 4 get one of the 8 connections. Another key is still served.
    requests = await sender.start(greedy, count=20)
    answered_at_once = [request.result() for request in requests if request.done()]
    assert sender.in_progress == 4
    assert answered_at_once == [TOO_MANY_REQUESTS] * 16
    assert (await other.get("/jobs")).status == 200

    # After its requests have ended, the greedy key is served again.
    sender.send_bodies()
    await asyncio.gather(*requests)
    assert (await greedy.get("/jobs")).status == 200


async def test_large_bodies_of_one_key_wait_for_their_turn_but_small_ones_do_not(memory_world):
    client = await memory_world.client()
    sender = SlowSender(memory_world.app)

    large = await sender.start(client, count=10, content_length=100_000)
    assert sender.in_progress == LARGE_AT_ONCE

    small = await sender.start(client, count=5)
    assert sender.in_progress == LARGE_AT_ONCE + 5

    # None is refused for the load. The first creates the project, and the others find it.
    sender.send_bodies()
    assert await statuses_of(large) == {CREATED, NAME_TAKEN}
    assert await statuses_of(small) == {NAME_TAKEN}


async def test_many_requests_of_one_key_wait_for_their_turn_but_another_key_does_not(memory_world):
    sender = SlowSender(memory_world.app)

    of_busy_key = await sender.start(await memory_world.client(), count=50)
    assert sender.in_progress == AT_ONCE

    of_other_key = await sender.start(await memory_world.client(), count=1)
    assert sender.in_progress == AT_ONCE + 1

    # None is refused for the load. The first creates the project, and the others find it.
    sender.send_bodies()
    assert await statuses_of(of_busy_key + of_other_key) == {CREATED, NAME_TAKEN}
