"""Whole nodes in virtual time, their receivers, and a terminal."""

import asyncio
import contextlib
import inspect
import io
import json
import re
import shlex
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from typing import NamedTuple
from unittest import mock

import msgspec
from aiohttp import web
from msgspec.structs import replace

from everbell.bootstrap.assembly import Machine, assemble
from everbell.bootstrap.node_api import create_api
from everbell.bootstrap.node_start import start_watches
from everbell.cli.api import Api
from everbell.cli.main import run as run_command
from everbell.client import wire
from everbell.client.sync.transport import Transport
from everbell.config.schema import Settings
from everbell.config.secrets import Secrets
from everbell.domain.run import Outcome
from everbell.domain.times import DAY_US, HOUR_US, MINUTE_US, US, iso
from everbell.engine.cluster.placement import Placement
from everbell.engine.running.change_watcher import ChangeWatcher
from everbell.executors.registry import build_executors
from everbell.testing.virtual import SimClock, SimEntropy, SimLoad
from everbell.usecases.offload import InPlace
from support.callers.asgi import AsgiClient
from support.outages.story import HOSTS, MINUTES
from support.virtual.virtual_network import NetworkLoop

PORT = 8000
RECEIVER = f"http://127.0.0.1:{PORT}"
CALL_S = 0.2
"""Calls take time, so that overlap policies matter."""
QUIET_S = 10
"""A repair has ended if no call arrives for this long."""
SUMMARY_MINUTES = 7
"""A node may return only after the last slot. Its summary follows within six more minutes."""
POLLS_S = {ChangeWatcher: 0.9, Placement: 8}
"""At their usual rates, these polls would take most of the CPU time."""
_REPEATING_COMMAND = re.compile(r"everbell (?:failed retry|run retry|job run|backfill)[^`\n]*")


class Call(NamedTuple):
    caller: str
    slot: float
    previous_slot: float | None
    is_accepted: bool


class LeftOut(NamedTuple):
    caller: str
    first_slot: float
    last_slot: float
    reason: str


class Earlier(NamedTuple):
    amount: int
    command: str


class BlockingStore:
    """A store on a server. Each call blocks the caller's loop, so it takes no virtual time."""

    def __init__(self, store, wait_for):
        self._store = store
        self._wait_for = wait_for

    @classmethod
    @contextlib.contextmanager
    def open(cls, opening):
        runner = asyncio.Runner()
        with ThreadPoolExecutor(1) as thread:

            def wait_for(work):
                return thread.submit(runner.run, work).result()

            store = wait_for(opening)
            try:
                yield cls(store, wait_for)
            finally:
                wait_for(store.close())
                thread.submit(runner.close).result()

    def audited(self, entry, receipt=None):
        return BlockingStore(self._store.audited(entry, receipt), self._wait_for)

    async def heartbeat(self, node):
        """Hide the server's clock, which doesn't follow virtual time."""
        return replace(self._wait_for(self._store.heartbeat(node)), store_us=None)

    def __getattr__(self, verb):
        if verb in {"for_requests", "watch_writes", "wakeups", "primaries"}:
            raise AttributeError(verb)  # these would reach the store from the wrong loop
        method = getattr(self._store, verb)
        if not callable(method):
            return method

        async def finish(work):
            return self._wait_for(work)

        def call(*args, **kwargs):
            answer = method(*args, **kwargs)
            return finish(answer) if inspect.isawaitable(answer) else answer

        return call


class _Transport(Transport):
    def __init__(self, send):
        super().__init__(0.0, None)
        self.send = send


class _Programs:
    """Stands in for processes and threads, which don't follow virtual time."""

    def __init__(self, call):
        self._call = call

    async def run(self, work, cancel, sink):
        if await self._call(work.job_name, iso(work.slot_us)):
            return Outcome(state="succeeded", code=0)
        return Outcome(state="failed", code=1, error="exit code 1")

    def check(self, action):
        """Accept every action."""

    async def close(self):
        """Leave nothing open."""


