"""The dashboard at size: time and bytes of each page, and what open tabs cost a node.

A real node serves a database with 100 jobs, then one with 100,000. Each job has 100 runs in the
last month, which match its schedule, and 20 more jobs send a request every second.
"""

from __future__ import annotations

import argparse
import asyncio
import re
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median, quantiles

import aiohttp
import apsw
import asyncpg
import psutil
from cluster_parts import SETTINGS

from everbell.bootstrap.standalone import open_services
from everbell.config.loader import load_settings
from everbell.config.secrets import require_secrets
from everbell.domain.job import US, Definition, HttpAction
from everbell.domain.times import iso
from everbell.ports.store import NewJob
from everbell.usecases.context import LOCAL
from everbell.usecases.projects import projects
from support.nodes import NodeProcess
from support.postgres_server import PostgresServer

RUNS, EVERY_US, DAY_US = 100, 7 * 3600 * US, 86_400 * US
PROJECTS, BUSY, TABS = 12, 20, 50
PAGES = (
    "",
    "?period=month",
    "jobs",
    "jobs?show=failing",
    "jobs?search=job-7&sort=name",
    "jobs/1",
    "jobs/1/edit",
    "jobs/new",
    "runs",
    "runs?show=failed",
    "runs?show=missed",
    "runs?job=1",
    "runs/{run}",
    "nodes",
    "account",
    "holds/new?job=1",
)
OPEN = ("", "", "", "jobs", "jobs", "runs", "nodes", "jobs/1", "jobs/2", "jobs/3")
"""What each ten tabs show."""
# A job's cursor is its next slot, so its earlier ones are whole intervals before it.
_RUNS = f"""
INSERT INTO {{runs}} (slot_us, job_id, trigger_id, project_id, version, state, cause, token, node,
    due_us, claimed_us, started_us, finished_us, code, error)
SELECT at, id, '', project, 1, CASE WHEN bad THEN 'failed' ELSE 'succeeded' END, 'schedule', 1, 'n',
    at, at, at + 900, at + 30000, CASE WHEN bad THEN 502 ELSE 200 END,
    CASE WHEN bad THEN 'HTTP 502' ELSE '' END
FROM (SELECT id, project_id AS project, next_slot_us - {{back}} * {EVERY_US} AS at,
    (id + {{back}}) % 500 = 2 AS bad FROM jobs WHERE id <= {{jobs}}) AS slots ORDER BY at
"""
_FAILING = "UPDATE jobs SET failures = 1 WHERE id % 500 = 1"


