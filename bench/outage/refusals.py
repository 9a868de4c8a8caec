"""Forty calls that are due at once, to receivers that respond with 429. `suite.py` runs this.

The scenes mostly wait, so they run concurrently, each with its own installation and alert.
To run only some, pass their names to this file.
"""

import argparse
import asyncio
import contextlib
import copy
import json
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from typing import Any

import psutil
from aiohttp import web

from bench.shared.default_alert import alert_job
from bench.shared.destinations import callback, destinations, sleep_until, slot_s
from bench.shared.distance import distant
from bench.shared.installation import Installation, installation
from support.processes.free_ports import free_port
from support.servers.postgres_server import PostgresServer
from support.virtual.rate_limits import AtATime, Bucket, Window

CALLS = 40
RATE = 2
HEALTHY_CALLS = CALLS // RATE
"""One per second, for as long as the bucket needs to accept all calls."""
LEAD_S = 15
"""Enough to store the runs, and for two nodes to notice each other."""
KILL_AFTER_S = 5
WATCHED_MAX_S = 200
"""Over three windows of a minute."""


@dataclass(frozen=True, kw_only=True)
class Scene:
    """A receiver and its callers. Healthy calls always share a project with the limited ones."""

    retries: int
    new_limit: Callable[[], Bucket | Window | AtATime] = lambda: Bucket(RATE)
    sends_retry_after: bool = True
    jobs: int = 1
    has_url_per_job: bool = False
    has_project_per_job: bool = False
    has_two_nodes: bool = False
    has_explicit_rate: bool = False
    is_killed: bool = False
    healthy_share_host: bool = False
    healthy_share_job: bool = False


SCENES = {
    "bucket": Scene(retries=2),
    "bucket-no-header": Scene(retries=2, sends_retry_after=False),
    "three-at-a-time": Scene(retries=2, new_limit=partial(AtATime, 3, call_s=1)),
    "window": Scene(retries=5, new_limit=partial(Window, 10, 5)),
    "window-no-header": Scene(retries=5, new_limit=partial(Window, 10, 5), sends_retry_after=False),
    "two-projects": Scene(retries=5, jobs=2, has_project_per_job=True),
    "two-nodes": Scene(retries=5, has_two_nodes=True),
    "killed": Scene(retries=5, is_killed=True),
    "minute": Scene(retries=5, new_limit=partial(Window, 20, 60), sends_retry_after=False),
    "many-urls": Scene(retries=5, jobs=CALLS, has_url_per_job=True),
    "always-429": Scene(retries=2, new_limit=partial(Window, 0, 1)),
    "healthy-host": Scene(retries=2, healthy_share_host=True),
    "healthy-job": Scene(retries=2, healthy_share_job=True),
    "rate": Scene(retries=0, has_explicit_rate=True),
    # Many jobs, so that both nodes have calls to send.
    "two-nodes-many-jobs": Scene(retries=5, has_two_nodes=True, jobs=CALLS),
    "rate-two-nodes": Scene(retries=0, has_explicit_rate=True, has_two_nodes=True, jobs=CALLS),
}


class Receiver:
    """Limits the calls whose slot is ``due_s``. Calls of later slots are the healthy ones."""

    def __init__(self, scene: Scene) -> None:
        self._scene = scene
        self._limit = scene.new_limit()
        self.due_s = 0
        self.arrivals_s: list[float] = []
        self.accepted: Counter[str] = Counter()
        self.healthy_late_s: dict[int, float] = {}
        self.alerts = 0

    async def receive(self, request: web.BaseRequest) -> web.Response:
        now_s = time.time()
        if request.path == "/alert":
            self.alerts += 1
            return web.Response()
        if slot_s(request) > self.due_s:
            self.healthy_late_s.setdefault(slot_s(request), now_s - slot_s(request))
            return web.Response()
        self.arrivals_s.append(now_s - self.due_s)
        wait_s = self._limit.refusal(now_s)
        if wait_s is not None:
            headers = {"Retry-After": str(wait_s)} if self._scene.sends_retry_after else {}
            return web.Response(status=429, headers=headers)
        if isinstance(self._limit, AtATime):
            await asyncio.sleep(self._limit.call_s)
        self.accepted[request.headers["idempotency-key"]] += 1
        return web.Response()


@dataclass(frozen=True, kw_only=True)
class Trial:
    """A scene whose nodes and receiver are running."""

    scene: Scene
    site: Installation
    node: psutil.Process
    receiver: Receiver
    limited_port: int
    other_port: int


