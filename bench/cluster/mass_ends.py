"""Many callbacks that fail or succeed together, on one node with a default alert.

A healthy job of the same project calls another destination every two seconds. Prints JSON:

first_alert_s    from the slot of the callbacks to the arrival of the first message
longest_pause_s  between two calls of the healthy job; 2 if nothing delays it
lost_slots       slots of the healthy job whose call never arrived
all_stored_s     from the slot until the database has all results
reported_jobs    jobs that the messages count; most are in the summary (see --summary)
round_trips      all of the node's, from a second before the slot until all results are stored
"""

import argparse
import asyncio
import contextlib
import itertools
import json
import signal
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any

import aiohttp
import apsw
import asyncpg
import msgspec
from aiohttp import web

from bench.shared.destinations import at, callback, destinations, sleep_until, slot_s
from bench.shared.distance import DELAY_MS, DistantDatabase, distant
from bench.shared.installation import Installation, installation
from support.processes.free_ports import free_port
from support.servers.postgres_server import PostgresServer
from support.servers.rqlite_cluster import RqliteCluster

HEALTHY_EVERY_S = 2
GIVE_UP_S = 300
"""Longer than the four minutes after which a default alert sends its summary."""
_RESULTS = """SELECT count(*) FROM {runs} WHERE slot_us = {slot_us} AND finished_us IS NOT NULL
AND job_id IN ({job_ids} WHERE name LIKE 'mass%')"""


class Scenario(msgspec.Struct, frozen=True, kw_only=True):
    """What is measured. ``outcome`` is ``fail`` or ``succeed``."""

    jobs: int
    outcome: str
    delay_ms: float = DELAY_MS
    has_alert: bool = True
    waits_for_summary: bool = False


class Receiver:
    """Answers all calls, and notes those of the healthy job and of the alert."""

    def __init__(self) -> None:
        self.healthy_arrival_by_slot_s: dict[int, float] = {}
        self.alert_arrivals_s: list[float] = []
        self.reported_jobs = 0

    async def receive(self, request: web.BaseRequest) -> web.Response:
        if request.path == "/healthy":
            self.healthy_arrival_by_slot_s[slot_s(request)] = time.time()
        elif request.path == "/alert":
            self.alert_arrivals_s.append(time.time())
            message = await request.json()
            # The title is "mass7 failed", or begins with the number of jobs.
            first_word = message["job"]["data"]["title"].split()[0].replace(",", "")
            self.reported_jobs += int(first_word) if first_word.isdigit() else 1
        return web.Response()

    def healthy_figures(self, due_s: int) -> dict[str, float]:
        """Return how the healthy job has run since its last slot before ``due_s``."""
        arrivals = self.healthy_arrival_by_slot_s
        first_slot_s = max(slot for slot in arrivals if slot < due_s)
        slots = range(first_slot_s, max(arrivals) + 1, HEALTHY_EVERY_S)
        times_s = sorted(arrivals[slot] for slot in slots if slot in arrivals)
        pauses_s = [end - start for start, end in itertools.pairwise([*times_s, time.time()])]
        return {"longest_pause_s": round(max(pauses_s), 2), "lost_slots": len(slots) - len(times_s)}


@contextlib.asynccontextmanager
async def result_counter(url: str, due_s: int) -> AsyncIterator[Callable[[], Awaitable[int]]]:
    """Yield a function that counts the stored results, without the node and the proxy."""
    scheme, _, address = url.partition("://")
    runs = "ledger" if scheme == "postgresql" else "runs"
    job_ids = "SELECT job_id FROM definitions" if scheme == "postgresql" else "SELECT id FROM jobs"
    query = _RESULTS.format(runs=runs, job_ids=job_ids, slot_us=due_s * 1_000_000)

    async def count_on_rqlite() -> int:
        async with aiohttp.request("POST", f"http://{address}/db/query", json=[query]) as response:
            return (await response.json())["results"][0]["values"][0][0]

    async def count_on_sqlite() -> int:
        with contextlib.closing(apsw.Connection(address.removeprefix("/"))) as database:
            database.set_busy_timeout(5000)
            return database.execute(query).get

    if scheme == "postgresql":
        connection = await asyncpg.connect(url, server_settings={"search_path": "everbell"})
        try:
            yield lambda: connection.fetchval(query)
        finally:
            await connection.close()
    else:
        yield count_on_rqlite if scheme == "rqlite" else count_on_sqlite


