"""Callbacks that compete for the connections or the CPU of a node. `suite.py` runs these."""

import asyncio
import contextlib
import ssl
import threading
import time
from collections.abc import Iterator, Sequence
from typing import Any

import psutil
from aiohttp import web

from bench.outage.backlog import copy_runs
from bench.shared.default_alert import alert_job
from bench.shared.destinations import at, callback, destinations, sleep_until, slot_s
from bench.shared.installation import Installation
from support.servers.certificates import make_certificates

CUSTOMERS = 100
HANGING = 30
DUE_FOR_EACH = 500
SLOT_EVERY_S = 20
SET_UP_SLOTS = 4
"""Leaves about a minute to store the projects, jobs and runs."""
WATCHED_S = 60
"""Two timeouts of the calls that hang, and three slots of each customer."""
CALLS = 900
CPU_PERIOD_S = 0.1
"""That of a container's CPU limit."""


def owners(site: Installation, names: Sequence[str], *, has_many: bool) -> list[dict[str, str]]:
    """Return the field that puts a job into its project, for each name."""
    if not has_many:
        return [{} for _ in names]
    for name in names:
        site.request("/api/v1/projects", {"name": name})
    site.store(alert_job() | {"project": name} for name in names)
    return [{"project": name} for name in names]


async def store_backlogs(
    site: Installation, ports: Sequence[int], due_s: int, *, has_many: bool, one_time: bool
) -> None:
    """Make calls to each port due at one time."""
    names = [f"hangs{port}" for port in ports]
    with site.node():
        projects = owners(site, names, has_many=has_many)
        for name, port, project in zip(names, ports, projects, strict=True):
            if one_time:
                numbered = (f"{name}-{number}" for number in range(DUE_FOR_EACH))
                site.store(callback(job, port, schedule=at(due_s), **project) for job in numbered)
            else:
                site.request("/api/v1/jobs", callback(name, port, overlap="allow", **project))
                site.request(f"/api/v1/jobs/{name}/runs", {"at": "1d", "data": {"user": 7}})
    if not one_time:
        await copy_runs(site, DUE_FOR_EACH, due_s)


async def beside_hanging(
    site: Installation, *, has_many_projects: bool, one_time: bool
) -> dict[str, Any]:
    """Count the slots of healthy customers, whose first ones come when the others already hang."""
    late_s: dict[tuple[str, int], float] = {}
    recovered = asyncio.Event()

    async def receive(request: web.BaseRequest) -> web.Response:
        if request.path.startswith("/hangs"):
            await recovered.wait()
        else:
            late_s[request.path, slot_s(request)] = time.time() - slot_s(request)
        return web.Response()

    first_slot_s = (int(time.time()) // SLOT_EVERY_S + SET_UP_SLOTS) * SLOT_EVERY_S
    due_s = first_slot_s - 5
    schedule = {
        "schedule": f"*/{SLOT_EVERY_S} * * * * *",
        "start_at": at(due_s).removeprefix("@at "),
    }
    async with destinations(receive, HANGING + CUSTOMERS) as ports:
        options = {"has_many": has_many_projects, "one_time": one_time}
        await store_backlogs(site, ports[:HANGING], due_s, **options)
        with site.node():
            names = [f"customer{port}" for port in ports[HANGING:]]
            projects = owners(site, names, has_many=has_many_projects)
            site.store(
                callback(name, port, **schedule, **project)
                for name, port, project in zip(names, ports[HANGING:], projects, strict=True)
            )
            assert time.time() < due_s, "the set-up took too long"
            await sleep_until(first_slot_s + WATCHED_S - 1)
            watched = list(late_s.values())
            recovered.set()
            await asyncio.sleep(1)
    slots = CUSTOMERS * WATCHED_S // SLOT_EVERY_S
    return {
        "slots": slots,
        "unsent": slots - len(watched),
        "latest_s": round(max(watched, default=0), 2),
    }


@contextlib.contextmanager
def on_an_eighth_of_a_core(node: psutil.Process) -> Iterator[None]:
    """Suspend a process for seven eighths of each period, as a container's CPU limit does."""
    node.cpu_affinity(node.cpu_affinity()[:1])
    for thread in node.threads():
        psutil.Process(thread.id).cpu_affinity(node.cpu_affinity())
    is_over = threading.Event()

    def throttle() -> None:
        while not is_over.wait(CPU_PERIOD_S / 8):
            node.suspend()
            time.sleep(CPU_PERIOD_S * 7 / 8)
            node.resume()

    throttling = threading.Thread(target=throttle)
    throttling.start()
    try:
        yield
    finally:
        is_over.set()
        throttling.join()


async def starved(site: Installation) -> dict[str, Any]:
    """Count the HTTPS calls that arrive within 40 seconds, and within two minutes."""
    arrived_s: dict[str, float] = {}

    async def receive(request: web.BaseRequest) -> web.Response:
        arrived_s[request.path] = time.time() - slot_s(request)
        return web.Response()

    make_certificates(site.place)
    site.env["SSL_CERT_FILE"] = str(site.place / "ca.pem")
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(site.place / "server.pem", site.place / "server.key")
    async with destinations(receive, 1, tls) as [port]:
        with site.node() as node:
            due_s = int(time.time()) + 5
            urls = (f"https://localhost:{port}/{number}" for number in range(CALLS))
            site.store(
                {"name": f"call{n}", "schedule": at(due_s), "action": {"kind": "http", "url": url}}
                for n, url in enumerate(urls)
            )
            await sleep_until(due_s - 1)
            with on_an_eighth_of_a_core(node):
                while len(arrived_s) < CALLS and time.time() < due_s + 120:
                    await asyncio.sleep(0.5)
            await asyncio.sleep(1)
    return {
        "in_40_s": sum(seconds <= 40 for seconds in arrived_s.values()),
        "in_the_end": len(arrived_s),
        "last_s": round(max(arrived_s.values(), default=0)),
    }


async def slow(site: Installation) -> dict[str, Any]:
    """Count the calls that a service has open before it has answered the first one."""
    arrived: set[str] = set()

    async def receive(request: web.BaseRequest) -> web.Response:
        arrived.add(request.path)
        await asyncio.sleep(20)
        return web.Response()

    async with destinations(receive, 1) as [port]:
        with site.node():
            due_s = int(time.time()) + 5
            site.store(callback(f"call{n}", port, schedule=at(due_s)) for n in range(CALLS))
            await sleep_until(due_s + 19)
            at_once = len(arrived)
            await asyncio.sleep(5)
    return {"calls": CALLS, "at_once": at_once}
