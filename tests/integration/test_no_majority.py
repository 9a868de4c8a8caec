"""A node whose rqlite cluster has lost its majority answers each route and page that reads."""

import asyncio
from contextlib import closing

import msgspec
import pytest

from everbell.api.table import ENDPOINTS
from everbell.bootstrap.assembly import assemble
from everbell.bootstrap.node_api import create_api
from everbell.config.schema import Settings
from everbell.config.secrets import Secrets
from everbell.web.app import ROUTES
from support.callers.asgi import AsgiClient
from support.callers.visitor import Visitor
from support.servers.rqlite_cluster import RqliteCluster, open_store

pytestmark = [pytest.mark.requires("rqlite"), pytest.mark.timeout(300)]

NEEDS_A_MAJORITY = {
    "/api/v1/readyz": "it reports whether the node can work",
    "/ui/failed/retry": "it checks the rights for a change",
}
NEVER_ENDS = "/api/v1/events"
FAILS = {"kind": "command", "argv": ["false"]}


async def fill(api):
    """Create something of each kind, and return the ids by the first part of their paths."""

    async def create(path, body, method="POST"):
        answer = await api.request(method, f"/api/v1{path}", body)
        assert answer.status < 300, answer.text
        return answer.data

    project = await create("/projects", {"name": "default"})
    used = await create("/jobs", {"name": "used", "action": FAILS, "start_by_url": True})
    await create("/jobs/used", {"action": {"argv": ["false", "again"]}}, "PATCH")
    unused = await create("/jobs", {"name": "unused", "action": FAILS, "schedule": "@every 24h"})
    run = await create("/jobs/used/runs", {"data": "invoice 1"})
    while not (await api.get("/api/v1/failed-work")).data:
        await asyncio.sleep(0.1)
    notify = {"kind": "notify", "to": ["http://127.0.0.1:9/"], "jobs": ["unused"]}
    alert = await create("/jobs", {"name": "ops", "action": notify})
    hold = await create("/holds", {"scope": "all"})
    credential = await create("/credentials", {"name": "ci"})
    await create("/people", {"name": "operator", "role": "viewer"})
    [person] = (await api.get("/api/v1/people")).data
    await create("/limits/db", {"most": 1}, "PUT")
    await create("/secrets/TOKEN", {"value": "a long enough value"}, "PUT")
    return {
        "projects": [project["id"]],
        "jobs": [used["id"], unused["id"]],
        "runs": [run["id"]],
        "alerts": [alert["id"]],
        "holds": [hold["id"]],
        "credentials": [credential["id"]],
        "people": [person["id"]],
        "limits": ["db"],
        "secrets": ["TOKEN"],
    }


def urls_that_read(ids_by_kind):
    paths = [f"/api/v1{endpoint.path}" for endpoint in ENDPOINTS if endpoint.method == "GET"]
    paths += [f"/ui/{route.path}" for route in ROUTES if "GET" in route.methods]
    for path in (*paths, "/metrics"):
        if "{id}" in path:
            kind = path.partition("/{id}")[0].rpartition("/")[2]
            yield from (path.format(id=key) for key in ids_by_kind[kind])
        elif path != NEVER_ENDS:
            yield path


async def read_statuses(api, visitor, urls):
    statuses = {}
    for url in urls:
        answer = await (visitor.send("GET", url) if url.startswith("/ui/") else api.get(url))
        statuses[url] = answer.status
    return statuses


@pytest.mark.parametrize("knows_all", [False, pytest.param(True, marks=pytest.mark.deep)])
async def test_reading_needs_no_majority(tmp_path, knows_all):
    settings = msgspec.convert({"telemetry": {"metrics": True, "job_metrics": True}}, Settings)
    with closing(RqliteCluster(3, steady=True)) as cluster:
        own_member, *other_members = cluster.nodes
        database_url = cluster.url if knows_all else f"rqlite://{own_member.http}"
        store = await open_store(database_url, patience_s=5)
        node = assemble(settings, Secrets("k" * 64), (store, None), str(tmp_path), None, pid=1)
        api = AsgiClient(create_api(node), local=True)
        await node.engine.start()
        try:
            urls = list(urls_that_read(await fill(api)))
            visitor = await Visitor(api.app).sign_in(node.services)
            before = await read_statuses(api, visitor, urls)

            for member in other_members:
                member.end()
            while (await api.get("/api/v1/readyz")).status == 200:
                await asyncio.sleep(0.1)
            after = await read_statuses(api, visitor, urls)
        finally:
            await node.engine.stop()
            await store.close()

    assert max(before.values()) < 500
    failed = {url: after[url] for url in urls if after[url] != before[url]}
    assert failed == dict.fromkeys(NEEDS_A_MAJORITY, 503)