async def fill(node: NodeProcess, count: int, url: str) -> None:
    """Store jobs with their history."""
    loaded = load_settings(node.directory / "everbell.toml", {})
    now_us = time.time_ns() // 1000
    action = HttpAction(url=f"http://127.0.0.1:{node.port}/healthz", method="GET")
    async with open_services(loaded, require_secrets(node.directory)) as services:
        owners = [await projects.create(services, LOCAL, f"team-{n}") for n in range(PROJECTS)]

        def job(number: int, every: str, first_us: int, interval_us: int) -> NewJob:
            anchor_us = first_us - (RUNS + 1) * interval_us
            it = Definition(
                name=f"job-{number}", action=action, schedule=f"@every {every}", anchor_us=anchor_us
            )
            return NewJob(f"u{number}", owners[number % PROJECTS].id, it, first_us)

        for first in range(0, count, 5000):
            numbers = range(first, min(count, first + 5000))
            new = [job(n, "7h", now_us + 1 + n * EVERY_US // count, EVERY_US) for n in numbers]
            await services.store.add_jobs(new, now_us - RUNS * EVERY_US)
        await (_postgres_runs(url, count, now_us) if url else _sqlite_runs(node, count))
        now_us = time.time_ns() // 1000
        busy = [job(count + n, "1s", now_us + 1 + n * US // BUSY, US) for n in range(BUSY)]
        await services.store.add_jobs(busy, now_us)


async def _sqlite_runs(node: NodeProcess, jobs: int) -> None:
    with closing(apsw.Connection(str(node.directory / "everbell.db"))) as db:
        db.execute("PRAGMA cache_size = -1000000; PRAGMA synchronous = OFF")
        with db:
            for back in range(RUNS, 0, -1):
                db.execute(_RUNS.format(runs="runs", back=back, jobs=jobs))
            db.execute(_FAILING)
        db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()


async def _postgres_runs(url: str, jobs: int, now_us: int) -> None:
    db = await asyncpg.connect(url, server_settings={"search_path": "everbell"})
    try:
        for day in range((now_us - RUNS * EVERY_US) // DAY_US, now_us // DAY_US + 1):
            await db.execute("SELECT make_day_2($1)", day)
        for back in range(RUNS, 0, -1):
            runs = _RUNS.format(runs="ended_runs", back=back, jobs=jobs)
            await db.execute(runs)
        await db.execute(_FAILING)
        await db.execute("VACUUM ANALYZE")
    finally:
        await db.close()


async def signed_in(node: NodeProcess) -> aiohttp.ClientSession:
    """Return a client with the cookie of a session."""
    client = aiohttp.ClientSession(
        f"http://127.0.0.1:{node.port}/ui/",
        cookie_jar=aiohttp.CookieJar(unsafe=True),
        connector=aiohttp.TCPConnector(limit=0),
        timeout=aiohttp.ClientTimeout(),
        raise_for_status=True,
    )
    token = re.search(r'name="csrf" value="(\w+)"', (await get(client, "sign-in"))[1])[1]
    key, secret = node.headers.values()
    form = {"csrf": token, "key": key, "secret": secret}
    await (await client.post("sign-in", data=form, allow_redirects=False)).read()
    return client


async def get(client: aiohttp.ClientSession, path: str) -> tuple[float, str]:
    """Return how long a page took in ms, and its text."""
    began = time.perf_counter()
    text = await (await client.get(path)).text()
    return (time.perf_counter() - began) * 1000, text


async def pages(node: NodeProcess, client: aiohttp.ClientSession) -> dict[str, tuple[float, ...]]:
    """Return each page's first time, its median of the next five (ms), and its size (KB)."""
    run = node.call("GET", "/runs?job=1&limit=1")[1]["data"][0]["id"]
    found = {}
    for path in PAGES:
        first_ms, _ = await get(client, path.format(run=run))
        later = [await get(client, path.format(run=run)) for _ in range(5)]
        size = max(len(text.encode()) for _, text in later)
        found[path] = (first_ms, median(ms for ms, _ in later), size / 1000)
    return found


async def tab(client: aiohttp.ClientSession, path: str) -> None:
    """Do what live.js does: read the page again after each event that concerns it."""
    job, rest_until = path.partition("jobs/")[2], 0.0
    async with client.get("events") as stream:
        async for line in stream.content:
            if not line.startswith(b"data:") or time.monotonic() < rest_until:
                continue
            if not job or b"null" in line or job.encode() in re.findall(rb"\d+", line):
                answer = await client.get(path, headers={"x-everbell-refresh": "shared"})
                await answer.read()
                rest_until = time.monotonic() + float(answer.headers["x-everbell-pause"])


async def load(node: NodeProcess, seconds: float) -> tuple[float, float, float]:
    """Return the node's share of a core, its memory (MB), and the p99 lateness of runs (ms)."""
    process, from_us = psutil.Process(node.process.pid), time.time_ns() // 1000
    before = sum(process.cpu_times()[:2])
    await asyncio.sleep(seconds)
    cores, megabytes = (sum(process.cpu_times()[:2]) - before) / seconds, process.memory_info().rss
    runs = await asyncio.to_thread(node.runs, f"&state=succeeded&from={iso(from_us)}")
    late = [run["lateness_ms"] for run in runs if run["trigger"] == "schedule"]
    return cores, megabytes / 1e6, quantiles(late, n=100)[-1]


async def tabs(node: NodeProcess, client: aiohttp.ClientSession, seconds: float) -> None:
    """Print what the first check of the ledger takes, and the load with and without tabs."""
    without, began = await load(node, seconds), time.monotonic()
    while "Checking every planned run" in (text := (await get(client, ""))[1]):
        await asyncio.sleep(5)
    headline = " ".join(re.search("(?s)<h1.*?>(.*?)<", text)[1].split())
    print(f"  the first check of a day took {time.monotonic() - began:.0f} s: {headline}")
    opened = [asyncio.create_task(tab(client, OPEN[n % len(OPEN)])) for n in range(TABS)]
    await asyncio.sleep(10)
    with_tabs = await load(node, seconds)
    assert not any(task.done() for task in opened)
    for task in opened:
        task.cancel()
    for name, (cores, megabytes, late_ms) in {"no": without, str(TABS): with_tabs}.items():
        print(f"  {name} tabs: {cores:.3f} cores, {megabytes:.0f} MB, p99 {late_ms:.1f} ms late")


async def measure(server: PostgresServer | None, count: int, seconds: float) -> dict:
    """Return the figures of the pages; with ``seconds``, also print those of tabs."""
    url = server.url(server.new_database()) if server else ""
    config = '[server]\nport = {port}\n[log]\nlevel = "ERROR"\n'
    with tempfile.TemporaryDirectory() as place:
        node = NodeProcess(Path(place), config + (f'[database]\nurl = "{url}"\n' if url else ""))
        with closing(node):
            await fill(node, count, url)
            if seconds:
                node.start()
                async with await signed_in(node) as client:
                    await tabs(node, client, seconds)
                node.stop()
            node.start()  # pages are measured while their first summaries are computed
            async with await signed_in(node) as client:
                return await pages(node, client)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=100_000)
    parser.add_argument("--seconds", type=float, default=60, help="with tabs; 0 = only pages")
    parser.add_argument("--only", choices=("sqlite", "postgres"))
    given = parser.parse_args()
    for kind in [given.only] if given.only else ["sqlite", "postgres"]:
        print(f"{kind}: {given.jobs:,} jobs, {given.jobs * RUNS:,} runs")
        with ExitStack() as stack:
            server = None
            if kind == "postgres":
                server = stack.enter_context(closing(PostgresServer(settings=SETTINGS)))
            small = asyncio.run(measure(server, 100, 0))
            large = asyncio.run(measure(server, given.jobs, given.seconds))
        print(f"  {'page':30} 100 jobs   first   later    size")
        for path, (first_ms, ms, size) in large.items():
            is_slow = ms > max(200, 5 * small[path][1]) or size > 100
            times = "".join(f"{it:5.0f} ms" for it in (small[path][1], first_ms, ms))
            print(f"  /{path:30}{times}{size:5.0f} KB{'  above the goal' if is_slow else ''}")


if __name__ == "__main__":
    main()
