"""The circuit breaker and the rate limit that protect each destination (scheme, host and port).

A breaker is "closed" while requests pass, "open" while it pauses them, and "half_open" while one
request, the probe, tests the destination. Its clock only moves when a test changes `clock.now`.

The fixture `server` answers `/fail` with 503. At `/hang`, it begins a response that never ends.
It answers all other paths with 200, unless a test sets the handler `server.reply`.
"""

import asyncio
import contextlib
import logging
from typing import NamedTuple

import pytest
from aiohttp import web
from msgspec.structs import replace

from everbell.config.schema import Callbacks, Settings
from everbell.domain.jobs.actions import HttpAction
from everbell.domain.runs import admission
from everbell.domain.runs.admission import Step
from everbell.domain.runs.destinations import PROBE_WAIT_S
from everbell.domain.runs.lanes import callback_lane, target_of
from everbell.domain.runs.shared_rates import Senders
from everbell.engine.running.admission import new_admission
from everbell.executors.http.executor import HttpExecutor
from everbell.system import SystemClock
from support.contracts.executor_contract import ListSink, assignment
from support.processes.free_ports import free_port


class ManualClock(SystemClock):
    def __init__(self):
        self.now = 100.0

    def monotonic(self):
        return self.now


class Refusal(NamedTuple):
    reason: str
    ask_again_s: float


class Sender:
    """An executor behind the limits of a node."""

    def __init__(self, clock, callbacks):
        self.clock = clock
        self.executor = HttpExecutor(callbacks, clock, "everbell/test")
        settings = Settings(callbacks=callbacks)
        self.admission = new_admission(settings, Senders(int), is_contested=bool, stuck_threads=int)
        # By name, such as "http://host:80". The least recently used destination comes first.
        self.destinations = self.admission.destinations

    def refusal(self, url):
        """Return why the node would not call a URL now, or None if it would."""
        refusal = self.admission.refusal((step_of(HttpAction(url=url)),), self.clock.monotonic())
        return refusal and Refusal(refusal.wait.code, refusal.ask_again_s)

    async def call(self, url, *, timeout_s=60.0, batch=False, cancel=None):
        """Call a URL, which the limits must allow, and return the outcome."""
        assert self.refusal(url) is None
        work = assignment(HttpAction(url=url, batch=batch), timeout_s=timeout_s)
        permit = self.admission.admit(work.run.key, step_of(work.action), self.clock.monotonic())
        work = replace(work, request_permit=permit.request_permit)
        try:
            return await self.executor.run(work, cancel or asyncio.Event(), ListSink())
        finally:
            self.admission.release(permit)


def step_of(action):
    lane = callback_lane(1, target_of(action))
    return Step(lane, lane, target_of(action))


@contextlib.asynccontextmanager
async def new_sender(clock, **settings):
    sender = Sender(clock, Callbacks(**settings))
    try:
        yield sender
    finally:
        await sender.executor.close()


def reply_with(status):
    async def reply(request):
        return web.Response(status=status)

    return reply


async def test_a_failing_destination_is_paused_then_probed_then_resumed(server, caplog):
    caplog.set_level(logging.INFO)
    clock = ManualClock()

    async with new_sender(clock, breaker_failures=3, breaker_open=20) as sender:
        # Three failures open the breaker for 20 s, of which 5 s pass.
        server.reply = reply_with(500)
        for _ in range(3):
            assert (await sender.call(server.url)).code == 500
        clock.now += 5
        assert sender.refusal(server.url) == Refusal("breaker", ask_again_s=15)
        assert len(server.seen) == 3
        assert sender.destinations[server.url].state == "open"

        # After the pause, a successful probe closes the breaker, and the next call passes.
        clock.now += 15
        server.reply = reply_with(200)
        assert (await sender.call(server.url)).state == "succeeded"
        assert sender.destinations[server.url].state == "closed"
        assert (await sender.call(server.url)).state == "succeeded"

    logged = [record.getMessage() for record in caplog.records if record.name.endswith("admission")]
    assert logged == [
        f"callbacks to {server.url} are paused for 20 s: 3 requests in a row failed",
        f"sending one callback to {server.url} to check whether it responds again",
        f"callbacks to {server.url} resume: it responds again",
    ]


