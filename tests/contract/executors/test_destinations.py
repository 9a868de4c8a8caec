import asyncio
import contextlib
import logging

import pytest
from aiohttp import web
from msgspec.structs import replace

from everbell.config.schema import Callbacks, Settings
from everbell.domain.job import HttpAction
from everbell.domain.runs import admission, destinations
from everbell.domain.runs.admission import Step
from everbell.domain.runs.lanes import callback_lane, target_of
from everbell.domain.runs.shared_rates import Senders
from everbell.engine.running.admission import new_admission
from everbell.executors.http.executor import HttpExecutor
from everbell.telemetry.clock import SystemClock
from support.contracts.executor_contract import ListSink, assignment
from support.processes.free_ports import free_port


class HandClock(SystemClock):
    """Time passes for the breaker only when the test says so."""

    def __init__(self):
        self.now = 100.0

    def monotonic(self):
        return self.now


class Sender:
    """An executor behind the limits of a node."""

    def __init__(self, clock, callbacks):
        self.clock = clock
        self.executor = HttpExecutor(callbacks, clock, "everbell/test")
        settings = Settings(callbacks=callbacks)
        self.admission = new_admission(settings, Senders(int), is_contested=bool, stuck_threads=int)

    def refusal(self, url):
        refusal = self.admission.refusal((step_of(HttpAction(url=url)),), self.clock.monotonic())
        return refusal and (refusal.wait.code, refusal.ask_again_s)

    async def run(self, work, cancel, sink):
        assert self.refusal(work.action.url) is None
        permit = self.admission.admit(work.run.key, step_of(work.action), self.clock.monotonic())
        try:
            return await self.executor.run(
                replace(work, request_permit=permit.request_permit), cancel, sink
            )
        finally:
            self.admission.release(permit)

    def destinations(self):
        return list(reversed(self.admission.destinations.values()))


def step_of(action):
    lane = callback_lane(1, target_of(action))
    return Step(lane, lane, target_of(action))


@contextlib.asynccontextmanager
async def executor(clock=None, **settings):
    sender = Sender(clock or SystemClock(), Callbacks(**settings))
    try:
        yield sender
    finally:
        await sender.executor.close()


async def go(http, url, **more):
    return await http.run(assignment(HttpAction(url=url), **more), asyncio.Event(), ListSink())


async def test_it_is_left_alone_then_tried_once_then_called_again(server, caplog):
    caplog.set_level(logging.INFO)
    clock, status = HandClock(), 500

    async def reply(request):
        return web.Response(status=status)

    server.reply = reply
    async with executor(clock, breaker_failures=3, breaker_open=20) as http:
        for _ in range(3):
            assert (await go(http, server.url)).code == 500
        clock.now += 5
        assert http.refusal(server.url) == ("breaker", 15)
        assert len(server.seen) == 3
        assert http.destinations()[0].state == "open"
        clock.now += 15
        status = 200
        assert (await go(http, server.url)).state == "succeeded"
        assert http.destinations()[0].state == "closed"
        assert (await go(http, server.url)).state == "succeeded"
    logged = [one.getMessage() for one in caplog.records if one.name.endswith("admission")]
    name = f"http://127.0.0.1:{server.port}"
    assert logged == [
        f"callbacks to {name} are paused for 20 s: 3 requests in a row failed",
        f"sending one callback to {name} to check whether it responds again",
        f"callbacks to {name} resume: it responds again",
    ]


async def test_only_one_probe_at_a_time(server):
    clock = HandClock()
    async with executor(clock, breaker_failures=1, breaker_open=20) as http:
        assert (await go(http, f"{server.url}/fail")).code == 503
        clock.now += 20
        cancel, sink = asyncio.Event(), ListSink()
        hanging = assignment(HttpAction(url=f"{server.url}/slow"))
        gone = asyncio.Event()

        async def reply(request):
            gone.set()
            await server.release.wait()
            return web.Response()

        server.reply = reply
        probe = asyncio.ensure_future(http.run(hanging, cancel, sink))
        await gone.wait()
        assert http.refusal(server.url) == ("breaker", destinations.PROBE_WAIT_S)
        assert http.destinations()[0].state == "half_open"
        cancel.set()
        assert (await probe).state == "cancelled"
        server.reply = None
        assert (await go(http, f"{server.url}/ok")).state == "succeeded"


async def test_other_destinations_are_called(server):
    async with executor(HandClock(), breaker_failures=1) as http:
        refused = f"http://127.0.0.1:{free_port()}/"
        assert "refused" in (await go(http, refused)).error
        assert http.refusal(refused) == ("breaker", 30)
        assert (await go(http, server.url)).state == "succeeded"
        assert [one.state for one in http.destinations()] == ["closed", "open"]


@pytest.mark.parametrize("status", [200, 301, 404, 408, 429])
async def test_who_answers_lives(server, status):
    async def reply(request):
        return web.Response(status=status)

    async with executor(HandClock(), breaker_failures=2) as http:
        for _ in range(2):
            await go(http, f"{server.url}/fail")
            server.reply = reply
            assert (await go(http, f"{server.url}/ok")).code == status
        assert http.destinations()[0].failures == 0


async def test_no_answer_in_time_is_a_failure_of_the_destination(server):
    async def reply(request):
        await server.release.wait()

    server.reply = reply
    async with executor(HandClock(), breaker_failures=2) as http:
        assert (await go(http, server.url, timeout_s=0.05)).state == "timed_out"
        assert http.destinations()[0].failures == 1
        # An answer that began in time shows that the destination lives.
        assert (await go(http, f"{server.url}/hang", timeout_s=3)).state == "timed_out"
        assert http.destinations()[0].failures == 0
        batch = assignment(HttpAction(url=server.url, batch=True), timeout_s=0.05)
        assert (await http.run(batch, asyncio.Event(), ListSink())).state == "timed_out"
        assert http.destinations()[0].failures == 1


async def test_a_request_above_the_rate_is_not_started_and_blocks_no_other_destination(server):
    async with executor(HandClock(), rate=0.5, burst=1) as http:
        assert (await go(http, server.url)).state == "succeeded"
        assert http.refusal(server.url) == ("rate", 2)
        assert (await go(http, f"http://localhost:{server.port}/")).state == "succeeded"
    assert len(server.seen) == 2


async def test_destinations_are_bounded(monkeypatch):
    monkeypatch.setattr(admission, "DESTINATIONS_MAX", 3)
    async with executor(HandClock(), rate=1) as http:
        for number in range(10):
            assert http.refusal(f"http://h{number}/") is None
        names = [destination.name for destination in http.destinations()]
    assert names == ["http://h9:80", "http://h8:80", "http://h7:80"]


async def test_off_means_off(server):
    async with executor() as http:
        for _ in range(3):
            await go(http, f"{server.url}/fail")
        assert http.destinations() == []
