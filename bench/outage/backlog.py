"""Callbacks to a service that refuses, then hangs, then recovers, beside a healthy job.

A job of the same project calls another destination each second. `suite.py` runs this.
"""

import asyncio
import contextlib
import time
from collections import Counter
from datetime import UTC, datetime
from typing import Any

import apsw
import asyncpg
import psutil
from aiohttp import web

from bench.shared.destinations import callback
from bench.shared.installation import Installation, cpu_s
from support.processes.free_ports import free_port

QUIET_S = 15
REFUSES_S = 30
HANGS_S = 40
DRAIN_MAX_S = 600
RETRY = {"max": 100, "delay": 10, "multiplier": 1}
_COLUMNS = "job_id, project_id, version, state, cause, reason, input"
# Copies of a run that the API has stored: as many requests would take many minutes.
_COPY = (
    "WITH RECURSIVE step (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM step WHERE n < {count})"
    f" INSERT INTO {{runs}} (slot_us, due_us, trigger_id, {_COLUMNS})"
    f" SELECT {{at_us}}, {{at_us}}, trigger_id || n, {_COLUMNS}"
    " FROM (SELECT * FROM {runs} WHERE input IS NOT NULL) model, step"
)


class Receivers:
    """``done`` counts the work of the service by run. ``late_ms``: by slot of the healthy job."""

    def __init__(self) -> None:
        self.done: Counter[str] = Counter()
        self.late_ms: dict[int, float] = {}
        self.recovered = asyncio.Event()

    async def receive(self, request: web.BaseRequest) -> web.Response:
        run_id = request.headers["idempotency-key"]
        if request.path == "/healthy":
            slot_s = int(run_id.split("-")[1]) // 1_000_000
            self.late_ms[slot_s] = (time.time() - slot_s) * 1000
        else:
            await self.recovered.wait()
            self.done[run_id] += 1
        return web.Response()

    async def listen(self, port: int) -> asyncio.Server:
        server = web.Server(self.receive, handler_cancellation=True, access_log=None)
        return await asyncio.get_running_loop().create_server(
            server, "127.0.0.1", port, backlog=4096
        )

    def healthy(self, from_s: float, to_s: float) -> dict[str, int]:
        slots = range(int(from_s), int(to_s))
        late = sorted(self.late_ms[slot] for slot in slots if slot in self.late_ms) or [0]
        lost = sum(slot not in self.late_ms for slot in slots)
        return {"slots": len(slots), "lost": lost, "p99_ms": round(late[len(late) * 99 // 100])}


async def store_work(site: Installation, port: int, count: int, *, one_time: bool) -> int:
    """Store the runs, all for one time, and return that time (s)."""
    at_s = int(time.time()) + QUIET_S + 15 + count // (1000 if one_time else 10_000)
    with site.node():
        if one_time:
            at = f"@at {datetime.fromtimestamp(at_s, UTC).isoformat()}"
            site.store(callback(f"remind{n}", port, schedule=at, retry=RETRY) for n in range(count))
            return at_s
        site.request("/api/v1/jobs", callback("remind", port, overlap="allow", retry=RETRY))
        site.request("/api/v1/jobs/remind/runs", {"at": "1d", "data": {"user": 7}})
    await copy_runs(site, count, at_s)
    return at_s


async def copy_runs(site: Installation, count: int, at_s: int) -> None:
    """Store this many copies of each run with input, all due at that time."""
    values = {"count": count, "at_us": at_s * 1_000_000}
    if url := site.env.get("EVERBELL_DATABASE_URL"):
        connection = await asyncpg.connect(url)
        await connection.execute("SET search_path = everbell")  # a trigger of `runs` reads `jobs`
        await connection.execute(_COPY.format(runs="everbell.runs", **values))
        await connection.close()
    else:
        with contextlib.closing(apsw.Connection(str(site.place / "everbell.db"))) as database:
            database.execute(_COPY.format(runs="runs", **values))


async def watch(node: psutil.Process, until_s: float, peaks: list[int]) -> None:
    while time.time() < until_s:
        peaks.append(node.memory_info().rss)
        await asyncio.sleep(0.1)


async def measure(site: Installation, count: int, *, fails: bool, one_time: bool) -> dict[str, Any]:
    receivers = Receivers()
    sick_port = free_port()
    healthy_port = free_port()
    rss = [0]
    at_s = await store_work(site, sick_port, count, one_time=one_time)
    servers = [await receivers.listen(healthy_port)]
    with site.node() as node:
        site.request("/api/v1/jobs", callback("healthy", healthy_port, schedule="* * * * * *"))
        await watch(node, at_s + (REFUSES_S if fails else -1), rss)
        servers.append(await receivers.listen(sick_port))
        recovery_s = at_s + (REFUSES_S + HANGS_S if fails else 0)
        await watch(node, recovery_s, rss)
        receivers.recovered.set()
        used_s = cpu_s(node)
        while len(receivers.done) < count and time.time() < recovery_s + DRAIN_MAX_S:
            await watch(node, time.time() + 0.1, rss)
        end_s = time.time()
        used_s = cpu_s(node) - used_s
        await watch(node, end_s + 3, rss)
        for server in servers:
            server.close()
        node.terminate()
        await asyncio.sleep(1)  # its last calls need this loop for their responses
    return {
        "before": receivers.healthy(at_s - QUIET_S, at_s - 1),
        "outage": receivers.healthy(at_s, recovery_s),
        "backlog": receivers.healthy(recovery_s, end_s),
        "peak_mb": max(rss) // 1_000_000,
        "done_once": sum(times == 1 for times in receivers.done.values()),
        "per_s": round(len(receivers.done) / (end_s - recovery_s)),
        "per_cpu_s": round(len(receivers.done) / used_s),
    }
