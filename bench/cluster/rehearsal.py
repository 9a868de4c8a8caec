"""An ordinary production: two default nodes and an agent, one alert, and a distant PostgreSQL.

A quarter of the jobs are callbacks that are due together every 15 seconds. The others are callbacks
and commands that are rarely due. Meanwhile, clients request runs, create jobs and reminders, and
read pages. Then one node is killed, both are restarted in turn, and ``verify`` checks the ledger.
"""

import argparse
import asyncio
import contextlib
import json
import re
import signal
import sys
import tempfile
import time
import uuid
from collections import defaultdict
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from typing import Any

import aiohttp
from aiohttp import web

from bench.cluster.harness import SETTINGS
from bench.shared.destinations import at, callback, destinations, sleep_until, slot_s
from bench.shared.distance import DELAY_MS, distant
from bench.shared.figures import percentile
from bench.shared.installation import BATCH, rare_jobs
from support.processes.agents import AgentProcess, as_admin
from support.processes.free_ports import free_port
from support.processes.nodes import NodeProcess
from support.servers.postgres_server import PostgresServer

PERIOD_S = 15
SAMPLES = 5
RATE_S = 2
"""How long clients send requests for one rate."""
CLIENTS = 20
GIVE_UP_S = 120
Figures = dict[str, Any]


class Receiver:
    """Notes when each call arrives, and how late the planned ones are."""

    def __init__(self) -> None:
        self.arrivals_s: defaultdict[str, asyncio.Queue[float]] = defaultdict(asyncio.Queue)
        self.late_s_by_slot: defaultdict[int, list[float]] = defaultdict(list)

    async def receive(self, request: web.BaseRequest) -> web.Response:
        if request.path.startswith("/planned"):
            self.late_s_by_slot[slot_s(request)].append(time.time() - slot_s(request))
        else:
            self.arrivals_s[request.path.removeprefix("/")].put_nowait(time.time())
        return web.Response()

    async def next_arrival_s(self, name: str) -> float:
        """Wait for the next call to this path, and return its time."""
        return await asyncio.wait_for(self.arrivals_s[name].get(), GIVE_UP_S)