async def start(scene: Scene, stack: contextlib.AsyncExitStack, *, postgres: bool) -> Trial:
    receiver = Receiver(scene)
    limited_port, other_port = await stack.enter_async_context(destinations(receiver.receive, 2))
    settings = {}
    if postgres or scene.has_two_nodes:
        server = stack.enter_context(contextlib.closing(PostgresServer(durable=True)))
        url = server.url(await asyncio.to_thread(server.new_database))
        settings["database_url"] = stack.enter_context(distant(url)).url
    site = stack.enter_context(installation(**settings))
    if scene.has_explicit_rate:
        with (site.place / "everbell.toml").open("a") as config:
            config.write(f'\n[callbacks.rates]\n"http://127.0.0.1:{limited_port}" = {RATE}\n')
    node = stack.enter_context(site.node())
    if scene.has_two_nodes:
        second = copy.copy(site)
        second.port = free_port()
        second.env = site.env | {"EVERBELL_SERVER_PORT": str(second.port)}
        stack.enter_context(second.node())
    return Trial(
        scene=scene,
        site=site,
        node=node,
        receiver=receiver,
        limited_port=limited_port,
        other_port=other_port,
    )


def store_jobs(trial: Trial) -> None:
    scene = trial.scene
    site = trial.site
    alert = alert_job(f"http://127.0.0.1:{trial.other_port}/alert")
    healthy_port = trial.limited_port if scene.healthy_share_host else trial.other_port
    jobs = [alert, callback("healthy", healthy_port, overlap="allow")]
    for number in range(scene.jobs):
        name = f"remind{number}"
        path = name if scene.has_url_per_job else "remind"
        job = callback(path, trial.limited_port, overlap="allow", retry={"max": scene.retries})
        job["name"] = name
        if scene.has_project_per_job and number > 0:
            site.request("/api/v1/projects", {"name": name})
            jobs.append(alert | {"project": name})
            job["project"] = name
        jobs.append(job)
    site.store(iter(jobs))


def store_runs(trial: Trial, due_s: int) -> None:
    def request_run(job: str, time_s: int, user: int) -> None:
        at = datetime.fromtimestamp(time_s, UTC).isoformat()
        trial.site.request(f"/api/v1/jobs/{job}/runs", {"at": at, "data": {"user": user}})

    for user in range(CALLS):
        request_run(f"remind{user % trial.scene.jobs}", due_s, user)
    healthy_job = "remind0" if trial.scene.healthy_share_job else "healthy"
    for second in range(1, HEALTHY_CALLS + 1):
        request_run(healthy_job, due_s + second, CALLS)
    assert time.time() < due_s, "the set-up took too long"


def count_failed(site: Installation) -> int:
    response = site.request(f"/api/v1/runs?state=failed&limit={CALLS}")
    return len(json.loads(response)["data"])


async def measure(trial: Trial) -> dict[str, Any]:
    """Wait until each call is delivered or has failed, and any failure has caused an alert."""
    receiver = trial.receiver
    due_s = receiver.due_s = int(time.time()) + LEAD_S
    await asyncio.to_thread(store_runs, trial, due_s)
    with contextlib.ExitStack() as stack:
        if trial.scene.is_killed:
            await sleep_until(due_s + KILL_AFTER_S)
            trial.node.kill()
            await asyncio.to_thread(trial.node.wait)
            await asyncio.to_thread(stack.enter_context, trial.site.node())
        await sleep_until(due_s + HEALTHY_CALLS)
        failed = 0
        while time.time() < due_s + WATCHED_MAX_S:
            await asyncio.sleep(2)
            failed = await asyncio.to_thread(count_failed, trial.site)
            is_alert_missing = failed and not receiver.alerts
            if len(receiver.accepted) + failed >= CALLS and not is_alert_missing:
                break
        await asyncio.to_thread(stack.close)
    return {
        "delivered": len(receiver.accepted),
        "requests": len(receiver.arrivals_s),
        "last_s": round(max(receiver.arrivals_s, default=0), 1),
        "duplicates": receiver.accepted.total() - len(receiver.accepted),
        "failed": failed,
        "alerts": receiver.alerts,
        "healthy_unsent": HEALTHY_CALLS - len(receiver.healthy_late_s),
        "healthy_latest_s": round(max(receiver.healthy_late_s.values(), default=0), 2),
    }


async def report(names: Sequence[str] = tuple(SCENES), *, postgres: bool) -> None:
    """Print the figures of each scene when it ends. Two nodes always use PostgreSQL."""

    async def report_one(name: str, trial: Trial) -> None:
        print("refused", name, json.dumps(await measure(trial)), flush=True)

    async with contextlib.AsyncExitStack() as stack:
        trials = {name: await start(SCENES[name], stack, postgres=postgres) for name in names}
        for trial in trials.values():
            store_jobs(trial)
        async with asyncio.TaskGroup() as group:
            for name, trial in trials.items():
                group.create_task(report_one(name, trial))
                await asyncio.sleep(1)  # so that the bursts don't compete for the CPU


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scenes", choices=SCENES, nargs="+")
    parser.add_argument("--postgres", action="store_true", help="2 ms away")
    options = parser.parse_args()
    asyncio.run(report(options.scenes, postgres=options.postgres))
