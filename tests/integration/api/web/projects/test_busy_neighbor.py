"""A project's key learns nothing about a neighbor that has one of everything.

The key belongs to the empty project `mine`. The names of the neighbor's things contain `HIDDEN`.
An administrator reads each route and page too, to show that there is something to hide.
"""

from everbell.domain.run import RunKey
from everbell.domain.runs.waiting import Lingering
from everbell.stores.sqlite import SqliteStore
from support.contracts.making import node
from support.databases.failing import end_queued

HIDDEN = "halibut"
MINUTE_US = 60_000_000
ROUTES = (
    "/projects",
    "/credentials",
    "/sessions",
    "/jobs",
    "/job-counts",
    "/deleted-jobs",
    "/runs",
    "/runs?future=true",
    "/failed-work",
    "/failed-work/count",
    "/limits",
    "/secrets",
    "/holds",
    "/audit",
    "/status",
    "/totals",
    "/report",
    "/ledger",
    "/slots",
    "/next-runs",
    "/verify",
    "/simulate?down=03:00-04:00",
)
PAGES = (
    "",
    "jobs",
    "runs",
    "failed",
    "next",
    "report",
    "secrets",
    "limits",
    "projects",
    "credentials",
    "audit",
)


async def add_my_key(world):
    """Create the project and its key, on a server with one live node."""
    await world.store.heartbeat(node("n1", lease=world.clock.us + 60 * MINUTE_US))
    await world.local.post("/projects", {"name": "mine"})
    return await world.client(project="mine", scopes=["read", "admin"])


async def add_neighbor(world):
    """Fill another project, and let ten minutes pass."""

    async def send(method, path, body=None):
        response = await world.local.request(method, path, body)
        assert response.status < 300, response.text
        return response

    project = (await send("POST", "/projects", {"name": HIDDEN})).data
    await send("PUT", f"/limits/{HIDDEN}?project={HIDDEN}", {"most": 1})
    await send("PUT", f"/secrets/{HIDDEN}?project={HIDDEN}", {"value": "a value"})
    client = await world.client(name=HIDDEN, project=HIDDEN, scopes=["admin"])

    failing, held, deleted = [
        await world.job(name=f"{HIDDEN} {role}", project=HIDDEN)
        for role in ("failing", "held", "deleted")
    ]
    await send("POST", f"/jobs/{held['id']}/hold", {})
    await send("DELETE", f"/jobs/{deleted['id']}?keep=true")
    await send("POST", f"/jobs/{failing['id']}/runs", {"data": HIDDEN})
    await send("POST", f"/jobs/{failing['id']}/runs", {"at": "1h"})
    await end_queued(world.store, world.clock.us)
    thread = Lingering(
        key=RunKey(world.clock.us, failing["id"]),
        attempt=1,
        node="n1",
        project_id=project["id"],
        job_name=failing["name"],
        started_us=world.clock.us,
        cause="thread",
    )
    await world.store.add_lingering(thread)

    world.clock.us += 10 * MINUTE_US
    await client.post("/sign-in-links")  # an earlier link would have expired


async def test_the_api_responds_as_if_there_were_no_neighbor(memory_world):
    alone = type(memory_world)(SqliteStore.in_memory())
    key_alone = await add_my_key(alone)
    alone.clock.us += 10 * MINUTE_US
    key = await add_my_key(memory_world)
    await add_neighbor(memory_world)

    for route in ROUTES:
        everything = await memory_world.local.get(route)
        seen = await key.get(route)

        assert seen.status == 200, seen.text
        assert everything.data != (await alone.local.get(route)).data, route
        assert seen.data == (await key_alone.get(route)).data, route


async def test_no_page_names_the_neighbor(world, admin, with_key):
    await world.local.post("/projects", {"name": "mine"})
    await add_neighbor(world)
    person = await with_key(project="mine", scopes=["read", "admin"])

    for path in PAGES:
        everything = await admin.open(path)
        seen = await person.open(path)

        assert HIDDEN in everything.html, path
        assert seen.status == 200, path
        assert HIDDEN not in seen.html, path