class OutageInstallation(contextlib.ExitStack):
    """Time passes only inside its methods, which aren't async because the command line isn't."""

    def __init__(self, store, story):
        super().__init__()
        self.calls = []
        self.alerts = []
        self._store = store
        self._story = story
        # PostgreSQL's partitions and the command line follow the real date.
        self._start_us = (time.time_ns() // 1000 // DAY_US - 1) * DAY_US + 12 * HOUR_US
        self._run = self.enter_context(asyncio.Runner(loop_factory=NetworkLoop)).run
        self._entropy = SimEntropy("outage")
        self._minute = -1
        self._nodes = []
        self._watches = []
        self._holds = {}
        self.enter_context(mock.patch("everbell.usecases.machines.machines.PERIOD_S", 10))
        self._run(self._open())
        self.callback(lambda: self._run(self._close()))

    def play(self):
        """Play the story, and wait for its alerts. Afterwards, all nodes and receivers work."""
        self._run(self._play())

    def advice(self, *, with_earlier=False):
        """Return the commands in the alerts that repeat work, oldest first.

        Those with `--include earlier` are only advised if each slot counts after all.
        """
        commands = _REPEATING_COMMAND.findall("\n".join(self.alerts))
        commands = [line for line in commands if with_earlier or "--include earlier" not in line]
        return list(dict.fromkeys(commands))

    def type(self, command):
        """Type a command, and return the slots that it names as left out."""
        api = Api(_Transport(self._send))
        output = io.StringIO()
        words = shlex.split(command)[1:]
        assert words[:2] == ["failed", "retry"], f"not safe to type twice: {command}"
        with (
            mock.patch("everbell.cli.connection.open_api", return_value=api),
            contextlib.redirect_stdout(output),
        ):
            assert run_command([*words, "--yes", "--json"]) == 0, command
        return [
            LeftOut(
                caller=slots["job"],
                first_slot=self._slot(slots["first_slot"]),
                last_slot=self._slot(slots["last_slot"]),
                reason=slots["left_out"],
            )
            for slots in json.loads(output.getvalue())["data"].get("scheduled", ())
            if slots["left_out"]
        ]

    def earlier(self, command):
        """Return the earlier slots that a command names, by job: their number and their command."""
        output = io.StringIO()
        with (
            mock.patch(
                "everbell.cli.connection.open_api", return_value=Api(_Transport(self._send))
            ),
            contextlib.redirect_stderr(output),
        ):
            assert run_command([*shlex.split(command)[1:], "--dry-run"]) == 0, command
        lines = re.findall(r"`(\S+)`, (\d+) earlier runs?: `(.+)`", output.getvalue())
        return {job: Earlier(int(amount), advice) for job, amount, advice in lines}

    def time_of(self, slot):
        return iso(self._start_us + slot * MINUTE_US)

    def take_calls(self):
        """Wait until no more calls arrive, and return those since the last time."""
        count = None
        while count != len(self.calls):
            count = len(self.calls)
            self._run(self._clock.sleep(QUIET_S))
        calls = self.calls
        self.calls = []
        return calls

    def _send(self, request):
        target = request.url.removeprefix("http://localhost")
        options = {"headers": request.headers, "chunks": [request.body or b""]}
        answer = self._run(self._api.request(request.method, target, **options))
        return wire.Reply(answer.status, answer.headers, answer.body)

    def _slot(self, text):
        return (datetime.fromisoformat(text).timestamp() * US - self._start_us) / MINUTE_US

    async def _receive(self, request):
        body = await request.json()
        if request.path == "/alert":
            self.alerts.append(body["job"]["data"]["text"])
            return web.Response()
        caller = body["job"]["name"]
        slot_time = request.query.get("to", body["run"]["slot"])
        previous_slot = self._slot(request.query["from"]) if "from" in request.query else None
        is_accepted = await self._call(caller, slot_time, previous_slot)
        return web.Response(status=200 if is_accepted else 500)

    async def _call(self, caller, slot_time, previous_slot=None):
        slot = self._slot(slot_time)
        is_accepted = self._minute not in self._story.broken.get(caller, ())
        self.calls.append(Call(caller, slot, previous_slot, is_accepted))
        await self._clock.sleep(CALL_S)
        return is_accepted

    async def _open(self):
        self._clock = SimClock(self._start_us - 40 * US)
        self._receiver = web.Server(self._receive, access_log=None)
        asyncio.get_running_loop().servers[PORT] = self._receiver

    async def _close(self):
        await self._stop_nodes()
        await self._receiver.shutdown(1)

    async def _start_nodes(self):
        has_copies = any(job.is_on_each for job in self._story.jobs)
        for host in HOSTS if has_copies else HOSTS[:1]:
            # Rare polls save CPU time.
            sections = {"node": {"host": host, "heartbeat": 8, "lease": 24}, "engine": {"poll": 4}}
            settings = msgspec.convert(sections, Settings)
            executors = build_executors(settings, self._clock, "test", None, store=self._store)
            executors |= dict.fromkeys(("command", "python"), _Programs(self._call))
            machine = Machine(self._clock, self._entropy, SimLoad(), executors, lambda _: InPlace())
            storage = (self._store, None)
            node = assemble(settings, Secrets("k" * 64), storage, "", None, pid=1, machine=machine)
            await node.engine.start()
            for service in node.engine.services():
                service.poll_every(POLLS_S.get(type(service), service.period_s))
            self._nodes.append(node)
            self._watches += start_watches(node.engine, node.services, node.side_tasks)
        self._api = AsgiClient(create_api(self._nodes[0]), local=True)

    async def _stop_nodes(self):
        while self._watches:
            self._watches.pop().cancel()
        while self._nodes:
            engine = self._nodes.pop().engine
            await engine.stop()
            assert not engine.failure

    async def _request(self, method, path, body):
        answer = await self._api.request(method, f"/api/v1{path}", body)
        assert answer.status < 300, answer.text
        return answer.data

    async def _play(self):
        await self._start_nodes()
        await self._create_jobs()
        for minute in range(MINUTES + SUMMARY_MINUTES):
            at_us = self._start_us + minute * MINUTE_US - 30 * US
            await self._clock.sleep((at_us - self._clock.now_us()) / US)
            self._minute = minute
            if minute in self._story.down:
                await self._stop_nodes()
            elif not self._nodes:
                await self._start_nodes()
            await self._clock.sleep(15)
            for job in self._story.jobs:
                await self._change(job, minute)

    async def _create_jobs(self):
        alert = {"kind": "notify", "to": [f"{RECEIVER}/alert"]}
        await self._request("POST", "/jobs", {"name": "ops", "action": alert})
        jobs = self._story.jobs
        for job in jobs:
            await self._request("POST", "/jobs", _definition(job))
        for leader in jobs:
            then = [{"job": job.name, "on": job.on} for job in jobs if job.follows == leader.name]
            if then:
                await self._request("PATCH", f"/jobs/{leader.name}", {"then": then})

    async def _change(self, job, minute):
        if self._story.edited.get(job.name) == minute:
            schedule = _schedule(self._story.step_at(job, MINUTES))
            await self._request("PATCH", f"/jobs/{job.name}", {"schedule": schedule})
        is_held = minute in self._story.held.get(job.name, ())
        if is_held and job.name not in self._holds:
            hold = await self._request("POST", "/holds", {"scope": "job", "target": job.name})
            self._holds[job.name] = hold["id"]
        if not is_held and job.name in self._holds:
            hold_id = self._holds.pop(job.name)
            await self._request("POST", f"/holds/{hold_id}/release", {"missed": "skip"})


def _schedule(step):
    return f"0-{MINUTES - 1}/{step} 12 * * *"


def _definition(job):
    url = f"{RECEIVER}/work"
    if job.has_template:
        url += "?to=${run.slot}"
        if not job.follows and not job.is_on_each:  # these have no schedule of their own
            url += "&from=${run.previous_slot}"
    actions = {
        "http": {"url": url, "template": job.has_template},
        "command": {"argv": ["sh", "-c", "send $EVERBELL_SLOT"]},
        "python": {"function": "reports:send"},
    }
    return {
        "name": job.name,
        "action": {"kind": job.kind, **actions[job.kind]},
        "schedule": None if job.follows else _schedule(job.step),
        "timezone": "UTC",
        "misfire": {"policy": job.misfire, "max_catch_up": job.max_catch_up},
        "overlap": job.overlap,
        "delivery": job.delivery,
        "retry": {"max": job.retries},
        "run_on": "each" if job.is_on_each else "",
        "needs": {"jobs": job.needs} if job.needs else None,
    }