async def test_only_one_probe_is_sent_at_a_time(server):
    clock = ManualClock()
    has_arrived, cancel = asyncio.Event(), asyncio.Event()

    async def hang(request):
        has_arrived.set()
        await server.release.wait()
        return web.Response()

    async with new_sender(clock, breaker_failures=1, breaker_open=20) as sender:
        # One failure opens the breaker, and its pause passes.
        assert (await sender.call(f"{server.url}/fail")).code == 503
        clock.now += 20

        # While the probe hangs, other calls are refused.
        server.reply = hang
        probe = asyncio.ensure_future(sender.call(f"{server.url}/slow", cancel=cancel))
        await has_arrived.wait()
        assert sender.refusal(server.url) == Refusal("breaker", ask_again_s=PROBE_WAIT_S)
        assert sender.destinations[server.url].state == "half_open"

        # A cancelled probe makes room for the next one.
        cancel.set()
        assert (await probe).state == "cancelled"
        server.reply = None
        assert (await sender.call(f"{server.url}/ok")).state == "succeeded"


async def test_an_open_breaker_blocks_no_other_destination(server):
    async with new_sender(ManualClock(), breaker_failures=1) as sender:
        dead_url = f"http://127.0.0.1:{free_port()}"
        assert "refused" in (await sender.call(dead_url)).error
        assert sender.refusal(dead_url) == Refusal("breaker", ask_again_s=30)  # the default pause

        outcome = await sender.call(server.url)

        assert outcome.state == "succeeded"
        assert list(sender.destinations) == [dead_url, server.url]
        assert sender.destinations[dead_url].state == "open"
        assert sender.destinations[server.url].state == "closed"


@pytest.mark.parametrize("status", [200, 301, 404, 408, 429])
async def test_a_status_below_500_resets_the_count_of_failures(server, status):
    server.reply = reply_with(status)

    async with new_sender(ManualClock(), breaker_failures=2) as sender:
        for _ in range(2):  # without the reset, the second failure would open the breaker
            await sender.call(f"{server.url}/fail")
            assert (await sender.call(f"{server.url}/ok")).code == status

        assert sender.destinations[server.url].failures == 0


async def test_a_timeout_counts_against_the_destination_unless_the_response_has_begun(server):
    async def stay_silent(request):
        await server.release.wait()

    server.reply = stay_silent

    async with new_sender(ManualClock(), breaker_failures=2) as sender:
        unanswered = await sender.call(server.url, timeout_s=0.05)
        assert unanswered.state == "timed_out"
        assert sender.destinations[server.url].failures == 1

        begun_in_time = await sender.call(f"{server.url}/hang", timeout_s=3)
        assert begun_in_time.state == "timed_out"
        assert sender.destinations[server.url].failures == 0

        unanswered_batch = await sender.call(server.url, batch=True, timeout_s=0.05)
        assert unanswered_batch.state == "timed_out"
        assert sender.destinations[server.url].failures == 1


async def test_a_request_above_the_rate_is_not_started_and_blocks_no_other_destination(server):
    other_destination = f"http://localhost:{server.port}/"  # the same server under another name

    async with new_sender(ManualClock(), rate=0.5, burst=1) as sender:
        assert (await sender.call(server.url)).state == "succeeded"

        assert sender.refusal(server.url) == Refusal("rate", ask_again_s=2)
        assert (await sender.call(other_destination)).state == "succeeded"
    assert len(server.seen) == 2


async def test_only_the_most_recently_used_destinations_are_remembered(monkeypatch):
    monkeypatch.setattr(admission, "DESTINATIONS_MAX", 3)

    async with new_sender(ManualClock(), rate=1) as sender:
        for number in range(10):
            assert sender.refusal(f"http://h{number}/") is None

        assert list(sender.destinations) == ["http://h7:80", "http://h8:80", "http://h9:80"]


async def test_without_a_breaker_or_a_rate_no_destination_is_tracked(server):
    async with new_sender(SystemClock()) as sender:
        for _ in range(3):
            await sender.call(f"{server.url}/fail")

        assert list(sender.destinations) == []