class Rehearsal:
    """The scenes, each of which returns its figures. Clients use the first node."""

    def __init__(self, nodes: list[NodeProcess], receiver: Receiver, port: int, jobs: int) -> None:
        self._nodes = nodes
        self._receiver = receiver
        self._port = port
        self._jobs = jobs
        self._planned = jobs // 4

    async def _post(self, path: str, body: Any) -> Any:
        return await asyncio.to_thread(self._nodes[0].make, f"/api/v1{path}", body)

    async def store_jobs(self) -> None:
        """Store the alert and all jobs."""
        port = self._port
        self._nodes[0].cli("alert", "create", "ops", "--to", f"http://127.0.0.1:{port}/alert")
        curl = {"kind": "command", "argv": ["curl", "-s", f"http://127.0.0.1:{port}/agent"]}
        jobs = list(rare_jobs(self._jobs - self._planned))
        for job in jobs[::2]:
            job["action"] = {"kind": "command", "argv": ["true"]}
        schedule = f"*/{PERIOD_S} * * * * *"
        jobs += [callback(f"planned{n}", port, schedule=schedule) for n in range(self._planned)]
        jobs += [
            callback("follower", port, overlap="allow"),
            callback("remind", port, overlap="allow"),
            callback("broken", free_port()),
            {"name": "agent", "action": curl, "run_on": "host=web1", "overlap": "allow"},
        ]
        for first in range(0, len(jobs), BATCH):
            await self._post("/jobs", jobs[first : first + BATCH])
        then = [{"job": "follower"}]
        await self._post("/jobs", callback("manual", port, overlap="allow", then=then))

    async def _request_run(self, job: str) -> float:
        requested_s = time.time()
        await self._post(f"/jobs/{job}/runs", {})
        return requested_s

    async def single_runs(self) -> Figures:
        """Measure how soon a manual run, its follower, an agent's run and an alert arrive."""
        arrival_s = self._receiver.next_arrival_s
        waits_s = defaultdict[str, list[float]](list)
        for _ in range(SAMPLES):
            requested_s = await self._request_run("manual")
            manual_s = await arrival_s("manual")
            waits_s["manual_run_ms"].append(manual_s - requested_s)
            waits_s["follower_ms"].append(await arrival_s("follower") - manual_s)
            requested_s = await self._request_run("agent")
            waits_s["agent_ms"].append(await arrival_s("agent") - requested_s)
        requested_s = await self._request_run("broken")
        waits_s["alert_ms"].append(await arrival_s("alert") - requested_s)
        return {name: round(median(values) * 1000) for name, values in waits_s.items()}

    async def requests(self) -> Figures:
        """Measure how many jobs and reminders clients create per second."""

        async def create_job() -> None:
            await self._post("/jobs", callback(f"new-{uuid.uuid4()}", self._port))

        async def create_reminder() -> None:
            await self._post("/jobs/remind/runs", {"at": "1d", "data": {"user": 7}})

        return {
            "jobs_per_s_of_one_client": await _rate(create_job, 1),
            "jobs_per_s": await _rate(create_job, CLIENTS),
            "reminders_per_s_of_one_client": await _rate(create_reminder, 1),
            "reminders_per_s": await _rate(create_reminder, CLIENTS),
        }

    async def reminders(self, stored_per_s: float) -> Figures:
        """Measure how long as many reminders as there are jobs take if they are due together."""
        due_s = int(time.time() + 3 + 1.5 * self._jobs / stored_per_s)  # with time to spare
        due = at(due_s).removeprefix("@at ")
        bodies = [{"at": due, "data": {"user": user}} for user in range(self._jobs)]
        await asyncio.gather(*(self._post("/jobs/remind/runs", body) for body in bodies))
        was_stored_in_time = time.time() < due_s
        await sleep_until(due_s)
        last_s = max([await self._receiver.next_arrival_s("remind") for _ in bodies])
        return {"reminders_drained_s": round(last_s - due_s, 2) if was_stored_in_time else None}

    async def pages(self) -> Figures:
        """Measure two pages of the dashboard, and the command ``status``."""
        node = self._nodes[0]
        _, job = await asyncio.to_thread(node.call, "GET", "/api/v1/jobs/planned0")
        figures = {}
        async with await _signed_in(node) as client:
            for name, path in {"overview_ms": "", "job_ms": f"jobs/{job['data']['id']}"}.items():
                times_ms = [await _page_ms(client, path) for _ in range(SAMPLES)]
                figures[name] = round(median(times_ms))
        begun_s = time.time()
        await asyncio.to_thread(node.cli, "status", check=False)
        return figures | {"status_ms": round((time.time() - begun_s) * 1000)}

    async def lateness(self, name: str, first_slot_s: int) -> Figures:
        """Return how late the planned callbacks have been since that slot."""
        await sleep_until(first_slot_s + 1)
        slots = range(first_slot_s, int(time.time()) + 1, PERIOD_S)
        by_slot = self._receiver.late_s_by_slot
        while len(by_slot[slots[-1]]) < self._planned and time.time() < slots[-1] + PERIOD_S:
            await asyncio.sleep(0.1)
        late_s = [seconds for slot in slots for seconds in by_slot[slot]]
        figures = {
            f"p{n}_ms": round(percentile(late_s or [0], n / 100) * 1000) for n in (50, 99, 100)
        }
        return {name: figures | {"due": len(slots) * self._planned, "arrived": len(late_s)}}

    async def kill(self) -> Figures:
        """Kill a node when it has claimed its part of a burst."""
        burst_s = _next_burst_s()
        await sleep_until(burst_s - 0.1)
        self._nodes[1].kill()
        figures = await self.lateness("late_after_kill", burst_s)
        await asyncio.to_thread(self._nodes[1].start)
        return figures

    async def rolling_restart(self) -> Figures:
        """Restart one node after the other, during a burst."""
        burst_s = _next_burst_s()
        await sleep_until(burst_s - 0.5)
        for node in self._nodes:
            await asyncio.to_thread(node.stop)
            await asyncio.to_thread(node.start)
        return await self.lateness("late_in_restart", burst_s)

    async def play(self) -> Figures:
        """Play all scenes. Raises AssertionError if ``verify`` fails."""
        first_slot_s = _next_burst_s()
        figures = await self.single_runs()
        figures |= await self.requests()
        figures |= await self.reminders(figures["reminders_per_s"])
        figures |= await self.pages()
        figures |= await self.lateness("late", first_slot_s)
        figures |= await self.kill()
        figures |= await self.rolling_restart()
        await asyncio.sleep(6)  # `verify` leaves out the latest slots
        await asyncio.to_thread(self._nodes[0].cli, "verify")
        return figures