def store_jobs(site: Installation, scenario: Scenario, ports: list[int]) -> int:
    """Store the alert and the jobs, and return the slot of the callbacks (s)."""
    alert_port, healthy_port, service_port = ports
    if scenario.has_alert:
        site.command("alert", "create", "ops", "--to", f"http://127.0.0.1:{alert_port}/alert")
    if scenario.outcome == "fail":
        service_port = free_port()  # closed, so each call is refused
    healthy = callback("healthy", healthy_port, schedule=f"@every {HEALTHY_EVERY_S}s")
    site.request("/api/v1/jobs", healthy)
    due_s = int(time.time()) + 6 + scenario.jobs // 300  # a busy machine stores 300 per second
    site.store(
        callback(f"mass{number}", service_port, schedule=at(due_s))
        for number in range(scenario.jobs)
    )
    assert time.time() < due_s - 1, "storing the jobs took too long"
    return due_s


async def watch(
    site: Installation, scenario: Scenario, direct_url: str, proxy: DistantDatabase | None
) -> dict[str, Any]:
    """Play the scenario on a running node, and return its figures."""
    receiver = Receiver()

    async def wait_for(condition: Callable[[], object]) -> None:
        while not condition() and time.time() < due_s + GIVE_UP_S:
            await asyncio.sleep(0.1)

    async with destinations(receiver.receive, 3) as ports:
        due_s = await asyncio.to_thread(store_jobs, site, scenario, ports)
        if proxy:
            proxy.set_delay(scenario.delay_ms)
        async with result_counter(direct_url, due_s) as count_results:
            await sleep_until(due_s - 1)
            trips_before = proxy.round_trips() if proxy else 0
            stored = 0
            while stored < scenario.jobs and time.time() < due_s + GIVE_UP_S:
                await asyncio.sleep(0.1)
                stored = await count_results()
        stored_at_s = time.time()
        trips = proxy.round_trips() - trips_before if proxy else None
        if scenario.has_alert and scenario.outcome == "fail":
            expected = scenario.jobs if scenario.waits_for_summary else 1
            await wait_for(lambda: receiver.reported_jobs >= expected)
        await wait_for(lambda: max(receiver.healthy_arrival_by_slot_s) > stored_at_s)
    alerts_s = [round(arrival_s - due_s, 2) for arrival_s in receiver.alert_arrivals_s]
    return {
        "jobs": scenario.jobs,
        "outcome": scenario.outcome,
        "delay_ms": scenario.delay_ms if proxy else None,
        "first_alert_s": min(alerts_s, default=None),
        **receiver.healthy_figures(due_s),
        "stored": stored,
        "all_stored_s": round(stored_at_s - due_s, 2),
        "messages": len(alerts_s),
        "reported_jobs": receiver.reported_jobs,
        "round_trips": trips,
        "round_trips_per_job": trips and round(trips / scenario.jobs, 2),
    }


def measure(scenario: Scenario, server_url: str | None) -> dict[str, Any]:
    """Measure a new installation on the empty database at this URL, or else on SQLite."""
    if server_url is None:
        with installation() as site, site.node():
            return asyncio.run(watch(site, scenario, f"sqlite:///{site.place}/everbell.db", None))
    with (
        distant(server_url, delay_ms=0) as proxy,
        installation(database_url=proxy.url) as site,
        site.node(),
    ):
        return asyncio.run(watch(site, scenario, server_url, proxy))


@contextlib.contextmanager
def database_server(kind: str) -> Iterator[str | None]:
    """Yield the URL of an empty database on a private, durable server; None for SQLite."""
    if kind == "postgres":
        with contextlib.closing(PostgresServer(durable=True)) as server:
            yield server.url(server.new_database())
    elif kind == "rqlite":
        with contextlib.closing(RqliteCluster(durable=True, steady=True)) as cluster:
            yield cluster.url
    else:
        yield None


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--jobs", type=int, default=2000)
    parser.add_argument("--delay-ms", type=float, default=DELAY_MS, help="ignored for SQLite")
    parser.add_argument("--outcome", choices=("fail", "succeed"), default="fail")
    parser.add_argument("--database", choices=("postgres", "rqlite", "sqlite"), default="postgres")
    parser.add_argument("--no-alert", action="store_true", help="to see what the alert costs")
    parser.add_argument("--summary", action="store_true", help="wait for it: up to four minutes")
    options = parser.parse_args()
    scenario = Scenario(
        jobs=options.jobs,
        outcome=options.outcome,
        delay_ms=options.delay_ms,
        has_alert=not options.no_alert,
        waits_for_summary=options.summary,
    )
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # the server and the node end first
    with database_server(options.database) as url:
        print(json.dumps(measure(scenario, url)))


if __name__ == "__main__":
    main()