async def _signed_in(node: NodeProcess) -> aiohttp.ClientSession:
    """Return a client of the dashboard that has the cookie of a session."""
    client = aiohttp.ClientSession(
        f"http://127.0.0.1:{node.port}/ui/",
        cookie_jar=aiohttp.CookieJar(unsafe=True),  # the default ignores cookies of IP addresses
        raise_for_status=True,
    )
    async with client.get("sign-in") as page:
        token = re.search(r'name="csrf" value="(\w+)"', await page.text())[1]
    key, secret = node.headers.values()
    form = {"csrf": token, "key": key, "secret": secret}
    async with client.post("sign-in", data=form, allow_redirects=False) as response:
        await response.read()
    return client


async def _page_ms(client: aiohttp.ClientSession, path: str) -> float:
    """Return how long it takes to load a page."""
    begun_s = time.perf_counter()
    async with client.get(path) as page:
        await page.text()
    return (time.perf_counter() - begun_s) * 1000


def _next_burst_s() -> int:
    """Return the next slot of the planned callbacks that is at least a second away."""
    return (int(time.time() + 1) // PERIOD_S + 1) * PERIOD_S


async def _rate(request: Callable[[], Awaitable[None]], clients: int) -> float:
    """Return the requests per second of clients that each wait for their responses."""
    begun_s = time.time()

    async def client() -> int:
        sent = 0
        while time.time() < begun_s + RATE_S:
            await request()
            sent += 1
        return sent

    counts = await asyncio.gather(*(client() for _ in range(clients)))
    return round(sum(counts) / (time.time() - begun_s), 1)


async def rehearse(server: PostgresServer, jobs: int, delay_ms: float = DELAY_MS) -> Figures:
    """Set up the installation on a new database, and return the figures of all scenes."""
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(CLIENTS))
    receiver = Receiver()
    async with contextlib.AsyncExitStack() as stack:
        [port] = await stack.enter_async_context(destinations(receiver.receive, 1))
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        database = stack.enter_context(distant(server.url(server.new_database()), delay_ms=0))
        config = f'database.url = "{database.url}"\nserver.port = {{port}}\n'
        first = as_admin(await asyncio.to_thread(NodeProcess, home / "nodes", config))
        nodes = [first, first.sibling()]
        for node in nodes:
            stack.callback(node.close)
            node.start()
        stack.enter_context(contextlib.closing(AgentProcess(first, home / "web1"))).start()
        rehearsal = Rehearsal(nodes, receiver, port, jobs)
        await rehearsal.store_jobs()
        database.set_delay(delay_ms)
        return {"jobs": jobs, "delay_ms": delay_ms} | await rehearsal.play()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=2000)
    parser.add_argument("--delay-ms", type=float, default=DELAY_MS)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # the server and the nodes end first
    with contextlib.closing(PostgresServer(durable=True, settings=SETTINGS)) as server:
        print(json.dumps(asyncio.run(rehearse(server, options.jobs, options.delay_ms)), indent=1))


if __name__ == "__main__":
    main()
